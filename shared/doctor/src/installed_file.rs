//! Checks the file of the node that is installed on the machine of `dsctl`. Mistakes in it have no
//! effect until the node restarts or is down.

use dsync_core::problem::{CheckId, DialClass};

use super::config::{NodeFile, check_files};
use super::dial::DialResult;
use super::observations::NodeObservation;
use super::{Check, Status, format_list};

/// Returns warnings about `file`. `own` is the address at which `dsctl` looks for the installed node,
/// and `join` are the addresses in its `JOIN`.
pub fn check_installed_file(
    file: NodeFile,
    host_name: &str,
    (own, join): (&str, &[String]),
    reach: &[DialResult],
    nodes: &[NodeObservation],
) -> Vec<Check> {
    let node_at = |address: &str| {
        let dialed =
            reach.iter().find(|one| one.address == address && one.dial.class == DialClass::Ok);
        dialed?.dial.node.as_deref()
    };
    let name = file.file.name.clone();
    let mut found = check_files(vec![file], host_name).checks;
    found.retain(|check| check.id == CheckId::FilesValid && check.status == Status::Fail);
    for check in &mut found {
        check.status = Status::Warn;
        check.summary = format!("the node on this machine cannot start again: {}", check.summary);
    }
    let Some(own) = node_at(own) else { return found };
    let others = nodes.iter().filter(|node| node.node != own);
    let mut members: Vec<String> = others.map(|node| node.address.clone()).collect();
    members.sort();
    members.dedup();
    let names_other = join.iter().any(|address| node_at(address).is_some_and(|node| node != own));
    // With fewer than two others, the member that JOIN names may just be down.
    if members.len() >= 2 && !join.is_empty() && !names_other {
        let text = format!(
            "JOIN in {name} names no other member that answers, so dsctl fails here while {own} is down"
        );
        let check = Check::warn(CheckId::PeersConfigured, text)
            .at(own)
            .with_evidence(format!("JOIN has {}", format_list(join)));
        found.push(
            check.with_fix(format!(
                "set JOIN={} in {name}; no restart is needed",
                members.join(",")
            )),
        );
    }
    found
}
