//! `dsctl cluster upgrade`.

use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::Code;
use dsync_core::format::{Format, IN_DOUBT};

use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::survey::NodeReply;
use crate::survey::route::NodeRoute;
use crate::survey::upgrade::{UpgradeReport, upgrades};

use super::args::Upgrade;
use super::upgrade_view::Pending;
use super::{Ctx, survey, unexpected, upgrade_view};

/// Shows which formats the nodes support, or activates the latest one.
pub(super) async fn run(args: &Upgrade, ctx: &Ctx) -> Result<Exit> {
    let said = survey::node_infos(ctx).await?;
    let (mut told, mut refused) = (Vec::new(), Vec::new());
    for answer in upgrades(ctx, &said, args.role).await {
        match answer {
            Ok(one) => told.push(one),
            Err(fault) => refused.push(Failure::from(fault)),
        }
    }
    if told.is_empty() && refused.is_empty() {
        let whose = args.role.map_or_else(String::new, |role| format!("{role} "));
        let text = format!("no {whose}node that answered supports formats");
        return Err(Failure::new(Code::Unavailable, text)
            .hint("nodes of an earlier version do not: upgrade them one by one"));
    }
    if args.finish {
        for one in &mut told {
            match finish(one, ctx).await {
                Ok(()) => {}
                // A refusal for one role does not stop the others.
                Err(failure) => refused.push(failure),
            }
        }
    }
    let mut refused = refused.into_iter();
    if let Some(mut first) = refused.next() {
        for more in refused {
            first.fault.message = format!("{}; {}", first.fault.message, more.fault.message);
            if more.fault.hint.as_deref() == Some(IN_DOUBT) {
                first = first.hint(IN_DOUBT);
            }
        }
        return Err(first);
    }
    let upgrades: Vec<_> = told.into_iter().map(|one| one.upgrade).collect();
    ctx.out.show(&upgrade_view::upgrade(&upgrades, &pending(&said)))?;
    let is_whole = upgrades.iter().all(|one| one.left_behind().is_empty());
    Ok(if is_whole { Exit::Done } else { Exit::Conflict })
}

/// The raises that are in the logs of the nodes that answered, but not committed.
fn pending(said: &[NodeReply<NodeInfo>]) -> Vec<Pending<'_>> {
    let infos = said.iter().filter_map(|one| one.answer.as_ref().ok());
    let pending = infos.filter_map(|info| {
        let format = info.problems.iter().find_map(|problem| Format::pending_in(problem))?;
        Some(Pending { role: info.role, node: &info.node, format })
    });
    pending.collect()
}

async fn finish(told: &mut UpgradeReport, ctx: &Ctx) -> Result<()> {
    if told.upgrade.is_finished() {
        return Ok(());
    }
    if told.is_earlier {
        // It would activate its own format, and call that the end.
        told.upgrade.check()?;
    }
    let answer = NodeRoute::of(&told.by, ctx).ask(AdminRequest::FinishUpgrade, ctx).await;
    // The last attempt does not tell what earlier ones have left in the log.
    let in_doubt = |failure: Failure| match failure.fault.code {
        Code::Timeout | Code::Unavailable => failure.hint(IN_DOUBT),
        _ => failure,
    };
    match answer.map_err(in_doubt)? {
        (AdminReply::Formats(upgrade), _) => {
            told.upgrade = *upgrade;
            Ok(())
        }
        (_, served_by) => Err(unexpected(&served_by)),
    }
}
