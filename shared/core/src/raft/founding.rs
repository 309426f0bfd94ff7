//! Plans the creation of clusters on request, using the hellos from all addresses in `JOIN`.
//!
//! - Every address must answer, because an unreachable node may belong to an existing cluster.
//! - The listed nodes of a role are its founders, if all are empty and have the same `JOIN`.
//! - Only the founder with the smallest name acts, so concurrent requests create a single cluster.

use super::admission::VOTERS_MAX;
use super::advertise::is_itself;
use super::formation::PeerAnswer;
use crate::node::{Hello, Role};
use crate::protocol::fault::{Code, Fault};

/// The initial members of one role's cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Founders {
    /// The role of the new cluster.
    pub role: Role,
    /// The node that creates the cluster.
    pub first: PeerAnswer,
    /// The remaining initial members.
    pub others: Vec<PeerAnswer>,
}

fn conflict_error(text: String, hint: &str) -> Fault {
    Fault::new(Code::Conflict, text).hint(format!("nothing was founded; {hint}"))
}

/// Returns the founders for each role that has no cluster yet. `member` looks up a running voter of
/// a role, whether or not it is listed in `JOIN`.
///
/// # Errors
/// `Conflict` if there is no cluster to create, or the nodes disagree. `Unavailable` if an address
/// does not answer.
pub fn plan_new_clusters(
    me: &Hello,
    answers: &[PeerAnswer],
    member: impl Fn(Role) -> Option<String>,
) -> Result<Vec<Founders>, Fault> {
    let (mut planned, mut founded) = (Vec::new(), Vec::new());
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let hellos =
            answers.iter().filter_map(|answer| Some((answer, answer.hello.as_ref().ok()?)));
        let mut listed: Vec<_> = hellos.filter(|(_, hello)| hello.role == role).collect();
        listed.sort_by_key(|(_, hello)| (&hello.node, hello.raft_id));
        listed.dedup_by(|(_, one), (_, other)| is_itself(one, other));
        // A cluster id on the first founder does not count as data: that node may have stored the
        // id and crashed before creating the cluster.
        let has_data = |(at, (_, hello)): &(usize, &(_, &Hello))| {
            hello.has_raft() && (hello.initialized || *at > 0 && hello.cluster.is_some())
        };
        let with_data = listed.iter().enumerate().find(has_data);
        let with_data =
            with_data.map(|(_, (answer, hello))| format!("{} at {}", hello.node, answer.address));
        if let Some(member) = with_data.or_else(|| member(role)) {
            founded.push(format!("{member} belongs to a {role} cluster"));
        } else if listed.iter().any(|(_, hello)| hello.has_raft()) {
            planned.push((role, listed));
        }
    }
    if planned.is_empty() && !founded.is_empty() {
        let hint = "a cluster is founded only once: add empty nodes with `dsctl cluster add`. If the cluster has never had a leader, \
                    move the DATA_DIR of all its founders away, and try again";
        return Err(conflict_error(founded.join("; "), hint));
    }
    let silent = answers
        .iter()
        .filter_map(|it| Some(format!("{}: {}", it.address, it.hello.as_ref().err()?)));
    let silent: Vec<String> = silent.collect();
    if !silent.is_empty() {
        let text = format!("{} cannot reach all addresses of JOIN; {}", me.node, silent.join("; "));
        return Err(Fault::unavailable(text)
            .hint("nothing was founded; start every node listed in JOIN: a node that is down may have data of an existing cluster"));
    }
    if planned.is_empty() {
        return Err(conflict_error(
            "all nodes listed in JOIN keep their data in Redis".to_owned(),
            "nodes that use Redis need no initialization",
        ));
    }
    planned.into_iter().map(|(role, listed)| validate_founders(me, role, &listed)).collect()
}

/// Checks that the nodes in `listed` can form a cluster, and picks the first to create it. `listed`
/// must be sorted by name.
fn validate_founders(
    me: &Hello,
    role: Role,
    listed: &[(&PeerAnswer, &Hello)],
) -> Result<Founders, Fault> {
    for (answer, hello) in listed {
        let who = format!("{} at {}", hello.node, answer.address);
        if !hello.has_raft() {
            return Err(conflict_error(
                format!("{who} keeps its data in Redis"),
                "give all nodes of that role the same STORE",
            ));
        }
        if hello.fingerprint != me.fingerprint {
            let its = if hello.uses_join_list() {
                format!("JOIN={}", hello.members.join(","))
            } else {
                "no JOIN".to_owned()
            };
            let text =
                format!("{who} has {its}, and {} has JOIN={}", me.node, me.members.join(","));
            return Err(conflict_error(text, "give all nodes the same JOIN"));
        }
    }
    if let Some([(one, hello), (other, _)]) =
        listed.array_windows().find(|[a, b]| a.1.node == b.1.node)
    {
        let text =
            format!("both {} and {} have the NODE_ID {}", one.address, other.address, hello.node);
        return Err(conflict_error(text, "give each node its own NODE_ID"));
    }
    for (at, (_, hello)) in listed.iter().enumerate() {
        if let Some((_, other)) =
            listed.iter().take(at).find(|(_, other)| other.address == hello.address)
        {
            let text =
                format!("both {} and {} advertise {}", other.node, hello.node, hello.address);
            return Err(conflict_error(text, "correct NODE_ADVERTISE"));
        }
    }
    let mut answers = listed.iter().map(|(answer, _)| (*answer).clone());
    let Some(first) = answers.next().filter(|_| listed.len() <= VOTERS_MAX) else {
        let text =
            format!("JOIN has {} {role} nodes, the limit is {VOTERS_MAX} voters", listed.len());
        return Err(conflict_error(text, "list three or five nodes of that role in JOIN"));
    };
    Ok(Founders { role, first, others: answers.collect() })
}

#[cfg(test)]
mod tests {
    use super::super::formation::fingerprint;
    use super::*;
    use crate::compat::format::Format;
    use crate::node::{ClusterId, raft_id};
    use crate::protocol::name::Name;

    fn empty_node(node: &str, role: Role) -> Hello {
        let members = vec!["all".to_owned()];
        Hello {
            node: Name::parse("node", node).unwrap(),
            role,
            address: format!("{node}:1"),
            incarnation: 1,
            version: String::new(),
            raft_id: raft_id(node, 1),
            fingerprint: !fingerprint(&members),
            members,
            initialized: false,
            cluster: None,
            voters: Vec::new(),
            directory: Vec::new(),
        }
    }

    fn lock_node(node: &str) -> Hello {
        empty_node(node, Role::Lock)
    }

    /// Returns, for each role, the address of the first founder and the number of other founders.
    fn plan_summary(
        hellos: Vec<Result<Hello, String>>,
        member: Option<&str>,
    ) -> Result<Vec<(String, usize)>, Fault> {
        let answer = |hello: Result<Hello, String>| PeerAnswer {
            address: hello.as_ref().map_or("x:1", |hello| &hello.address).to_owned(),
            hello,
            format: Format::LATEST,
            is_outdated: false,
        };
        let answers: Vec<_> = hellos.into_iter().map(answer).collect();
        let plan = plan_new_clusters(&lock_node("b"), &answers, |role| {
            member.filter(|_| role == Role::Lock).map(str::to_owned)
        })?;
        Ok(plan
            .into_iter()
            .map(|founders| (founders.first.address, founders.others.len()))
            .collect())
    }

    #[test]
    fn each_raft_role_is_founded_by_the_node_with_the_smallest_name() {
        let on_redis = Hello { raft_id: 0, initialized: true, ..empty_node("c", Role::Cache) };
        let all = [
            lock_node("b"),
            empty_node("q", Role::Queue),
            lock_node("a"),
            on_redis,
            lock_node("b"),
        ]
        .map(Ok);
        assert_eq!(
            plan_summary(all.to_vec(), None).unwrap(),
            [("a:1".to_owned(), 1), ("q:1".to_owned(), 0)]
        );
        assert_eq!(plan_summary(all.to_vec(), Some("z")).unwrap(), [("q:1".to_owned(), 0)]);
    }

    #[test]
    fn founding_requires_all_nodes_to_answer_agree_and_be_empty() {
        for (other, code, why) in [
            (Err("refused".to_owned()), Code::Unavailable, "x:1: refused"),
            (
                Ok(Hello { initialized: true, ..lock_node("c") }),
                Code::Conflict,
                "c at c:1 belongs to a lock cluster",
            ),
            (
                Ok(Hello { cluster: Some(ClusterId(8)), ..lock_node("c") }),
                Code::Conflict,
                "belongs to",
            ),
            (
                Ok(Hello { fingerprint: 1, ..lock_node("c") }),
                Code::Conflict,
                "c at c:1 has no JOIN",
            ),
            (
                Ok(Hello { address: "b:1".to_owned(), ..lock_node("c") }),
                Code::Conflict,
                "advertise b:1",
            ),
            (Ok(Hello { raft_id: 0, ..lock_node("c") }), Code::Conflict, "in Redis"),
            (
                Ok(Hello { raft_id: raft_id("b", 2), ..lock_node("b") }),
                Code::Conflict,
                "have the NODE_ID b",
            ),
        ] {
            let fault = plan_summary(vec![Ok(lock_node("b")), other], None).unwrap_err();
            assert!(fault.code == code && fault.message.contains(why), "{fault:?}");
        }
        let retired =
            plan_summary(vec![Ok(lock_node("b")), Err("refused".to_owned())], Some("z at z:1"));
        assert_eq!(retired.unwrap_err().message, "z at z:1 belongs to a lock cluster");
    }
}
