//! Reports unfinished upgrades, and nodes that do not support the active format.

use dsync_core::problem::CheckId;

use super::{Check, Observations};

pub(super) fn checks(observed: &Observations) -> impl Iterator<Item = Check> {
    let missed = observed.upgrades.iter().filter_map(|one| {
        let behind = Some(one.left_behind()).filter(|behind| !behind.is_empty())?;
        let role = one.role;
        let in_force = one.in_force;
        let check = Check::fail(
            CheckId::UpgradeFinished,
            format!("a node has missed the upgrade of the {role} nodes"),
        )
        .with_evidence(format!(
            "format {in_force} is active, and a running node does not support it"
        ))
        .with_evidence_lines(behind)
        .with_fix("start the new version on that node, or stop it");
        Some(check)
    });
    let open = observed.upgrades.iter().filter(|one| one.is_left_open()).map(|one| {
        let role = one.role;
        let in_force = one.in_force;
        let latest = one.latest;
        let missing = one.missing();
        let first =
            if missing.is_empty() { "" } else { "start the new version on every node; then, " };
        Check::warn(
            CheckId::UpgradeFinished,
            format!("the upgrade of the {role} nodes is not finished"),
        )
        .with_evidence(format!("format {in_force} is active, and {latest} is available"))
        .with_evidence_lines(missing)
        .with_fix(format!(
            "{first}when you are sure that you will not go back: dsctl cluster upgrade --finish"
        ))
    });
    missed.chain(open)
}
