//! `dsctl cluster wait`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use dsync::api::NodeInfo;
use dsync_core::node::Role;
use dsync_core::{Code, Fault};
use dsync_ops::cluster::survey;
use dsync_ops::node::{NodeReply, count_nodes};
use dsync_ops::raft::group::{self, Group, no_raft_text};
use dsync_ops::raft::{OfRole, verdict};
use serde_json::json;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{View, human, progress};
use crate::verbs::Execute;

/// Time between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// If less time than this remains after a check, the command's timeout may have cut the check
/// short.
const DEADLINE_MARGIN: Duration = Duration::from_millis(300);

/// Wait until the cluster has a leader, or until all or N nodes are up; exit code 75 after
/// --timeout
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl cluster wait --for leader --timeout 60s")]
pub(crate) struct Wait {
    /// `leader` (of every Raft group), `all-up` or `nodes=N`
    #[arg(long = "for", value_name = "GOAL", value_parser = goal)]
    goal: Goal,
    #[command(flatten)]
    of: OfRole,
}

/// The condition that `cluster wait` waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// A leader with a quorum.
    Leader,
    /// Every known or expected node serves.
    AllUp,
    /// At least this many nodes are serving.
    Nodes(usize),
}

fn goal(text: &str) -> std::result::Result<Goal, String> {
    let bad = || format!("{text:?} is not a goal; use leader, all-up or nodes=3");
    match text {
        "leader" => Ok(Goal::Leader),
        "all-up" => Ok(Goal::AllUp),
        other => match other.strip_prefix("nodes=").ok_or_else(bad)?.parse::<usize>() {
            Ok(count) if (1..=1_024).contains(&count) => Ok(Goal::Nodes(count)),
            _ => Err(bad()),
        },
    }
}

impl Execute for Wait {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(&self, ctx).await
    }
}

/// Builds the output of `cluster wait`.
pub(crate) fn wait_result_view(goal: Goal, met: &str, waited_ms: u64) -> View {
    let goal = match goal {
        Goal::Leader => "leader".to_owned(),
        Goal::AllUp => "all-up".to_owned(),
        Goal::Nodes(count) => format!("nodes={count}"),
    };
    View::document("ClusterWait", json!({"goal": goal, "found": met, "waited_ms": waited_ms}))
        .with_column_table("GOAL:goal,FOUND:found,AFTER:waited_ms")
        .with_name_field("goal")
}

/// Waits for the goal. Exit code 75 if the time limit is reached first.
async fn run(args: &Wait, ctx: &Ctx) -> Result<Exit> {
    let given = ctx.settings.timeout;
    let spinner = progress::spinner(&ctx.out, "looking".to_owned());
    let mut last = String::new();
    let mut advice = None;
    loop {
        match check_goal(args, ctx).await {
            Ok(met) => {
                spinner.finish_and_clear();
                let elapsed = given.saturating_sub(ctx.time_left());
                ctx.out.show(&wait_result_view(args.goal, &met, human::millis(elapsed)))?;
                return Ok(Exit::Done);
            }
            // Keep the previous error, because this one may blame nodes that had no time to answer.
            Err(_) if ctx.time_left() <= DEADLINE_MARGIN && !last.is_empty() => {}
            Err(missing) if missing.message != last => {
                spinner.set_message(missing.message.clone());
                ctx.out.print_verbose(&missing.message);
                // Waiting longer will not help if the client's credentials are rejected.
                advice = (missing.code == Code::Denied).then(|| {
                    missing
                        .hint
                        .unwrap_or_else(|| "check the token with `dsctl context show`".to_owned())
                });
                last = missing.message;
            }
            Err(_) => {}
        }
        if ctx.time_left() <= POLL_INTERVAL {
            spinner.finish_and_clear();
            let given = human::ms(human::millis(given));
            let hint = advice.as_deref().unwrap_or(
                "wait longer with a higher --timeout, or check with `dsctl cluster status`",
            );
            let text = format!("the goal was not reached within {given}: {last}");
            return Err(Failure::new(Code::Timeout, text).hint(hint));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks the goal once. Returns a description of the cluster if the goal is met, or an error that
/// says what is missing.
async fn check_goal(args: &Wait, ctx: &Ctx) -> std::result::Result<String, Fault> {
    if args.goal == Goal::Leader {
        let groups = group::fetch_groups(ctx, args.of.role()).await;
        return check_leaders(&groups.map_err(dsync_ops::Error::into_fault)?)
            .map_err(Fault::unavailable);
    }
    let replies = survey::node_infos(ctx).await.map_err(dsync_ops::Error::into_fault)?;
    let met = check_serving_nodes(args.goal, &filter_by_role(replies.clone(), args.of.role()))
        .map_err(Fault::unavailable)?;
    if args.goal != Goal::AllUp {
        return Ok(met);
    }
    let groups =
        group::fetch_groups(ctx, args.of.role()).await.map_err(dsync_ops::Error::into_fault)?;
    check_no_voter_missing(&groups, &replies)
        .map_err(|why| Fault::unavailable(format!("{met}, but {why}")))?;
    // Report addresses that have never answered, but do not wait for them: those nodes may not
    // exist yet, or may be gone.
    let mut unheard = if args.of.role().is_none() {
        survey::never_reached_addresses(&replies)
    } else {
        Vec::new()
    };
    // If a node runs all roles, no nodes are expected on the default ports of the other roles.
    let has_all_roles = replies.iter().flat_map(|one| &one.answer).any(NodeInfo::has_all_roles);
    if !has_all_roles || !ctx.settings.has_default_endpoints {
        unheard.extend(survey::find_unreachable_endpoints(ctx, &replies).await);
    }
    unheard.sort_unstable();
    unheard.dedup();
    if unheard.is_empty() {
        return Ok(met);
    }
    Ok(format!("{met}; nothing has answered yet at {}", unheard.join(", ")))
}

/// Checks that every Raft voter appears in `replies`. A lost voter is missing from them if another
/// node has taken over its address. Only its Raft group can reveal that, so the check also fails if
/// a group did not respond in time.
fn check_no_voter_missing(
    groups: &[Group],
    replies: &[NodeReply<NodeInfo>],
) -> std::result::Result<(), String> {
    let is_asked = |name: &String| replies.iter().any(|one| one.known.label() == name);
    for group in groups.iter().filter(|group| !group.elsewhere && !group.replies.is_empty()) {
        // Fall back to the most up-to-date member. The leader may be unreachable if it is not one
        // of the endpoints and the roles do not know each other.
        let answers = group.replies.iter().flat_map(|one| &one.answer);
        let newest = answers.max_by_key(|status| status.applied);
        let voters = &verdict::find_leader(group).or_else(|why| newest.ok_or(why))?.voters;
        if let Some((name, ..)) = voters.iter().find(|(name, ..)| !is_asked(name)) {
            return Err(format!(
                "the voter {name} is missing: start it, or run `dsctl cluster remove {name}`"
            ));
        }
        // While a replaced voter is listed with both raft ids, all other voters are needed.
        let mut names = BTreeSet::new();
        if let Some((name, ..)) = voters.iter().find(|(name, ..)| !names.insert(name.clone())) {
            return Err(format!("the voter {name} is still being replaced"));
        }
    }
    Ok(())
}

/// Keeps only the nodes with `role`, and those whose role is unknown because they have never
/// answered.
fn filter_by_role(
    mut replies: Vec<NodeReply<NodeInfo>>,
    role: Option<Role>,
) -> Vec<NodeReply<NodeInfo>> {
    replies.retain(|one| role.is_none() || one.known.role.is_none() || one.known.role == role);
    replies
}

/// Checks that every Raft group has a leader, and returns a description of the result.
fn check_leaders(groups: &[Group]) -> std::result::Result<String, String> {
    let with_raft: Vec<&Group> = groups.iter().filter(|group| !group.elsewhere).collect();
    let (first, more) = match with_raft.as_slice() {
        [] => {
            let text = groups.first().map_or_else(String::new, |group| no_raft_text(group.role));
            return Err(format!("{text}, so there is no leader; use --for all-up"));
        }
        [first, more @ ..] => (*first, more),
    };
    let one =
        |group: &Group| verdict::find_leader(group).map(|leader| format!("{} leads", leader.node));
    if more.is_empty() {
        return one(first);
    }
    let all: Vec<_> = with_raft.iter().map(|group| (group.role, one(group))).collect();
    let replies = all.iter().map(|(role, led)| match led {
        Ok(text) | Err(text) => format!("{role}: {text}"),
    });
    let replies = replies.collect::<Vec<_>>().join("; ");
    if all.iter().all(|(_, led)| led.is_ok()) { Ok(replies) } else { Err(replies) }
}

/// Checks that enough nodes are serving to meet the goal, and returns a description of the result.
fn check_serving_nodes(
    goal: Goal,
    replies: &[NodeReply<NodeInfo>],
) -> std::result::Result<String, String> {
    let serves =
        |one: &NodeReply<NodeInfo>| one.answer.as_ref().is_ok_and(|i| i.state == "serving");
    let all = count_nodes(replies.iter().map(|one| &one.known));
    let serving =
        all - count_nodes(replies.iter().filter(|one| !serves(one)).map(|one| &one.known));
    let mut missing: Vec<_> = replies
        .iter()
        .filter(|one| !serves(one))
        .map(|one| match one.error() {
            None => format!("{} is {}", one.known.label(), one.state()),
            Some(why) => format!("{}: {why}", one.known.label()),
        })
        .collect();
    let mut said = BTreeSet::new();
    missing.retain(|line| said.insert(line.clone()));
    let counted = format!("{serving} of {all} nodes serve");
    let met = match goal {
        Goal::Nodes(wanted) => serving >= wanted,
        Goal::AllUp | Goal::Leader => serving > 0 && missing.is_empty(),
    };
    let wanted = match (met, goal) {
        (true, _) => return Ok(counted),
        (false, Goal::Nodes(wanted)) => format!("{counted}, expected {wanted}"),
        (false, _) => counted,
    };
    Err(std::iter::once(wanted).chain(missing).collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use dsync_ops::cluster::sample;

    use super::*;

    #[test]
    fn all_up_means_that_every_known_node_serves() {
        let replies = sample::sample_replies();
        let missing = check_serving_nodes(Goal::AllUp, &replies).unwrap_err();
        assert_eq!(missing, "2 of 3 nodes serve; node-lock-3: connection refused");
        assert_eq!(check_serving_nodes(Goal::AllUp, &replies[..2]).unwrap(), "2 of 2 nodes serve");
        assert!(check_serving_nodes(Goal::AllUp, &[]).is_err());
    }

    #[test]
    fn all_up_requires_every_raft_voter_to_be_accounted_for() {
        let replies = sample::sample_replies();
        let group = |answer| Group {
            role: Role::Lock,
            replies: vec![NodeReply { known: replies[0].known.clone(), answer }],
            elsewhere: false,
        };
        let mut leader = dsync_ops::raft::sample::sample_status("node-lock-1");
        (leader.state, leader.quorum_ack_age_ms) = ("leader".to_owned(), Some(5));
        let mut replacing = leader.clone();
        replacing.voters.push(leader.voters[2].clone());
        assert_eq!(
            check_no_voter_missing(&[group(Ok(replacing))], &replies).unwrap_err(),
            "the voter node-lock-3 is still being replaced"
        );
        let led = [group(Ok(leader))];
        assert_eq!(check_no_voter_missing(&led, &replies), Ok(()));
        assert!(
            check_no_voter_missing(&led, &replies[..2])
                .unwrap_err()
                .contains("the voter node-lock-3")
        );
        let follower = [group(Ok(dsync_ops::raft::sample::sample_status("node-lock-1")))];
        assert_eq!(check_no_voter_missing(&follower, &replies), Ok(()));
        assert!(
            check_no_voter_missing(&follower, &replies[..2]).unwrap_err().contains("node-lock-3")
        );
        let silent = group(Err(Fault::unavailable("no time is left")));
        let on_redis = Group { elsewhere: true, ..silent.clone() };
        assert!(check_no_voter_missing(&[silent], &replies[..2]).is_err());
        assert_eq!(check_no_voter_missing(&[on_redis], &replies), Ok(()));
    }

    #[test]
    fn nodes_of_other_roles_are_not_waited_for() {
        let mut replies = sample::sample_replies();
        let mut queue = replies[2].clone();
        (queue.known.role, queue.known.node) = (Some(Role::Queue), Some("node-queue-1".to_owned()));
        replies[2] = queue;
        assert!(check_serving_nodes(Goal::AllUp, &replies).is_err());
        let locks = filter_by_role(replies.clone(), Some(Role::Lock));
        assert_eq!(check_serving_nodes(Goal::AllUp, &locks).unwrap(), "2 of 2 nodes serve");
        let queues = filter_by_role(replies.clone(), Some(Role::Queue));
        assert!(
            check_serving_nodes(Goal::Nodes(1), &queues)
                .unwrap_err()
                .starts_with("0 of 1 nodes serve")
        );
        assert_eq!(filter_by_role(replies, None).len(), 3);
    }

    #[test]
    fn node_count_goal_is_met_once_enough_nodes_are_serving() {
        let replies = sample::sample_replies();
        assert!(check_serving_nodes(Goal::Nodes(2), &replies).is_ok());
        assert_eq!(
            check_serving_nodes(Goal::Nodes(3), &replies).unwrap_err(),
            "2 of 3 nodes serve, expected 3; node-lock-3: connection refused"
        );
        assert_eq!(
            check_serving_nodes(Goal::Nodes(9), &replies[..2]).unwrap_err(),
            "2 of 2 nodes serve, expected 9"
        );
    }

    #[test]
    fn leader_goal_fails_for_leaderless_groups_and_queues_in_redis_only() {
        let empty = |role| Group { role, replies: Vec::new(), elsewhere: false };
        let redis = Group { elsewhere: true, ..empty(Role::Queue) };
        let missing = check_leaders(&[empty(Role::Lock), empty(Role::Queue)]).unwrap_err();
        assert!(missing.starts_with("lock: no leader") && missing.contains("queue: no leader"));
        assert!(check_leaders(&[empty(Role::Lock)]).unwrap_err().starts_with("no leader"));
        assert!(check_leaders(&[redis]).unwrap_err().contains("jobs in Redis"));
    }
}
