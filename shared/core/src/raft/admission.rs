//! Decides whether a leader accepts a request to add or remove members. A refusal changes nothing.

use std::collections::BTreeMap;

use super::change::{Blocker, Seat, Seats};
use super::formation::PeerAnswer;
use super::roster::{Intent, Newcomer, Roster};
use crate::compat::format::Format;
use crate::node::{Hello, is_loopback, same_node};
use crate::protocol::fault::{Code, Fault};

/// Maximum number of voters. Each additional voter slows down every write, and adds almost no
/// safety.
pub const VOTERS_MAX: usize = 9;

fn conflict_error(text: String, hint: impl Into<String>) -> Fault {
    Fault::new(Code::Conflict, text).hint(hint)
}

/// The Raft group whose membership a request would change.
#[derive(Debug, Clone, Copy)]
pub struct Admission<'a> {
    /// The leader's own hello.
    pub me: &'a Hello,
    /// The last hello of each other member, even if it is silent now.
    pub peers: &'a [Hello],
    /// The current members of the group.
    pub seats: &'a Seats,
    /// The membership changes requested so far.
    pub roster: &'a Roster,
    /// The active format of the group.
    pub format: Format,
}

impl Admission<'_> {
    /// Returns the intent to add the nodes that gave these answers, or `None` if all are already
    /// voters.
    ///
    /// # Errors
    /// Returns `Unavailable` if a node does not answer, `Conflict` if a node cannot become a
    /// member or the change could lead to a second cluster, and `LimitReached` if there would be
    /// too many voters.
    pub fn add(&self, answers: &[PeerAnswer]) -> Result<Option<Intent>, Fault> {
        let mut newcomers: Vec<Newcomer> = Vec::new();
        for answer in answers {
            let new = self.validate_newcomer(answer)?;
            newcomers.extend(new.filter(|new| newcomers.iter().all(|one| one.node != new.node)));
        }
        let is_other = |one: &&Newcomer| newcomers.iter().all(|new| new.node != one.node);
        let earlier = self.roster.joining().iter().filter(is_other).count();
        let voters = self.remaining_voters(&[]).len() + earlier + newcomers.len();
        if voters > VOTERS_MAX {
            let text =
                format!("the cluster would have {voters} voters, but the limit is {VOTERS_MAX}");
            return Err(Fault::new(Code::LimitReached, text).hint("more nodes make writes slower"));
        }
        if newcomers.is_empty() {
            return Ok(None);
        }
        self.check_founders_keep_majority(&newcomers, &[])?;
        Ok(Some(Intent::Add(newcomers)))
    }

    /// Nodes without `JOIN` whose lists agree are *founders*: they form a cluster whenever they all
    /// start empty. If this cluster could go on without them, both would grant the same locks.
    fn check_founders_keep_majority(&self, new: &[Newcomer], gone: &[String]) -> Result<(), Fault> {
        let staying = self.remaining_voters(gone).into_iter().map(|it| (&*it.node, &*it.address));
        let joining = self.roster.joining().iter().filter(|it| !gone.contains(&it.node)).chain(new);
        let voters: BTreeMap<&str, &str> =
            staying.chain(joining.map(|it| (&*it.node, &*it.address))).collect();
        let hellos: Vec<_> = self.peers.iter().chain([self.me]).collect();
        // A node that was never heard, has moved or was removed may still have its old file.
        let agrees = |with: &Hello, address: &str| {
            hellos.iter().all(|it| it.address != address || it.fingerprint == with.fingerprint)
        };
        let is_outvoted_founder = |hello: &&&Hello| {
            let is_listed = |address: &&&str| hello.members.iter().any(|it| it == **address);
            self.seats.all.iter().any(|seat| seat.id == hello.raft_id)
                && !hello.uses_join_list()
                && hello.members.iter().all(|address| agrees(hello, address))
                && voters.values().filter(is_listed).count() * 2 <= voters.len()
        };
        let Some(Hello { node, members, .. }) = hellos.iter().find(is_outvoted_founder) else {
            return Ok(());
        };
        let danger = if members.len() > 1 {
            "it and its peers could create a second cluster if they lost their disks"
        } else {
            "it would create a second cluster if it lost its disk"
        };
        let join = voters.into_values().collect::<Vec<_>>().join(",");
        Err(conflict_error(
            format!("{node} has no JOIN, so after this change {danger}"),
            format!("restart {node} with JOIN={join} and without PEER_ADDRESSES, and try again"),
        ))
    }

    fn validate_newcomer(&self, answer: &PeerAnswer) -> Result<Option<Newcomer>, Fault> {
        let me = self.me;
        let address = answer.address.clone();
        let hello = answer.hello.as_ref().map_err(|why| {
            let text = format!("the leader {} cannot reach {address}: {why}", me.node);
            Fault::new(Code::Unavailable, text)
                .hint("check that the node is running, and that its NODE_ADVERTISE is correct")
        })?;
        let node = hello.node.to_string();
        let id = hello.raft_id;
        let anew =
            format!("stop {node}, move its DATA_DIR away, and start it with a member in JOIN");
        let namesakes = || self.seats.all.iter().filter(|seat| seat.node == node);
        let is_joining = self.roster.joining().iter().any(|one| one.id == id);
        let (text, hint) = if hello.role != me.role {
            (
                format!("{node} is a {} node, not a {} node", hello.role, me.role),
                "add it to the cluster of its own role".to_owned(),
            )
        } else if self.roster.has_removed_id(id) {
            (format!("{node} has the data of a member that was removed"), anew)
        } else if namesakes().any(|seat| seat.votes && seat.id == id) {
            return Ok(None);
        } else if namesakes().any(|seat| seat.is_leaving(self.roster)) {
            (
                format!("a member called {node} is being removed"),
                "wait until the removal has finished".to_owned(),
            )
        } else if namesakes().any(|seat| seat.votes) {
            let hint = "if that member is lost, the new node replaces it automatically; otherwise give the new node another NODE_ID";
            (format!("a member called {node} already exists"), hint.to_owned())
        } else if hello.initialized && hello.voters.is_empty() && hello.cluster != me.cluster {
            (format!("{node} keeps its data in Redis"), "start it with STORE=raft".to_owned())
        } else if hello.cluster.is_some() && hello.cluster != me.cluster {
            (format!("{node} has the data of another cluster"), anew)
        } else if hello.initialized && !is_joining {
            (format!("{node} has the data of an earlier member"), anew)
        } else if answer.format < self.format {
            let text = format!(
                "{node} runs {}, which does not support format {}",
                hello.version, self.format
            );
            (text, "upgrade it".to_owned())
        } else if is_loopback(&me.address) != is_loopback(&address) {
            let text = format!(
                "{} advertises {}, and {node} advertises {address}: only one is a loopback address",
                me.node, me.address
            );
            (
                text,
                "set NODE_ADVERTISE of both to addresses at which all nodes reach them".to_owned(),
            )
        } else {
            return Ok(Some(Newcomer { id, node, address }));
        };
        Err(conflict_error(text, hint))
    }

    /// Returns the voters that are not being removed, excluding those named in `without`.
    fn remaining_voters(&self, without: &[String]) -> Vec<&Seat> {
        let stays = |seat: &&Seat| !seat.is_leaving(self.roster) && !without.contains(&seat.node);
        self.seats.all.iter().filter(|seat| seat.votes).filter(stays).collect()
    }

    /// Returns the intent to remove the members with these names or addresses, or `None` if all
    /// were already removed.
    ///
    /// # Errors
    /// Returns `NotFound` if a node is not a member, and `Conflict` if an address is ambiguous,
    /// the remaining voters would have no majority, or the change could lead to a second cluster.
    pub fn remove(&self, given: &[String]) -> Result<Option<Intent>, Fault> {
        let seats = self.seats.all.iter().map(|seat| (seat.id, &seat.node, &seat.address));
        let joining = self.roster.joining().iter().map(|one| (one.id, &one.node, &one.address));
        let all: Vec<_> = seats.chain(joining).collect();
        let mut nodes = Vec::new();
        for one in given.iter().filter(|one| !self.roster.has_removed_node(one)) {
            let mut exactly =
                all.iter().filter(|(_, node, address)| *node == one || *address == one);
            let exact = exactly.next();
            if let Some((_, first, _)) = exact
                && let Some((_, other, _)) = exactly.find(|(_, node, _)| node != first)
            {
                return Err(conflict_error(
                    format!("both {first} and {other} have the address {one}"),
                    "specify the member by its NODE_ID",
                ));
            }
            let found = exact.or_else(|| all.iter().find(|(_, node, _)| same_node(node, one)));
            let (_, node, _) = found.ok_or_else(|| {
                Fault::new(
                    Code::NotFound,
                    format!("{one:?} is not a member of the {} nodes", self.me.role),
                )
                .hint("`dsctl cluster members` lists them")
            })?;
            nodes.push((*node).clone());
        }
        if nodes.is_empty() {
            return Ok(None);
        }
        let staying = self.remaining_voters(&nodes);
        if staying.is_empty() {
            return Err(conflict_error(
                "no voter would remain".to_owned(),
                "add other nodes first",
            ));
        }
        let has_voter = staying.len() < self.remaining_voters(&[]).len();
        let blocker =
            self.seats.voter_change_blocker(&staying.iter().map(|seat| seat.id).collect());
        if let Some(Blocker { why, fix }) = blocker.filter(|_| has_voter) {
            let hint = format!(
                "nothing was changed; {}",
                fix.as_deref().unwrap_or("try again when they have caught up")
            );
            return Err(conflict_error(format!("the group would lose its majority: {why}"), hint));
        }
        if has_voter {
            self.check_founders_keep_majority(&[], &nodes)?;
        }
        let leaving = all.iter().filter(|(_, node, _)| nodes.contains(node));
        let member = |&(id, node, address): &(_, &String, &String)| Newcomer {
            id,
            node: node.clone(),
            address: address.clone(),
        };
        Ok(Some(Intent::Retire(leaving.map(member).collect())))
    }

    /// Returns warnings for the operator after a request was added to the roster.
    pub fn operator_warnings(&self) -> Vec<String> {
        let joining = self.roster.joining().iter();
        let mut voters: Vec<&String> =
            self.remaining_voters(&[]).into_iter().map(|seat| &seat.node).collect();
        voters.extend(
            joining.map(|one| &one.node).filter(|node| !voters.contains(node)).collect::<Vec<_>>(),
        );
        let count = voters.len();
        let mut advice = Vec::new();
        if count.is_multiple_of(2) {
            advice.push(format!(
                "with {count} voters, only {} can fail, the same as with {}: add or remove a voter",
                (count / 2).saturating_sub(1),
                count - 1
            ));
        }
        advice
    }
}

#[cfg(test)]
mod tests {
    use super::super::change::tests::{roster, seats};
    use super::super::formation::fingerprint;
    use super::*;
    use crate::node::{ClusterId, Role};
    use crate::protocol::name::Name;

    fn hello(id: u64) -> Hello {
        Hello {
            node: Name::parse("node", &format!("n{id}")).unwrap(),
            role: Role::Lock,
            address: format!("n{id}:1"),
            incarnation: 1,
            version: "0".into(),
            raft_id: id,
            fingerprint: 0,
            members: vec![format!("n{id}:1")],
            initialized: false,
            cluster: None,
            voters: Vec::new(),
            directory: Vec::new(),
        }
    }

    fn with_join(hello: Hello) -> Hello {
        Hello { fingerprint: !fingerprint(&hello.members), ..hello }
    }

    fn with_admission<T>(
        letters: &str,
        removed: &[u64],
        ask: impl FnOnce(Admission<'_>) -> T,
    ) -> T {
        let me = Hello { cluster: Some(ClusterId(6)), ..with_join(hello(1)) };
        ask(Admission {
            me: &me,
            peers: &[],
            seats: &seats(letters),
            roster: &roster(&[], removed),
            format: Format(3),
        })
    }

    fn answer(hello: Hello) -> PeerAnswer {
        PeerAnswer {
            address: hello.address.clone(),
            hello: Ok(hello),
            format: Format(3),
            is_outdated: false,
        }
    }

    #[test]
    fn only_an_empty_compatible_node_can_be_added() {
        let add = |answer| with_admission("vvv", &[7], |group| group.add(&[answer]));
        assert!(matches!(add(answer(hello(4))), Ok(Some(Intent::Add(_)))));
        assert_eq!(add(answer(hello(2))), Ok(None));
        let voters = vec![("n4".to_owned(), 4)];
        let ours = Some(ClusterId(6));
        for (refused, why) in [
            (answer(Hello { role: Role::Queue, ..hello(4) }), "is a queue node"),
            (answer(hello(7)), "was removed"),
            (answer(Hello { raft_id: 9, ..hello(2) }), "called n2 already exists"),
            (answer(Hello { initialized: true, ..hello(4) }), "in Redis"),
            (answer(Hello { cluster: Some(ClusterId(8)), ..hello(4) }), "another cluster"),
            (
                answer(Hello { initialized: true, cluster: ours, voters, ..hello(4) }),
                "an earlier member",
            ),
            (PeerAnswer { format: Format(2), ..answer(hello(4)) }, "does not support format 3"),
            (
                answer(Hello { address: "localhost:1".to_owned(), ..hello(4) }),
                "only one is a loopback address",
            ),
            (
                PeerAnswer { hello: Err("refused".to_owned()), ..answer(hello(4)) },
                "cannot reach n4:1",
            ),
        ] {
            let fault = add(refused).unwrap_err();
            assert!(fault.message.contains(why), "{fault:?}");
        }
        let many: Vec<_> = (4..=10).map(|id| answer(hello(id))).collect();
        assert_eq!(
            with_admission("vvv", &[], |group| group.add(&many)).unwrap_err().code,
            Code::LimitReached
        );
    }

    #[test]
    fn removal_must_leave_a_reachable_majority() {
        let remove = |letters, before: &[u64], node: &str| {
            let asked = with_admission(letters, before, |group| group.remove(&[node.to_owned()]));
            asked.map(|intent| intent.is_some()).map_err(|fault| fault.code)
        };
        assert_eq!(remove("vvV", &[], "n3:1"), Ok(true));
        assert_eq!(remove("vvV", &[], "n2"), Err(Code::Conflict));
        assert_eq!(remove("vvc", &[], "n2"), Err(Code::Conflict), "the third is behind");
        assert_eq!(remove("vv", &[2], "n1"), Err(Code::Conflict), "the other one is leaving");
        assert_eq!(remove("vv", &[3], "n3"), Ok(false));
        assert_eq!(remove("vv", &[], "n3"), Err(Code::NotFound));
    }

    #[test]
    fn removal_by_an_ambiguous_address_is_refused() {
        let mut seats = seats("vvVv");
        seats.all.iter_mut().skip(2).for_each(|seat| seat.address = "old:1".to_owned());
        let group = Admission {
            me: &hello(1),
            peers: &[],
            seats: &seats,
            roster: &roster(&[], &[]),
            format: Format(3),
        };
        assert!(
            group.remove(&["old:1".to_owned()]).unwrap_err().message.contains("both n3 and n4")
        );
    }

    #[test]
    fn advice_warns_of_an_even_voter_count() {
        let counts = ["v", "vv", "vvv"]
            .map(|letters| with_admission(letters, &[], |group| group.operator_warnings().len()));
        assert_eq!(counts, [0, 1, 0]);
    }

    #[test]
    fn a_cluster_of_one_grows_only_with_join() {
        let add = |me: &Hello| {
            let (seats, roster) = (&seats("v"), &roster(&[], &[]));
            Admission { me, peers: &[], seats, roster, format: Format(3) }.add(&[answer(hello(2))])
        };
        let refused = add(&hello(1)).unwrap_err();
        assert!(format!("{refused:?}").contains("JOIN=n1:1,n2:1"), "{refused:?}");
        assert!(matches!(add(&with_join(hello(1))), Ok(Some(Intent::Add(_)))));
    }

    #[test]
    fn founders_stay_a_majority_until_one_of_them_has_join() {
        let founder = |id| {
            let members: Vec<_> = (1..=3).map(|id| format!("n{id}:1")).collect();
            Hello { fingerprint: fingerprint(&members), members, ..hello(id) }
        };
        let new = [4, 5, 6].map(|id| answer(hello(id)));
        for (second, is_allowed) in [(founder(2), false), (with_join(founder(2)), true)] {
            // The third founder is silent.
            let (me, peers, roster) = (&founder(1), &[second], &roster(&[], &[]));
            let three = Admission { me, peers, seats: &seats("vvv"), roster, format: Format(3) };
            assert!(three.add(&new[..2]).is_ok());
            assert_eq!(three.add(&new).is_ok(), is_allowed);
            let five = Admission { seats: &seats("vvvvv"), ..three };
            assert!(five.remove(&["n3".to_owned(), "n4".to_owned()]).is_ok());
            assert_eq!(five.remove(&["n2".to_owned(), "n3".to_owned()]).is_ok(), is_allowed);
            let mut moved = seats("vvv");
            moved.all[2].address = "elsewhere:1".to_owned();
            let moved = Admission { seats: &moved, ..three };
            assert_eq!(moved.remove(&["n2".to_owned()]).is_ok(), is_allowed);
        }
    }
}
