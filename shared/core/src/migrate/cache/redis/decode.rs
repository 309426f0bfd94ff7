//! Decodes the replies of the import script.

use crate::cache::command::Selector;
use crate::cache::eviction::Policy;
use crate::cache::import::{Entry, Fence};
use crate::cache::op::{Key, Outcome, VALUE_MAX, Value};
use crate::cache::removal::Scope;
use crate::migrate::cache::Member;
use crate::migrate::cache::write::LOCK_BYTES_MAX;
use crate::protocol::name::Name;
use crate::redis::bytes::Bytes;
use crate::redis::reply::{Read, Reply};

/// The first byte of a stored view.
const VIEW_FORMAT: u64 = 1;
/// More versions than a node with write-back could assign to a key before it stored the value.
const WRITE_BACK_VERSIONS: u64 = 1 << 20;

/// The state of the cache in Redis, without its keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Head {
    /// The stored claim, if there is one.
    pub claim: Option<String>,
    /// The eviction policy, or `None` if Redis has no cache.
    pub policy: Option<Policy>,
    /// The version counter.
    pub version: u64,
    /// The number of further versions that write-back may have used.
    pub unstored_versions: u64,
    /// The longest lease under which an old node may still serve reads.
    pub lease_ms: u64,
    /// The nodes that are in the view, or have a heartbeat.
    pub(super) nodes: Vec<Member>,
}

impl Head {
    /// Decodes the reply to `Request::Head`.
    ///
    /// # Errors
    /// The message says what is malformed.
    pub fn decode(reply: Reply) -> Read<Self> {
        let [claim, has_cache, version, policy, view, beats] = reply.array()?;
        let name = optional_text(policy)?.unwrap_or_else(|| Policy::Legacy.as_str().to_owned());
        let policy = Policy::ALL.into_iter().find(|policy| policy.as_str() == name);
        let policy = policy.ok_or_else(|| format!("the policy {name:?} is unknown"))?;
        let mut head = Self {
            claim: optional_text(claim)?,
            policy: (has_cache.count()? > 0).then_some(policy),
            version: version.count()?,
            ..Self::default()
        };
        if let Some(view) = view.non_nil() {
            head.read_view(&mut Bytes(&view.bytes()?))?;
        }
        for beat in beats.list()? {
            head.nodes.extend(heartbeat_member(&beat.bytes()?));
        }
        Ok(head)
    }

    fn read_view(&mut self, bytes: &mut Bytes<'_>) -> Read<()> {
        if bytes.read_u64(1)? != VIEW_FORMAT {
            return Err("the view has an unknown format".to_owned());
        }
        let (_epoch, _run) = (bytes.read_u64(8)?, bytes.text(2)?);
        let mut read_list = || -> Read<Vec<Member>> {
            (0..bytes.read_u64(2)?).map(|_| read_member(bytes)).collect()
        };
        let (members, removed) = (read_list()?, read_list()?);
        self.lease_ms = members.iter().chain(&removed).map(|it| it.lease_ms).max().unwrap_or(0);
        self.unstored_versions = if bytes.read_u64(1)? == 1 { WRITE_BACK_VERSIONS } else { 0 };
        self.nodes = members;
        Ok(())
    }
}

/// Decodes the node from a stored heartbeat. Returns `None` if the heartbeat is malformed.
pub(crate) fn heartbeat_member(heartbeat: &[u8]) -> Option<Member> {
    // The time and the counter come first, each followed by a space.
    let member = heartbeat.splitn(3, |byte| *byte == b' ').nth(2)?;
    read_member(&mut Bytes(member)).ok()
}

fn read_member(bytes: &mut Bytes<'_>) -> Read<Member> {
    Ok(Member {
        node: Name::parse("NODE_ID", &bytes.text(2)?).map_err(|fault| fault.message)?,
        incarnation: bytes.read_u64(8)?,
        address: bytes.text(2)?,
        lease_ms: bytes.read_u64(8)?,
        writes_back: bytes.read_u64(1)? == 1,
    })
}

/// A page of keys, sorted by name.
#[derive(Debug)]
pub struct KeyPage {
    /// The keys, without those that a pending removal covers.
    pub entries: Vec<Entry>,
    /// The key after which the next page starts, or `None` on the last page.
    pub cursor: Option<Key>,
}

impl KeyPage {
    /// Decodes the reply to `Request::Keys`.
    ///
    /// # Errors
    /// The message says what is malformed.
    pub fn decode(reply: Reply) -> Read<Self> {
        let [cursor, removals, entries] = reply.array()?;
        let removals: Vec<_> = removals.list()?.into_iter().map(removal).collect::<Read<_>>()?;
        let mut entries: Vec<_> = entries.list()?.into_iter().map(entry).collect::<Read<_>>()?;
        entries.retain(|entry| {
            !removals.iter().any(|(up_to, scope)| {
                entry.version <= *up_to && scope.contains(entry.key.as_str(), &entry.value.tags)
            })
        });
        Ok(Self { entries, cursor: cursor.non_nil().map(key).transpose()? })
    }
}

/// Decodes the last version that a removal covers, and its scope.
fn removal(reply: Reply) -> Read<(u64, Scope)> {
    let text = reply.text()?;
    let mut selectors = Vec::new();
    let mut outside = None;
    for line in text.split('\n').skip(1) {
        match line.split_at_checked(1) {
            Some(("p", prefix)) => selectors.push(Selector::Prefix(prefix.to_owned())),
            Some(("t", name)) => selectors.push(Selector::Tag(tag(name)?)),
            Some(("o", prefix)) => outside = Some(prefix.to_owned()),
            _ => return Err(format!("the removal {text:?} is malformed")),
        }
    }
    Ok((number(text.split(' ').next().unwrap_or_default())?, Scope::new(selectors, outside)))
}

fn entry(reply: Reply) -> Read<Entry> {
    let [version, tags, traits, set_at, value_at, id, outcome, name, value, ttl] = reply.array()?;
    let bytes = if let Reply::Int(length) = value {
        vec![0; usize::try_from(length).unwrap_or(0).min(VALUE_MAX)]
    } else {
        value.bytes()?
    };
    let kept_ms = ttl.count_or_none()?;
    let (is_pinned, stale_ms) = match optional_text(traits)? {
        Some(traits) => {
            (traits.contains('L'), traits.split_once('+').map_or(Ok(0), |(_, ms)| number(ms))?)
        }
        // Formats 1 and 2 did not record the condition of a write, so any such key may be a lock.
        None => (kept_ms.is_some() && bytes.len() <= LOCK_BYTES_MAX, 0),
    };
    let tags = optional_text(tags)?.unwrap_or_default();
    let tags = tags.split('\n').filter(|name| !name.is_empty()).map(tag).collect::<Read<_>>()?;
    let id = id.bytes().ok().and_then(|id| id.try_into().ok()).map(u128::from_be_bytes);
    let outcome = match optional_text(outcome)?.as_deref().and_then(|it| it.split_at_checked(1)) {
        Some(("S", "")) => Some(Outcome::Set),
        Some(("N", sum)) => sum.parse().ok().map(Outcome::Number),
        _ => None,
    };
    Ok(Entry {
        key: key(name)?,
        value: Value { bytes: bytes.into(), tags },
        version: version.count()?,
        set_at: set_at.non_nil().map_or(Ok(0), Reply::count)?,
        value_at: value_at.non_nil().map_or(Ok(0), Reply::count)?,
        last: id.map_or((0, None), |id| (id, outcome)),
        kept_ms,
        stale_ms,
        is_pinned,
    })
}

/// A page of fences.
#[derive(Debug)]
pub struct FencePage {
    /// The fences.
    pub fences: Vec<Fence>,
    /// Where the next page starts, or 0 on the last page.
    pub cursor: u64,
}

impl FencePage {
    /// Decodes the reply to `Request::Fences`.
    ///
    /// # Errors
    /// The message says what is malformed.
    pub fn decode(reply: Reply) -> Read<Self> {
        let [cursor, fences] = reply.array()?;
        let fence = |reply: Reply| {
            let [name, token] = reply.array()?;
            Ok((key(name)?, number(&token.text()?)?))
        };
        let fences = fences.list()?.into_iter().map(fence).collect::<Read<_>>()?;
        Ok(Self { fences, cursor: scan_cursor(cursor)? })
    }
}

/// Decodes the cursor of a scan, which is 0 at its end.
///
/// # Errors
/// The reply is not a number.
pub fn scan_cursor(reply: Reply) -> Read<u64> {
    number(&reply.text()?)
}

fn optional_text(reply: Reply) -> Read<Option<String>> {
    reply.non_nil().map(Reply::text).transpose()
}

fn number(text: &str) -> Read<u64> {
    text.parse().map_err(|_| format!("{text:?} is not a number"))
}

fn key(reply: Reply) -> Read<Key> {
    Key::parse("key", &reply.text()?).map_err(|fault| fault.message)
}

fn tag(name: &str) -> Read<Name> {
    Name::parse("tag", name).map_err(|fault| fault.message)
}
