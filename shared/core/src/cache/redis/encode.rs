//! Encodes requests as arguments of a script.

use super::KEY;
use super::record::{encode_member, encode_removal, encode_selector, encode_tags, encode_view};
use crate::cache::command::{
    Command, EVICTING, HeartbeatRequest, PAGE_BYTES, PAGE_MAX, Query, Selector, StoreRequest,
    WriteId, WritePayload, Writer,
};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::item::Expiry;
use crate::cache::merge::Merged;
use crate::cache::op::{Condition, Key};
use crate::cache::view::{View, partition_of};
use crate::protocol::name::Name;
use crate::redis::Call;

type Args = Vec<Vec<u8>>;

/// Returns the call of the [script](super::script) that executes a request in one atomic step.
/// `limit` is the maximum size of all keys in bytes, or 0 for no limit.
pub fn encode(request: &StoreRequest, limit: u64) -> Call {
    let args = match request {
        StoreRequest::Do(command) => encode_command(command, limit),
        StoreRequest::Live(heartbeat) => encode_heartbeat(heartbeat),
        StoreRequest::Look(query) => encode_query(query, limit),
        // Only a Raft leader grants leases. `K` does nothing.
        StoreRequest::Report(_) => vec![b"K".to_vec()],
    };
    Call { keys: vec![KEY.as_bytes().to_vec()], args }
}

fn encode_command(command: &Command, limit: u64) -> Args {
    match command {
        Command::Write { key, by, id, write } => encode_write(key, by, *id, write, limit),
        Command::Fence { partition, node, session, skip } => vec![
            b"F".to_vec(),
            encode_fence(*partition, node),
            encode_number(session.epoch),
            encode_number(session.generation),
            encode_number(*skip),
        ],
        Command::Replace { epoch, view } => {
            vec![
                b"R".to_vec(),
                encode_number(*epoch),
                encode_number(view.epoch),
                encode_view(view),
                encode_member_names(view),
            ]
        }
        Command::TakeOver { epoch, skip } => {
            vec![b"T".to_vec(), encode_number(*epoch), encode_number(*skip)]
        }
        Command::Evict { by, keys } => {
            let keys =
                keys.iter().flat_map(|(key, version)| [encode_key(key), encode_number(*version)]);
            [b"E".to_vec()].into_iter().chain(encode_writer(by, EVICTING)).chain(keys).collect()
        }
        Command::SetPolicy { policy, if_none } => {
            vec![b"P".to_vec(), policy.as_str().into(), encode_flag(*if_none)]
        }
        Command::Claim { key, id, lease_ms } => {
            let id = id.to_be_bytes().to_vec();
            vec![b"C".to_vec(), encode_key(key), id, encode_number(*lease_ms), encode_number(limit)]
        }
        Command::RenewLoad { key, ticket, lease_ms } => {
            vec![b"N".to_vec(), encode_key(key), encode_number(*ticket), encode_number(*lease_ms)]
        }
        Command::Invalidating(of) => vec![b"V".to_vec(), encode_selector(of).into_bytes()],
        Command::BeginRemoval { id, by, scope } => {
            let mut args = vec![b"B".to_vec(), encode_number(*id), encode_removal(by, scope)];
            args.extend(
                scope.covering_selectors().iter().map(|of| encode_selector(of).into_bytes()),
            );
            args
        }
        Command::EndRemoval(id) => vec![b"D".to_vec(), encode_number(*id)],
        // Redis has its own clock, and never gets ordered writes. `K` does nothing.
        Command::SetClock(_) | Command::Batch(_) | Command::RecordLease { .. } => {
            vec![b"K".to_vec()]
        }
        Command::ClearFence(key) => vec![b"X".to_vec(), encode_key(key)],
    }
}

fn encode_key(key: &Key) -> Vec<u8> {
    key.as_str().into()
}

fn encode_flag(is_set: bool) -> Vec<u8> {
    if is_set { b"y".to_vec() } else { Vec::new() }
}

fn encode_number(number: u64) -> Vec<u8> {
    number.to_string().into_bytes()
}

/// Encodes the name of a node's fence for a partition.
fn encode_fence(partition: u16, node: &Name) -> Vec<u8> {
    format!("{partition} {node}").into_bytes()
}

/// Encodes the members' names, separated by line feeds, which names cannot contain.
fn encode_member_names(view: &View) -> Vec<u8> {
    let names = view.members.iter().flat_map(|member| ["\n", member.node.as_str()]);
    names.chain(["\n"]).collect::<String>().into_bytes()
}

/// Encodes the epoch, the fence and the generation of a writer.
fn encode_writer(by: &Writer, partition: u16) -> [Vec<u8>; 3] {
    match by {
        Writer::Holder(node, session) => [
            encode_number(session.epoch),
            encode_fence(partition, node),
            encode_number(session.generation),
        ],
        Writer::Home(epoch) => [encode_number(*epoch), Vec::new(), encode_number(0)],
    }
}

fn encode_write(key: &Key, by: &Writer, id: WriteId, write: &WritePayload, limit: u64) -> Args {
    let (edit, put) = match write {
        WritePayload::Apply(op) | WritePayload::Merged(Merged { op, .. }) => {
            (op.action.edit(), None)
        }
        WritePayload::Put { value, version } => {
            (Edit::new(EditKind::Set(value.clone())), Some(*version))
        }
    };
    let (kind, own_number, stale_ms) = match (&edit.kind, put) {
        (_, Some(version)) => (b'P', version, 0),
        (EditKind::Set(_), None) => (b'S', write.skipped_version_count(), 0),
        (EditKind::Store(_), None) => (b'O', 0, 0),
        (EditKind::Delete, None) => (b'D', 0, 0),
        (EditKind::Increment(_), None) => (b'I', write.skipped_version_count(), 0),
        (EditKind::Remove { up_to, if_evictable }, None) => {
            (if *if_evictable { b'E' } else { b'R' }, *up_to, 0)
        }
        (EditKind::Touch, None) => (b'T', 0, 0),
        (EditKind::Fill { ticket, stale_ms, .. }, None) => (b'L', *ticket, *stale_ms),
    };
    let (value, tags) = match &edit.kind {
        EditKind::Set(value) | EditKind::Store(value) | EditKind::Fill { value, .. } => {
            (value.bytes.as_slice().to_vec(), encode_tags(&value.tags))
        }
        EditKind::Increment(by) => (by.to_string().into_bytes(), Vec::new()),
        EditKind::Delete | EditKind::Remove { .. } | EditKind::Touch => (Vec::new(), Vec::new()),
    };
    let expiry = match edit.expiry {
        Expiry::Never => Vec::new(),
        Expiry::Kept => b"k".to_vec(),
        Expiry::At(moment) => format!("a{moment}").into_bytes(),
        Expiry::After(ms) => encode_number(ms.max(1)),
        Expiry::AfterIfNone(ms) => format!("u{}", ms.max(1)).into_bytes(),
    };
    let token = edit.fence.map(|token| format!("{token:020}").into_bytes()).unwrap_or_default();
    let mut args = Vec::with_capacity(16);
    args.extend([b"W".to_vec(), encode_key(key)]);
    args.extend(encode_writer(by, partition_of(key)));
    args.extend([id.to_be_bytes().to_vec(), vec![kind], encode_condition(edit.condition)]);
    args.extend([value, tags, expiry, token, encode_number(own_number), encode_number(stale_ms)]);
    // A write-back value was already acknowledged, so it is stored regardless of the limit.
    args.push(encode_number(if put.is_some() { 0 } else { limit }));
    args
}

fn encode_condition(condition: Condition) -> Vec<u8> {
    match condition {
        Condition::Always => Vec::new(),
        Condition::Absent => b"a".to_vec(),
        Condition::Present => b"p".to_vec(),
        Condition::Version(version) => format!("v{version}").into_bytes(),
    }
}

fn encode_heartbeat(HeartbeatRequest { member, count, leaves }: &HeartbeatRequest) -> Args {
    let leaves = encode_flag(*leaves);
    vec![
        b"L".to_vec(),
        member.node.as_str().into(),
        encode_number(*count),
        encode_member(member),
        leaves,
    ]
}

fn encode_query(query: &Query, limit: u64) -> Args {
    match query {
        Query::Get(key) => vec![b"G".to_vec(), encode_key(key)],
        Query::Loading(key) => vec![b"L".to_vec(), encode_key(key)],
        Query::ValueVersion(key) => vec![b"C".to_vec(), encode_key(key)],
        // `Items` and `Removal` are never sent to Redis, and `decode` rejects their replies.
        Query::Size | Query::Usage | Query::Items(_) | Query::Removal(_) => {
            vec![b"Z".to_vec(), encode_number(limit)]
        }
        Query::Sample(runs) => {
            let runs = runs.iter().filter(|(_, count)| *count > 0);
            let ranks = runs.flat_map(|(first, count)| [*first, first.saturating_add(count - 1)]);
            [b"S".to_vec()].into_iter().chain(ranks.map(encode_number)).collect()
        }
        Query::Keys { of, after, limit } => encode_page(of, after.as_ref(), *limit, false),
        Query::KeysAndExpired { of, after } => encode_page(of, after.as_ref(), PAGE_MAX, true),
    }
}

fn encode_page(of: &Selector, after: Option<&Key>, limit: u32, with_expired: bool) -> Args {
    let (set, begin) = match of {
        Selector::Prefix(prefix) => (Vec::new(), prefix.as_str()),
        Selector::Tag(tag) => (format!("t{tag}").into_bytes(), ""),
    };
    let from = match after {
        Some(after) if after.as_str() >= begin => format!("({after}"),
        Some(_) | None => format!("[{begin}"),
    };
    // This byte never occurs in UTF-8, so it sorts after all names with this prefix.
    let to = [b"[", begin.as_bytes(), &[0xff]].concat();
    let limit = encode_number(u64::from(limit.clamp(1, PAGE_MAX)));
    let bytes = PAGE_BYTES.to_string().into_bytes();
    vec![b"K".to_vec(), set, from.into_bytes(), to, limit, bytes, encode_flag(with_expired)]
}
