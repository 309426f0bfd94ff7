//! Finds the files of nodes that are down, so that the doctor can print the command that starts them.

use std::collections::BTreeSet;
use std::path::Path;

use dsync_core::node::{Role, is_loopback};
use dsync_core::problem::DialClass;
use dsync_doctor::{DialResult, NodeObservation, StartableNode};

use crate::settings::env_file;

/// Maximum number of files that are read in one folder.
const FILES_MAX: usize = 64;

/// Looks for the files of the missing local nodes beside the files of the running ones.
pub(super) fn find_startable_nodes(
    reach: &[DialResult],
    nodes: &[NodeObservation],
) -> Vec<StartableNode> {
    let is_down =
        |one: &&DialResult| one.dial.class == DialClass::Refused && is_loopback(&one.address);
    let down: Vec<&DialResult> = reach.iter().filter(is_down).collect();
    // The source of a setting is `file:line`.
    let local = nodes.iter().filter(|node| !down.is_empty() && is_loopback(&node.address));
    let used = local.filter_map(|node| Some(node.sources.get("NODE_PORT")?.rsplit_once(':')?.0));
    let used: BTreeSet<&Path> = used.map(Path::new).filter(|file| file.is_file()).collect();
    let siblings = |file: &&Path| {
        let folder =
            file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let entries = folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        let files =
            entries.filter(|other| other.extension() == file.extension() && other.is_file());
        files.take(FILES_MAX).filter_map(|it| it.to_str().map(str::to_owned)).collect::<Vec<_>>()
    };
    let files: BTreeSet<String> = used.iter().flat_map(siblings).collect();
    let mut found: Vec<StartableNode> = Vec::new();
    for file in files {
        let listed = env_file::read_all(std::slice::from_ref(&file)).unwrap_or_default();
        let Some(own) = listed.into_iter().find(|one| one.listen.is_some()) else { continue };
        if let Some(dialed) = down.iter().find(|one| one.address == own.address)
            && found.iter().all(|known| known.address != own.address)
        {
            let role = dialed.role.or_else(|| role_of_peer(&own.address, nodes)).filter(|_| {
                own.role.is_none() && !nodes.iter().any(NodeObservation::has_all_roles)
            });
            found.push(StartableNode { address: own.address, file, role });
        }
    }
    found
}

/// Returns the role of the running nodes that have `address` among their peers.
fn role_of_peer(address: &str, nodes: &[NodeObservation]) -> Option<Role> {
    let lists_it = |node: &&NodeObservation| {
        let peers = node.settings.get("PEER_ADDRESSES");
        peers.is_some_and(|peers| peers.split(',').any(|peer| peer.trim() == address))
    };
    nodes.iter().find(lists_it).map(|node| node.role)
}
