//! `dsctl raft peers`.

use std::collections::BTreeSet;

use dsync_core::node::Role;

use crate::error::Result;
use crate::exit::Exit;
use crate::survey::raft::Group;

use super::{Ctx, survey, verdict, view};

/// Shows every voter and learner of every Raft group. Exit code 69 if no node answers.
pub(super) async fn run(role: Option<Role>, ctx: &Ctx) -> Result<Exit> {
    let groups = survey::raft::groups(ctx, role).await?;
    if groups.iter().all(|group| group.elsewhere) {
        return survey::raft::main(groups).map(|_| Exit::Done);
    }
    let rows: Vec<_> = groups.iter().flat_map(view::rows).collect();
    let lines = groups.iter().map(|group| line(group, groups.len() > 1));
    let lines: Vec<_> = lines.chain(twins(&rows)).collect();
    ctx.out.show(&view::peers(&rows, &lines))?;
    let answers = groups.iter().flat_map(|group| &group.said).any(|one| one.answer.is_ok());
    Ok(if answers { Exit::Done } else { Exit::Unavailable })
}

/// Processes that have the name of a running voter.
fn twins<'a>(rows: &'a [view::Peer<'_>]) -> impl Iterator<Item = String> + 'a {
    let is_twin = |row: &&view::Peer<'_>| {
        !row.voter
            && rows.iter().any(|one| one.voter && (one.role, one.node) == (row.role, row.node))
    };
    rows.iter().filter(is_twin).map(|row| {
        let (node, address) = (row.node, row.address);
        format!(
            "two nodes have the NODE_ID {node}: stop the one at {address}, which does not vote."
        )
    })
}

/// How many voters of a group are down, and how many more may fail.
fn line(group: &Group, one_of_several: bool) -> String {
    if group.elsewhere {
        return format!("{}.", survey::raft::no_raft_text(group.role));
    }
    let answers = group.said.iter().filter_map(|one| one.answer.as_ref().ok());
    let clusters: BTreeSet<_> = answers.filter_map(|status| status.cluster).collect();
    if clusters.len() > 1 {
        let (role, count) = (group.role, clusters.len());
        return format!(
            "the {role} nodes belong to {count} clusters: see `dsctl doctor cluster health`."
        );
    }
    let rows = view::rows(group);
    let voters = rows.iter().filter(|row| row.voter).count();
    let led = verdict::leader(group).is_ok();
    let counts =
        |row: &&view::Peer<'_>| row.up && (!led || row.status.is_some_and(verdict::follows));
    let up = rows.iter().filter(|row| row.voter).filter(counts).count();
    let summary = verdict::summary(voters, voters - up, led);
    if one_of_several { format!("{}: {summary}", group.role) } else { summary }
}
