//! Compares the member lists of nodes. A cluster forms only if all its nodes list the same members,
//! counting themselves: see `raft::formation`.

use std::collections::BTreeSet;

use dsync_core::collections::vec_map::VecSet;

/// The members of a cluster according to one node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Members {
    /// The node itself. Holds several candidates if it is unknown which of them is the node.
    pub(crate) own: Vec<String>,
    /// The other members, from the node's PEER_ADDRESSES.
    pub(crate) peers: BTreeSet<String>,
}

/// How a list differs from those of the other nodes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    /// The index of the list in the input.
    pub(crate) at: usize,
    /// Members that are missing from the list.
    pub(crate) lacks: Vec<String>,
    /// Entries that should not be in the list.
    pub(crate) extra: Vec<String>,
}

impl Members {
    fn has(&self, member: &str) -> bool {
        self.peers.contains(member) || matches!(self.own.as_slice(), [own] if own == member)
    }

    fn all(&self) -> impl Iterator<Item = &String> {
        self.own.iter().chain(&self.peers)
    }
}

impl Difference {
    /// Returns instructions for correcting the list. `place` names it, as in "of lock-1" or "in
    /// lock-1.env", and `address` maps a member to the address to write.
    pub(crate) fn fix(&self, place: &str, address: impl Fn(&str) -> String) -> String {
        let all = |members: &[String]| -> Vec<String> {
            members.iter().map(|member| address(member)).collect()
        };
        let lacks = all(&self.lacks);
        let extra = all(&self.extra);
        let replaced = lacks.len().min(extra.len());
        let pairs = extra.iter().zip(&lacks);
        let mut steps: Vec<String> = pairs
            .map(|(wrong, right)| format!("replace {wrong} with {right} in PEER_ADDRESSES {place}"))
            .collect();
        if let Some(more @ [_, ..]) = lacks.get(replaced..) {
            steps.push(format!("add {} to PEER_ADDRESSES {place}", more.join(",")));
        }
        if let Some(less @ [_, ..]) = extra.get(replaced..) {
            let less = less.join(",");
            steps.push(format!(
                "remove {less} from PEER_ADDRESSES {place}, or add it to those of the other nodes"
            ));
        }
        steps.join("; ")
    }
}

/// Returns how each list differs from the lists that it shares members with, directly or
/// indirectly.
pub(crate) fn differences(lists: &[Members]) -> Vec<Difference> {
    let difference = |(at, list): (usize, &Members)| {
        let group = connected_lists(lists, list);
        let all: VecSet<&String> = group.iter().flat_map(|one| one.all()).collect();
        let (members, strays): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|member| is_member(&group, member));
        let lacks: Vec<_> = members.into_iter().filter(|one| !list.has(one)).cloned().collect();
        let extra: Vec<_> = strays.into_iter().filter(|one| list.has(one)).cloned().collect();
        let differs = !lacks.is_empty() || !extra.is_empty();
        differs.then_some(Difference { at, lacks, extra })
    };
    lists.iter().enumerate().filter_map(difference).collect()
}

/// Returns all lists that share members with `list`, directly or through other lists.
fn connected_lists<'a>(lists: &'a [Members], list: &'a Members) -> Vec<&'a Members> {
    let mut group = vec![list];
    loop {
        let known: VecSet<&String> = group.iter().flat_map(|one| one.all()).collect();
        let is_near = |one: &&Members| one.all().any(|member| known.contains(member));
        let next: Vec<&Members> = lists.iter().filter(is_near).collect();
        if next.len() == group.len() {
            return next;
        }
        group = next;
    }
}

/// Returns whether `member` belongs in every list of the group.
///
/// A known node always does. An unknown address does if at least half of the lists contain it,
/// unless it appears to be a wrong address for a known node.
fn is_member(group: &[&Members], member: &str) -> bool {
    if group.iter().any(|one| one.own.iter().any(|own| own == member)) {
        return true;
    }
    let (having, others): (Vec<&Members>, Vec<&Members>) =
        group.iter().copied().partition(|one| one.has(member));
    let is_meant = |other: &&Members| {
        let know_it = |one: &&Members| other.own.iter().any(|own| one.has(own));
        !having.iter().any(know_it)
    };
    having.len() >= others.len() && !others.iter().any(is_meant)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the differences between lists written as `own: peer peer`. Several names before the
    /// colon are candidates for the node itself.
    fn differences_of(lists: &[&str]) -> Vec<(usize, String, String)> {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let read = |list: &&str| {
            let (own, peers) = list.split_once(':').unwrap();
            Members { own: words(own), peers: words(peers).into_iter().collect() }
        };
        let lists: Vec<Members> = lists.iter().map(read).collect();
        let found = differences(&lists).into_iter();
        found.map(|one| (one.at, one.lacks.join(" "), one.extra.join(" "))).collect()
    }

    fn expected_difference(at: usize, lacks: &str, extra: &str) -> (usize, String, String) {
        (at, lacks.to_owned(), extra.to_owned())
    }

    #[test]
    fn consistent_lists_have_no_differences() {
        for lists in [
            &["a: b c", "b: a c", "c: a b"][..],
            &["a: b c", "b: a c"],
            &["a: b", "b: a", "x: y", "y: x"],
            &["a:", "b:"],
            // All nodes use the same list.
            &["a b c: a b c", "a b c: a b c", "a b c: a b c"],
            &[],
        ] {
            assert_eq!(differences_of(lists), [], "{lists:?}");
        }
    }

    #[test]
    fn missing_members_are_reported() {
        assert_eq!(
            differences_of(&["a: b c", "b: a c", "c: a"]),
            [expected_difference(2, "b", "")]
        );
        // The other nodes list only the first node.
        assert_eq!(
            differences_of(&["a: b c", "b: a", "c: a"]),
            [expected_difference(1, "c", ""), expected_difference(2, "b", "")]
        );
        assert_eq!(
            differences_of(&["b: a", "c: a"]),
            [expected_difference(0, "c", ""), expected_difference(1, "b", "")]
        );
        assert_eq!(
            differences_of(&["a: b c", "b: a"]),
            [expected_difference(1, "c", "")],
            "one that is not known"
        );
        assert_eq!(
            differences_of(&["a: b c", "b c: a", "b c: a"]),
            [expected_difference(1, "b c", ""), expected_difference(2, "b c", "")]
        );
    }

    #[test]
    fn wrong_addresses_are_reported_as_extra() {
        assert_eq!(
            differences_of(&["a: b c", "b: a c", "c: a x"]),
            [expected_difference(2, "b", "x")]
        );
        assert_eq!(
            differences_of(&["a: b c x", "b: a c", "c: a b"]),
            [expected_difference(0, "", "x")]
        );
        // The third node's own address differs from the one that the other nodes list for it.
        assert_eq!(
            differences_of(&["a: b c", "b: a c", "x: a b"]),
            [expected_difference(0, "x", "c"), expected_difference(1, "x", "c")]
        );
    }

    #[test]
    fn fix_adds_replaces_or_removes_addresses() {
        let all = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let fix = |lacks: &[&str], extra: &[&str]| {
            Difference { at: 0, lacks: all(lacks), extra: all(extra) }
                .fix("of a", |member| format!("{member}:1"))
        };
        assert_eq!(fix(&["b", "c"], &[]), "add b:1,c:1 to PEER_ADDRESSES of a");
        assert_eq!(
            fix(&["b", "c"], &["x"]),
            "replace x:1 with b:1 in PEER_ADDRESSES of a; add c:1 to PEER_ADDRESSES of a"
        );
        let both = "remove x:1 from PEER_ADDRESSES of a, or add it to those of the other nodes";
        assert_eq!(fix(&[], &["x"]), both);
    }
}
