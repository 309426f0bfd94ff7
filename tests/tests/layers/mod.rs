//! Forbids imports that would create a dependency cycle between two folders.

use dsync_tests::source::sources;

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
