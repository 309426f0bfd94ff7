//! Enforces the architecture: crate dependencies, which files may do I/O, layering, and lint
//! suppressions.
//!
//! These tests keep the diagram in ARCHITECTURE.md from going stale. `pages` checks the rest of the
//! documentation against the files that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use dsync_harness::source::{Source, root, sources};
use serde_json::Value;

mod layers;
mod message_parsing;
mod pages;
mod public_api;

/// The workspace crates that each crate may depend on, in any kind of dependency.
const ARROWS: [(&str, &[&str]); 11] = [
    ("dsync-commit", &[]),
    ("dsync-core", &["dsync-derive"]),
    ("dsync", &["dsync-core"]),
    ("dsync-derive", &[]),
    ("dsync-doctor", &["dsync-core"]),
    ("dsync-ops", &["dsync", "dsync-core", "dsync-derive", "dsync-doctor"]),
    ("dsd", &["dsync", "dsync-commit", "dsync-core", "dsync-doctor", "dsync-ops"]),
    ("dsctl", &["dsync", "dsync-commit", "dsync-core", "dsync-doctor", "dsync-ops"]),
    ("dsync-harness", &["dsync", "dsync-core", "dsync-doctor", "dsync-ops", "dsd"]),
    ("dsync-sim", &["dsync", "dsync-core", "dsync-harness", "dsd"]),
    ("dsync-tests", &["dsync", "dsync-core", "dsync-doctor", "dsync-harness", "dsync-ops", "dsd"]),
];

/// The only dependencies allowed for the pure core. No crate that opens files or sockets may be
/// added.
const CORE_DEPENDENCIES: [&str; 9] = [
    "dsync-derive",
    "encoding_rs",
    "hashbrown",
    "postcard",
    "serde",
    "sha2",
    "strsim",
    "thiserror",
    "xxhash-rust",
];

/// An operation that only certain files may perform.
struct Owner {
    what: &'static str,
    words: &'static [&'static str],
    /// The paths, or path prefixes, of the files that may perform the operation.
    owners: &'static [&'static str],
}

const OWNERS: [Owner; 10] = [
    Owner {
        what: "depends on a format that is only replayed",
        words: &["migrate::"],
        owners: &[
            "shared/core/src/migrate",
            // The state machines, and the numbers and ids in their logs.
            "shared/core/src/lock/",
            "shared/core/src/queue/",
            "shared/core/src/cache/",
            "shared/core/src/schedule/",
            "shared/core/src/node.rs",
            "shared/core/src/protocol/unique_numbers.rs",
            "shared/core/tests",
            // Snapshots, the identity file, and the entry that ends the old format.
            "daemon/src/raft/state/replica",
            "daemon/src/raft/storage/identity/stored.rs",
            "daemon/src/raft/engine/migration.rs",
        ],
    },
    Owner {
        what: "reads the environment or an .env file",
        words: &["env::var", "env::vars", "dotenvy::", "env::set_var"],
        owners: &[
            "daemon/src/app/config",
            "cli/src/settings",
            // Reads no setting, only whether systemd or Kubernetes has started the node.
            "daemon/src/node/environment.rs",
            // Reads no setting, but passes the whole environment on to a command.
            "cli/src/child/platform/linux/launch.rs",
            // Only for a program that calls `Client::from_env`.
            "shared/rpc/src/client/connect.rs",
            "shared/rpc/src/queue/follow_up.rs",
            // This macro runs at compile time.
            "shared/commit",
        ],
    },
    Owner {
        what: "prints",
        words: &["println!", "print!", "eprintln!", "eprint!", "io::stdout", "io::stderr"],
        owners: &[
            "cli/src/output",
            "daemon/src/app/report.rs",
            "daemon/src/telemetry/logging.rs",
            // These do not ship. They print benchmark results.
            "shared/core/examples",
        ],
    },
    Owner {
        what: "opens a socket",
        words: &[
            "TcpListener",
            "TcpStream",
            "TcpSocket",
            "UdpSocket",
            "UnixStream",
            "UnixListener",
            "socket2::",
            "lookup_host",
        ],
        owners: &[
            "shared/rpc/src/net",
            "daemon/src/telemetry/http.rs",
            // Sets how long the redis crate's own sockets may be silent.
            "daemon/src/store/redis/connect.rs",
            // Checks that the server is Redis at all, because the redis crate accepts any server.
            "daemon/src/store/redis/inspect.rs",
            // Detects that the client of an accepted socket has disconnected, before the runtime
            // does.
            "daemon/src/gateways/http/slow_client.rs",
            // A socket pair between two local processes.
            "cli/src/child/guardian.rs",
            "cli/src/child/platform/",
            "cli/src/settings/installed.rs",
        ],
    },
    Owner {
        what: "writes files",
        words: &[
            "fs::write",
            "fs::rename",
            "fs::remove_file",
            "fs::remove_dir",
            "fs::create_dir",
            "fs::copy",
            "fs::set_permissions",
            "File::create",
            "File::options",
            "OpenOptions",
            "set_len(",
            "sync_all(",
            "sync_data(",
        ],
        owners: &[
            "daemon/src/raft/storage/log",
            "daemon/src/raft/storage/snapshot",
            "daemon/src/raft/storage/identity",
            "daemon/src/raft/storage/fs",
            // The generated name for NODE_ID=auto, and the files of a dev cluster.
            "daemon/src/app/config.rs",
            "daemon/src/app/dev.rs",
            // Local notes on where a node kept its data, why it exited, and who asked for a lock.
            "daemon/src/app/data_dir.rs",
            "daemon/src/app/exit_reason.rs",
            "daemon/src/app/start_history.rs",
            "daemon/src/app/stored_name.rs",
            "cli/src/lock/asking_subshells.rs",
            "cli/src/output",
            "cli/src/settings/files.rs",
            "cli/src/debug",
            "cli/src/about/man.rs",
            "cli/src/raft/snapshot.rs",
            "cli/src/backup/archive.rs",
            "cli/src/queue/export.rs",
        ],
    },
    Owner {
        what: "speaks to Redis through the redis crate",
        words: &[" redis::", "(redis::", "<redis::", "&redis::"],
        owners: &["daemon/src/store/redis"],
    },
    Owner {
        what: "declares an RPC service",
        words: &["tarpc::service"],
        owners: &["shared/rpc/src/api.rs", "shared/rpc/src/peer.rs"],
    },
    Owner { what: "names openraft", words: &["openraft::"], owners: &["daemon/src/raft"] },
    Owner {
        what: "holds unsafe code",
        words: &["unsafe "],
        owners: &["cli/src/child/platform/linux/", "cli/src/child/system.rs"],
    },
    Owner {
        what: "asks for the wall clock",
        words: &["SystemTime::now"],
        owners: &["daemon/src/telemetry", "shared/ops/src/human.rs", "shared/rpc/src/queue/job.rs"],
    },
];

#[test]
fn crates_depend_only_on_allowed_workspace_crates() {
    let packages = dependencies_by_crate();
    let ours: BTreeSet<&str> = ARROWS.iter().map(|(name, _)| *name).collect();
    assert_eq!(ours, packages.keys().map(String::as_str).collect(), "crates of the workspace");
    for (name, allowed) in ARROWS {
        for dependency in &packages[name] {
            assert!(
                !ours.contains(dependency.name.as_str())
                    // A dev-dependency on itself is how a crate enables a feature for its own
                    // tests.
                    || (dependency.dev && dependency.name == name)
                    || allowed.contains(&dependency.name.as_str()),
                "{name} depends on {}: the arrows allow {allowed:?}",
                dependency.name
            );
        }
    }
}

/// `cargo install` and the image build `-p dsd -p dsctl`.
#[test]
fn the_programs_have_no_test_code() {
    let features = |packages: &[&str]| {
        let tree = ["tree", "--offline", "--edges=normal", "--prefix=none", "--format={p} [{f}]"];
        let tree = String::from_utf8(cargo(&[&tree, packages].concat())).unwrap();
        tree.lines().filter(|line| line.starts_with("ds")).collect::<Vec<_>>().join("\n")
    };
    let programs = features(&["-p", "dsd", "-p", "dsctl"]);
    assert!(!programs.contains("testing]"), "{programs}");
    assert!(features(&["-p", "dsync-harness"]).contains("testing]"), "the test sees the feature");
}

#[test]
fn the_core_and_the_doctor_depend_only_on_crates_without_io() {
    for dependency in &dependencies_by_crate()["dsync-doctor"] {
        assert!(["dsync-core", "serde"].contains(&dependency.name.as_str()), "{}", dependency.name);
    }
    for dependency in &dependencies_by_crate()["dsync-core"] {
        assert!(
            dependency.dev || CORE_DEPENDENCIES.contains(&dependency.name.as_str()),
            "dsync-core depends on {}: only {CORE_DEPENDENCIES:?} are known to be pure",
            dependency.name
        );
    }
}

#[test]
fn restricted_operations_appear_only_in_allowed_files() {
    let mut found = Vec::new();
    for source in sources().iter().filter(|s| !s.path.starts_with("tests/")) {
        for owner in &OWNERS {
            if owner.owners.iter().any(|prefix| source.path.starts_with(prefix)) {
                continue;
            }
            for (line, word) in find_words(&source.product, owner.words) {
                found.push(format!(
                    "{}:{line}: `{word}` {}; only {:?} may",
                    source.path, owner.what, owner.owners
                ));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn roles_do_not_import_each_other() {
    let roles = ["lock", "queue", "cache"];
    for source in sources() {
        let Some(rest) = source.path.strip_prefix("daemon/src/roles/") else { continue };
        let Some(own) = roles.iter().find(|r| rest.starts_with(*r)) else { continue };
        for other in roles.iter().filter(|r| *r != own) {
            let word = format!("roles::{other}");
            assert!(!source.product.contains(&word), "{} imports {word}", source.path);
        }
    }
}

/// The upper layers of the daemon, each with the other folders that may import it.
const LAYERS: [(&str, &[&str]); 4] =
    [("app", &[]), ("node", &["app"]), ("gateways", &["server"]), ("server", &["app", "node"])];

#[test]
fn lower_layers_of_the_daemon_do_not_import_upper_ones() {
    let mut imports = 0;
    for source in sources() {
        let Some(rest) = source.path.strip_prefix("daemon/src/") else { continue };
        let folder = rest.split('/').next().unwrap();
        for (layer, users) in LAYERS.iter().filter(|(layer, _)| *layer != folder) {
            if source.product.contains(&format!("crate::{layer}::")) {
                assert!(
                    users.contains(&folder),
                    "{} imports {layer}: only {users:?} may",
                    source.path
                );
                imports += 1;
            }
        }
    }
    assert!(imports > 0, "imports were found");
}

/// Maps each module of `dsctl` to the modules that it refers to.
type Needs = BTreeMap<String, BTreeSet<String>>;

/// Code that two folders both need belongs in a lower layer than either.
#[test]
fn dsctl_has_no_dependency_cycle_between_folders() {
    let needs = dsctl_module_dependencies();
    assert!(needs["lock::run"].contains("signals"), "it sees what is needed");
    let folder = |module: &str| module.split("::").next().unwrap_or_default().to_owned();
    for (from, direct) in &needs {
        for to in direct.iter().filter(|to| folder(to) != folder(from)) {
            let mut reached = BTreeSet::new();
            let mut next = vec![to];
            while let Some(at) = next.pop() {
                next.extend(needs[at].iter().filter(|one| reached.insert(*one)));
            }
            assert!(!reached.contains(from), "{from} needs {to}, which needs {from} in turn");
        }
    }
}

fn dsctl_module_dependencies() -> Needs {
    let module = |path: &str| {
        let path = path.strip_prefix("cli/src/")?.strip_suffix(".rs")?;
        Some(path.strip_suffix("/mod").unwrap_or(path).replace('/', "::"))
    };
    let files = sources().into_iter();
    let files: BTreeMap<String, String> =
        files.filter_map(|source| Some((module(&source.path)?, source.product))).collect();
    let known = |path: &str| {
        let segments: Vec<&str> = path.split("::").map(str::trim).collect();
        let prefixes = (1..=segments.len()).rev().map(|count| segments[..count].join("::"));
        prefixes.into_iter().find(|prefix| files.contains_key(prefix))
    };
    let named = |code: &String| {
        let mut paths = Vec::new();
        for (at, _) in code.match_indices("crate::") {
            let rest = &code[at + "crate::".len()..];
            let used = code[..at].ends_with("use ");
            let path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
            let end = rest.find(|c| if used { c == ';' } else { !path(c) });
            expand_use_tree(&rest[..end.unwrap_or(rest.len())], &mut paths);
        }
        paths.iter().filter_map(|path| known(path)).collect()
    };
    files.iter().map(|(module, code)| (module.clone(), named(code))).collect()
}

/// Expands a `use` tree into its full paths, and appends them to `into`.
fn expand_use_tree(tree: &str, into: &mut Vec<String>) {
    let Some((head, rest)) = tree.split_once('{') else {
        into.push(tree.trim().to_owned());
        return;
    };
    let body = rest.rsplit_once('}').map_or(rest, |(body, _)| body);
    let (mut depth, mut start) = (0, 0);
    let ends = body.char_indices().chain([(body.len(), ',')]);
    for (at, letter) in ends {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                expand_use_tree(&format!("{}{}", head.trim(), body[start..at].trim()), into);
                start = at + 1;
            }
            _ => {}
        }
    }
}

/// These crates set `doctest = false`, so examples in their documentation would never run.
#[test]
fn crates_without_doctests_have_no_doc_examples() {
    let folders = ["daemon/src", "shared/ops/src", "tests/harness", "tests/sim", "tests/load"];
    let mut found = Vec::new();
    for Source { path, text, .. } in sources() {
        if !folders.iter().any(|at| path.starts_with(at)) {
            continue;
        }
        let fences = text.lines().map(str::trim_start).filter(|line| line.starts_with("//"));
        let fences = fences.filter_map(|line| line.split_once("```")).map(|(_, kind)| kind.trim());
        // Every second fence closes a block.
        if fences.step_by(2).any(|kind| kind != "text") {
            found.push(path);
        }
    }
    assert!(found.is_empty(), "examples that nobody runs: {found:?}");
}

#[test]
fn sources_have_no_allow_ignore_todo_or_dbg() {
    let words = ["[allow(", "[ignore", "todo!", "unimplemented!", "dbg!"];
    let mut found = Vec::new();
    for Source { path, code, .. } in sources() {
        for (line, word) in find_words(&code, &words) {
            found.push(format!("{path}:{line}: `{word}`"));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Returns the line number and the word for each line in which one of `words` occurs, other than as
/// the end of a longer identifier.
fn find_words<'a>(code: &str, words: &[&'a str]) -> Vec<(usize, &'a str)> {
    let mut found = Vec::new();
    for (number, line) in code.lines().enumerate() {
        for word in words {
            let stands = line.match_indices(word).any(|(at, _)| {
                let before = line[..at].chars().next_back().unwrap_or(' ');
                !(before.is_alphanumeric() || before == '_')
            });
            if stands {
                found.push((number + 1, *word));
            }
        }
    }
    found
}

struct Dependency {
    name: String,
    dev: bool,
}

/// Runs cargo with `args`, and returns its stdout.
fn cargo(args: &[&str]) -> Vec<u8> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let output = Command::new(cargo).args(args).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Returns the direct dependencies of each crate in the workspace.
fn dependencies_by_crate() -> BTreeMap<String, Vec<Dependency>> {
    let metadata = cargo(&["metadata", "--format-version", "1", "--no-deps", "--offline"]);
    let metadata: Value = serde_json::from_slice(&metadata).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    metadata["packages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|package| {
            let dependencies = package["dependencies"].as_array().unwrap().iter();
            let dependencies = dependencies
                .map(|d| Dependency { name: text(&d["name"]), dev: d["kind"] == "dev" })
                .collect();
            (text(&package["name"]), dependencies)
        })
        .collect()
}

#[test]
fn the_source_scanner_finds_words_and_files() {
    assert_eq!(find_words("x\nstd::env::var(\"A\")", &["env::var"]), [(2, "env::var")]);
    assert_eq!(find_words("eprintln!()", &["println!"]), []);
    let sources = sources();
    assert!(sources.len() > 10, "sources were found");
    assert!(sources.iter().any(|s| s.path == "shared/core/src/lib.rs" && !s.product.is_empty()));
}
