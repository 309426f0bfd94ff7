//! Keeps a `LOG_LEVEL` filter working after the module that it names has moved.

use tracing_subscriber::filter::Targets;

/// The old and the current path of each moved module that logs, without `dsd::`.
const MOVED: &[(&str, &str)] = &[
    ("assembly", "app::bootstrap"),
    ("assembly::other_store", "app::bootstrap::other_store"),
    ("cluster::greeting", "cluster::discovery"),
    ("descriptors", "app::fd_limit"),
    ("dev", "app::dev"),
    ("doors::http::lock::acquire", "gateways::http::lock::waiting"),
    ("doors::http::lock::events", "gateways::http::lock::events"),
    ("doors::http::queue::work", "gateways::http::queue"),
    ("doors::http::request", "gateways::http::request"),
    ("greeting", "cluster::discovery"),
    ("node::greeting_rounds", "node::discovery_rounds"),
    ("node::rounds", "node::discovery_rounds"),
    ("raft::compact", "raft::storage::compact"),
    ("raft::election", "raft::leadership::election"),
    ("raft::fs", "raft::storage::fs"),
    ("raft::halt", "raft::divergence::halt"),
    ("raft::hashes", "raft::state::hashes"),
    ("raft::identity", "raft::storage::identity"),
    ("raft::log::recover", "raft::storage::log::recover"),
    ("raft::log::writer", "raft::storage::log::writer"),
    ("raft::machine", "raft::state::machine"),
    ("raft::monitor", "raft::leadership::monitor"),
    ("raft::no_raft", "store::redis::role_store"),
    ("raft::none", "store::redis::role_store"),
    ("raft::problems", "raft::reporting::problems"),
    ("raft::replace", "raft::membership::replace"),
    ("raft::rollback_detection", "raft::divergence::rollback_detection"),
    ("raft::scrub", "raft::storage::scrub"),
    ("raft::service", "raft::peers::service"),
    ("raft::transport", "raft::peers::transport"),
    ("roles::cache::api::abandoned", "roles::cache::directory::abandoned"),
    ("roles::cache::deletes", "roles::cache::directory::abandoned"),
    ("roles::cache::errands", "roles::cache::directory::home_batches"),
    ("roles::cache::invalidation::removals", "roles::cache::directory::invalidation::removals"),
    ("roles::cache::journal", "roles::cache::directory::local::journal"),
    ("roles::cache::journal::file", "roles::cache::directory::local::journal::file"),
    ("roles::cache::lines", "roles::cache::directory::local::lines"),
    ("roles::cache::local::journal", "roles::cache::directory::local::journal"),
    ("roles::cache::local::journal::file", "roles::cache::directory::local::journal::file"),
    ("roles::cache::local::lines", "roles::cache::directory::local::lines"),
    ("roles::cache::local::lost_writes", "roles::cache::directory::local::lost_writes"),
    ("roles::cache::losing", "roles::cache::directory::local::lost_writes"),
    ("roles::cache::lost_writes", "roles::cache::directory::local::lost_writes"),
    ("roles::cache::members", "roles::cache::membership::members"),
    ("roles::cache::remote_calls", "roles::cache::directory::home_batches"),
    ("roles::cache::removals", "roles::cache::directory::invalidation::removals"),
    ("roles::cache::requests", "roles::cache::api::requests"),
    ("roles::cache::to_homes", "roles::cache::directory::home_batches"),
    ("roles::cache::transport::home_batches", "roles::cache::directory::home_batches"),
    ("run", "app::run"),
    ("server::greeting", "server::handshake"),
    ("start", "app::start"),
    ("store::redis::link::emptied", "store::redis::link::data_loss"),
];

/// Adds a directive for each moved module that `filter` selects by its old path, unless the filter
/// also selects it by its current path.
pub(super) fn translate_old_module_paths(filter: &Targets) -> Targets {
    // A directive that matches both paths, such as `dsd::raft`, needs no translation.
    let level_for = |path: &str, other: &str| {
        let directives = filter
            .iter()
            .filter(|(target, _)| path.starts_with(target) && !other.starts_with(target));
        directives.max_by_key(|(target, _)| target.len()).map(|(_, level)| level)
    };
    let translated = MOVED.iter().filter_map(|(released, current)| {
        let released = format!("dsd::{released}");
        let current = format!("dsd::{current}");
        let level = level_for(&released, &current)?;
        level_for(&current, &released).is_none().then_some((current, level))
    });
    filter.clone().with_targets(translated)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn all_current_paths_exist() {
        for (_, current) in MOVED {
            let path =
                Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(current.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{current}");
        }
    }
}
