//! Announced formats of nodes that share a Redis.
//!
//! | key | type | content |
//! |---|---|---|
//! | `dsync:layout` | string | `N/256`: data in format N, in 256 partitions. Nodes refuse a later format |
//! | `dsync:fenced` | string | the format whose [fence](super::fence) is complete |
//! | `dsync:formats` | hash | `ROLE/NODE_ID` to an [`Announcement`] |

use super::Reply;
use crate::cache;
use crate::collections::vec_map::VecMap;
use crate::compat::format::{Format, Member};
use crate::node::Role;
use crate::queue;

/// The key that holds the layout string.
pub const LAYOUT: &str = "dsync:layout";
/// The key of the hash with the nodes' announcements.
pub const FORMATS: &str = "dsync:formats";
/// The keys of the heartbeats of queue and cache nodes.
pub const HEARTBEAT_KEYS: [HeartbeatKeys; 2] = [
    HeartbeatKeys {
        role: Role::Queue,
        unfenced: queue::redis::HEARTBEAT_KEYS,
        fenced: "dsync:{dsync:members}:beats",
        format: "dsync:{dsync:members}:format",
    },
    HeartbeatKeys {
        role: Role::Cache,
        unfenced: cache::import::layout::HEARTBEAT_KEY,
        fenced: "dsync:{dsync-cache}:beats",
        format: "dsync:{dsync-cache}:format",
    },
];

/// The keys that hold the heartbeats of one role.
#[derive(Debug, Clone, Copy)]
pub struct HeartbeatKeys {
    /// The role.
    pub role: Role,
    /// The hash of heartbeats in formats 1 and 2. The [fence](super::fence) makes it a string.
    pub unfenced: &'static str,
    /// The hash of heartbeats in later formats.
    pub fenced: &'static str,
    /// The format for which the hash tag of these keys is fenced.
    pub format: &'static str,
}

/// Returns the layout string of a format.
pub fn layout(format: Format) -> String {
    format!("{format}/256")
}

/// Parses the format from a layout string. Returns `None` if dsync did not write the string.
pub fn parse_layout_format(layout: &str) -> Option<Format> {
    let number = layout.strip_suffix("/256")?.parse().ok()?;
    Some(Format(number)).filter(|format| *format >= Format::FIRST)
}

/// The record in Redis by which a node announces its version and supported format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    /// The node's role.
    pub role: Role,
    /// The node's NODE_ID.
    pub node: String,
    /// The highest format that the node supports.
    pub format: Format,
    /// The incarnation that the node uses in its heartbeats. Another incarnation may run another
    /// version.
    pub incarnation: u64,
    /// The version of dsd that the node runs.
    pub version: String,
    /// The node's advertised address.
    pub address: String,
    /// The node's configured peers that have not announced the latest format.
    pub waits_for: Vec<String>,
}

impl Announcement {
    /// Returns the name of this announcement's field in the hash.
    pub fn field(&self) -> String {
        format!("{}/{}", self.role, self.node)
    }

    /// Encodes this announcement as a hash value, with one line per item. Names contain no line
    /// feeds.
    pub fn value(&self) -> String {
        let Self { format, incarnation, version, address, waits_for, .. } = self;
        let head = format!("{format}\n{incarnation}\n{version}\n{address}");
        std::iter::once(head.as_str())
            .chain(waits_for.iter().map(String::as_str))
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Returns whether this announcement and `heartbeat` come from the same run of a node.
    fn is_of(&self, heartbeat: &Heartbeat) -> bool {
        (self.role, &self.node, self.incarnation)
            == (heartbeat.role, &heartbeat.node, heartbeat.incarnation)
    }

    fn read(field: &str, value: &str) -> Option<Self> {
        let (role, node) = field.split_once('/')?;
        let mut lines = value.split('\n');
        Some(Self {
            role: Role::parse(role)?,
            node: node.to_owned(),
            format: Format(lines.next()?.parse().ok()?),
            incarnation: lines.next()?.parse().ok()?,
            version: lines.next()?.to_owned(),
            address: lines.next()?.to_owned(),
            waits_for: lines.map(str::to_owned).collect(),
        })
    }
}

/// A heartbeat of a node in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    pub(super) role: Role,
    pub(super) node: String,
    incarnation: u64,
    pub(super) address: String,
    /// How long the node counts as live after this heartbeat.
    pub(super) life_ms: u64,
    /// The stored value, which changes with every heartbeat.
    value: Vec<u8>,
}

impl Heartbeat {
    /// Reads the complete hash of the heartbeats of `role`. Invalid entries are skipped.
    pub fn read_all(role: Role, hash: Reply) -> Vec<Self> {
        let read = |(field, value)| match role {
            Role::Queue => Self::of_queue_node(field, value),
            Role::Cache => Self::of_cache_node(value),
            Role::Lock => None,
        };
        hash_field_value_pairs(hash).filter_map(read).collect()
    }

    fn of_queue_node(node: Vec<u8>, value: Vec<u8>) -> Option<Self> {
        let (_, rest) = str::from_utf8(&value).ok()?.split_once(' ')?;
        let (incarnation, address) = rest.split_once(' ')?;
        Some(Self {
            role: Role::Queue,
            node: String::from_utf8(node).ok()?,
            incarnation: incarnation.parse().ok()?,
            address: address.to_owned(),
            life_ms: queue::BEAT_LIFE_MS,
            value,
        })
    }

    fn of_cache_node(value: Vec<u8>) -> Option<Self> {
        let member = cache::import::layout::heartbeat_member(&value)?;
        Some(Self {
            role: Role::Cache,
            node: member.node.to_string(),
            incarnation: member.incarnation,
            address: member.address,
            // A node that has lost a short lease may be about to get a new one.
            life_ms: member.lease_ms.max(queue::BEAT_LIFE_MS),
            value,
        })
    }
}

/// The nodes that use a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Users {
    announced: Vec<Announcement>,
    signs: Vec<Heartbeat>,
}

impl Users {
    /// Combines the complete hash [`FORMATS`] with the `heartbeats` of all roles. Invalid entries
    /// are skipped.
    pub fn read(formats: Reply, mut heartbeats: Vec<Heartbeat>) -> Self {
        let text = |bytes| String::from_utf8(bytes).ok();
        let announced: Vec<Announcement> = hash_field_value_pairs(formats)
            .filter_map(|(field, value)| Announcement::read(&text(field)?, &text(value)?))
            .collect();
        // An old node that was killed leaves its heartbeat behind, but the fence has locked it out.
        heartbeats.retain(|heartbeat| {
            !announced.iter().any(|one| one.is_of(heartbeat) && one.format < Format::OLDEST_SERVED)
        });
        Self { announced, signs: heartbeats }
    }

    /// Returns all nodes that use the store, the nodes that they wait for, and the nodes of `role`
    /// that `mine` lists by name or address.
    ///
    /// `heard` returns what discovery knows about the node with a given role, name and address.
    pub fn members(
        &self,
        (role, mine): (Role, &[String]),
        heard: impl Fn(Role, &str, &str) -> Member,
    ) -> Vec<Member> {
        let mut members = VecMap::new();
        let mut awaited: Vec<(Role, &String)> = mine.iter().map(|one| (role, one)).collect();
        for heartbeat in &self.signs {
            let said = self.announced.iter().find(|one| one.is_of(heartbeat));
            let heard = heard(heartbeat.role, &heartbeat.node, &heartbeat.address);
            awaited.extend(
                said.iter().flat_map(|one| &one.waits_for).map(|one| (heartbeat.role, one)),
            );
            let member = Member {
                // The last hello of a node that does not answer now may come from an earlier run.
                format: said.map(|one| one.format).or(heard.format.filter(|_| heard.up)),
                version: said.map(|one| one.version.clone()).or(heard.version.clone()),
                // A node that has sent no hello counts as up if it has a heartbeat.
                up: heard.up || heard.version.is_none(),
                ..heard
            };
            members.insert((heartbeat.role, heartbeat.node.clone()), member);
        }
        for (role, node) in awaited {
            let is_it = |member: &Member| member.node == *node || member.address == *node;
            let is_there = |member: &Member| member.role == role && is_it(member);
            if !members.values().any(is_there) {
                members.get_or_insert_with((role, node.clone()), || heard(role, node, node));
            }
        }
        members.into_values().collect()
    }

    /// Returns the hash fields of announcements from earlier runs of live nodes.
    ///
    /// Such a node may have been downgraded. If the old announcement stayed, it would be taken as
    /// the node's format once the node is down.
    pub fn outdated_announcement_fields(&self) -> Vec<String> {
        let is_outdated = |one: &&Announcement| {
            let mut signs = self
                .signs
                .iter()
                .filter(|heartbeat| heartbeat.role == one.role && heartbeat.node == one.node);
            signs.clone().next().is_some()
                && signs.all(|heartbeat| heartbeat.incarnation != one.incarnation)
        };
        self.announced.iter().filter(is_outdated).map(Announcement::field).collect()
    }

    /// Returns the configured peers that have not announced the latest format, either in the store
    /// or in their hello.
    pub fn peers_without_latest_format(&self, peers: &[Member]) -> Vec<String> {
        let knows = |peer: &Member| {
            let said = || {
                let mut of_role = self.announced.iter().filter(|one| one.role == peer.role);
                of_role.find(|one| one.address == peer.address).map(|one| one.format)
            };
            peer.format.or_else(said).is_some_and(|format| format >= Format::LATEST)
        };
        peers.iter().filter(|peer| !knows(peer)).map(|peer| peer.node.clone()).collect()
    }
}

/// Returns the fields and values in the reply to `HGETALL`.
fn hash_field_value_pairs(hash: Reply) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let mut parts = hash.list().unwrap_or_default().into_iter();
    std::iter::from_fn(move || Some((parts.next()?, parts.next()?)))
        .filter_map(|(field, value)| Some((field.bytes().ok()?, value.bytes().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announcement(role: Role, node: &str, incarnation: u64, waits_for: &[&str]) -> Announcement {
        Announcement {
            role,
            node: node.to_owned(),
            format: Format::LATEST,
            incarnation,
            version: "1".to_owned(),
            address: format!("{node}:1"),
            waits_for: waits_for.iter().map(|one| (*one).to_owned()).collect(),
        }
    }

    fn hash(pairs: &[(String, String)]) -> Reply {
        let bytes = |text: &String| Reply::Bytes(text.clone().into_bytes());
        Reply::List(pairs.iter().flat_map(|(field, value)| [bytes(field), bytes(value)]).collect())
    }

    fn heartbeat(node: &str, incarnation: u64) -> (String, String) {
        (node.to_owned(), format!("1700000000000 {incarnation} {node}:1"))
    }

    fn users(announced: &[Announcement], beats: &[(String, String)]) -> Users {
        let said: Vec<_> = announced.iter().map(|one| (one.field(), one.value())).collect();
        Users::read(hash(&said), Heartbeat::read_all(Role::Queue, hash(beats)))
    }

    /// Returns a member from which no hello was received.
    fn undiscovered_member(role: Role, node: &str, address: &str) -> Member {
        let node = node.to_owned();
        let address = address.to_owned();
        Member { role, node, address, version: None, format: None, up: false }
    }

    fn member_states(users: &Users) -> Vec<(String, Option<u16>, bool)> {
        let members = users.members((Role::Queue, &[]), undiscovered_member).into_iter();
        members.map(|one| (one.node, one.format.map(|format| format.0), one.up)).collect()
    }

    #[test]
    fn format_round_trips_through_the_layout_string() {
        for format in [Format::FIRST, Format(2), Format(300)] {
            assert_eq!(parse_layout_format(&layout(format)), Some(format));
        }
        assert_eq!(layout(Format::FIRST), "1/256", "as nodes of the first format want it");
        assert_eq!(["", "0/256", "1/128", "x/256"].map(parse_layout_format), [None; 4]);
    }

    #[test]
    fn announcement_round_trips_through_its_hash_entry() {
        for waits in [&[][..], &["a:1", "b"]] {
            let one = announcement(Role::Cache, "n/1", 7, waits);
            assert_eq!(Announcement::read(&one.field(), &one.value()), Some(one));
        }
        assert_eq!(Announcement::read("queue/n", "2 7"), None);
    }

    #[test]
    fn node_without_announcement_for_its_incarnation_has_no_format() {
        let said = [announcement(Role::Queue, "a", 1, &[]), announcement(Role::Queue, "b", 1, &[])];
        let users = users(&said, &[heartbeat("a", 1), heartbeat("b", 2), heartbeat("c", 1)]);
        let latest = Some(Format::LATEST.0);
        let wanted = [("a", latest), ("b", None), ("c", None)];
        assert_eq!(
            member_states(&users),
            wanted.map(|(node, format)| (node.to_owned(), format, true))
        );
    }

    #[test]
    fn heartbeat_left_by_a_node_of_an_unserved_format_is_ignored() {
        let old = Announcement { format: Format(6), ..announcement(Role::Queue, "a", 1, &[]) };
        assert_eq!(member_states(&users(&[old], &[heartbeat("a", 1)])), []);
    }

    #[test]
    fn announcement_is_outdated_by_a_new_incarnation_but_not_by_downtime() {
        let said = ["same", "back", "down"].map(|node| announcement(Role::Queue, node, 1, &[]));
        assert_eq!(
            users(&said, &[heartbeat("same", 1), heartbeat("back", 2)])
                .outdated_announcement_fields(),
            ["queue/back"]
        );
    }

    #[test]
    fn peers_awaited_by_live_nodes_are_listed_as_members() {
        let said = [
            announcement(Role::Queue, "a", 1, &["b:1", "d:1"]),
            announcement(Role::Queue, "gone", 1, &["e:1"]),
        ];
        let users = users(&said, &[heartbeat("a", 1), heartbeat("b", 1)]);
        let nodes: Vec<_> =
            member_states(&users).into_iter().map(|(node, _, up)| (node, up)).collect();
        let wanted = [("a", true), ("b", true), ("d:1", false)];
        assert_eq!(nodes, wanted.map(|(node, up)| (node.to_owned(), up)));
    }

    #[test]
    fn peers_awaited_by_the_asking_node_are_listed_once() {
        let users = users(&[announcement(Role::Queue, "a", 1, &[])], &[heartbeat("a", 1)]);
        let mine = ["a".to_owned(), "a:1".to_owned(), "b:1".to_owned()];
        let members = users.members((Role::Queue, &mine), undiscovered_member);
        assert_eq!(members.iter().map(|one| one.node.as_str()).collect::<Vec<_>>(), ["a", "b:1"]);
    }

    #[test]
    fn announcement_in_the_store_counts_for_a_peer_that_is_down() {
        let users = users(&[announcement(Role::Queue, "a", 1, &[])], &[]);
        let peer = |node: &str, format| Member {
            format,
            ..undiscovered_member(Role::Queue, &format!("{node}:1"), &format!("{node}:1"))
        };
        let first = Some(Format::FIRST);
        let peers =
            [peer("a", None), peer("b", None), peer("a", first), peer("c", Some(Format::LATEST))];
        assert_eq!(users.peers_without_latest_format(&peers), ["b:1", "a:1"]);
    }
}
