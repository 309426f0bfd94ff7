//! Forbids imports that would create a dependency cycle between two folders.

use dsync_harness::source::sources;

use crate::expand_use_tree;

/// Pairs of a path prefix and a module. Files under the prefix must not use that module of their
/// crate, or anything in it.
const FORBIDDEN: [(&str, &str); 8] = [
    // The server hands connections to the gateways; what both need is in `inbound`.
    ("daemon/src/gateways/", "server"),
    ("daemon/src/inbound/", "server"),
    ("daemon/src/inbound/", "gateways"),
    // Redis is an alternative to Raft, and `node` chooses between them.
    ("daemon/src/raft/", "store"),
    // Roles pass their state machines to the engine, so the engine must not import them.
    ("daemon/src/raft/", "roles"),
    // All state machines depend on `raft`, so it must not depend on any of them.
    ("shared/core/src/raft/", "lock"),
    ("shared/core/src/raft/", "queue"),
    ("shared/core/src/raft/", "cache"),
];

#[test]
fn no_import_creates_a_dependency_cycle() {
    let sources = sources();
    let mut found = Vec::new();
    for (folder, item) in FORBIDDEN {
        let files: Vec<_> = sources.iter().filter(|file| file.path.starts_with(folder)).collect();
        assert!(!files.is_empty(), "{folder} has no files");
        let users = files.into_iter().filter(|file| uses_item(&file.product, item));
        found.extend(users.map(|file| format!("{} uses crate::{item}", file.path)));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// The Redis store may use only the file operations from the `raft` module.
#[test]
fn the_store_module_uses_only_file_operations_from_raft() {
    for file in sources().iter().filter(|file| file.path.starts_with("daemon/src/store/")) {
        for path in crate_paths_in(&file.product).iter().filter(|path| is_within(path, "raft")) {
            assert!(is_within(path, "raft::storage::fs"), "{} uses crate::{path}", file.path);
        }
    }
}

/// The modules of the cache role, from the top layer down. `mod.rs` is above all of them.
const CACHE_LAYERS: [&[&str]; 6] = [
    &["api"],
    &["pubsub"],
    &["replica", "import", "opening"],
    &["eviction"],
    &["backing"],
    &["feed"],
];

/// A module may use only itself and the layers below its own, and nothing that `mod.rs` defines or
/// re-exports.
#[test]
fn no_module_of_the_cache_depends_on_a_module_that_calls_it() {
    let layer_of = |module: &str| CACHE_LAYERS.iter().position(|layer| layer.contains(&module));
    let mut found = Vec::new();
    let mut imports = 0;
    for file in sources() {
        let Some(path) = file.path.strip_prefix("daemon/src/roles/cache/") else { continue };
        let path = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let own = path.split('/').next().unwrap();
        if own == "mod" {
            continue;
        }
        assert!(layer_of(own).is_some(), "{} belongs to no layer", file.path);
        for used in cache_items_in(&file.product, path.split('/').count()) {
            imports += 1;
            if used != own && layer_of(&used) <= layer_of(own) {
                found.push(format!("{} uses roles::cache::{used}", file.path));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(imports > 0, "imports were found");
}

/// Returns the items of `roles::cache` that `code` uses. Its module is `depth` levels below that.
fn cache_items_in(code: &str, depth: usize) -> Vec<String> {
    let up = "super::".repeat(depth);
    let paths = crate_paths_in(&code.replace(&up, "crate::roles::cache::"));
    let first = |path: &String| {
        let rest = path.strip_prefix("roles::cache::")?;
        // `pub(in crate::roles::cache)` and a trailing comma name no item.
        rest.split([':', ' ']).next().filter(|item| !item.is_empty()).map(str::to_owned)
    };
    paths.iter().filter_map(first).collect()
}

#[test]
fn imports_of_the_cache_are_found_in_every_form() {
    assert_eq!(cache_items_in("use super::{api::Cache, Parts};", 1), ["api", "Parts"]);
    assert_eq!(cache_items_in("use super::state::State; use super::super::api;", 2), ["api"]);
    let code = "pub(in crate::roles::cache) fn f(_: crate::roles::cache::replica::Replica) {}";
    assert_eq!(cache_items_in(code, 2), ["replica"]);
}

#[test]
fn imports_are_found_in_every_form() {
    assert!(uses_item("use crate::store;", "store"));
    assert!(uses_item("use crate::{task, store::{redis::Link}};", "store"));
    assert!(uses_item("fn open(link: &crate::store::Link) {}", "store"));
    assert!(!uses_item("use crate::store_calls::Call;", "store"));
}

fn uses_item(code: &str, item: &str) -> bool {
    crate_paths_in(code).iter().any(|path| is_within(path, item))
}

fn is_within(path: &str, item: &str) -> bool {
    path.strip_prefix(item).is_some_and(|rest| rest.is_empty() || rest.starts_with([':', ' ']))
}

/// Returns every path that follows `crate::` in `code`.
fn crate_paths_in(code: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (at, prefix) in code.match_indices("crate::") {
        let is_import = code[..at].ends_with("use ");
        let rest = &code[at + prefix.len()..];
        let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
        let end = rest.find(|c| if is_import { c == ';' } else { !is_in_path(c) });
        expand_use_tree(&rest[..end.unwrap_or(rest.len())], &mut paths);
    }
    paths
}
