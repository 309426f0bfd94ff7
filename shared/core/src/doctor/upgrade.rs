//! Unfinished upgrades.

use super::{Check, Observations};

pub(super) fn checks(seen: &Observations) -> impl Iterator<Item = Check> {
    seen.upgrades.iter().filter(|one| one.is_left_open()).map(|one| {
        let (role, in_force, latest) = (one.role, one.in_force, one.latest);
        let missing = one.missing();
        let first =
            if missing.is_empty() { "" } else { "start this version on every node, then: " };
        Check::warn("DS-NET-016", format!("the upgrade of the {role} nodes is not finished"))
            .because(format!("format {in_force} is active, and {latest} is available"))
            .evidence(missing)
            .fix(format!("{first}dsctl cluster upgrade --finish"))
    })
}
