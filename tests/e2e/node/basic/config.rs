//! Tests the daemon's configuration as a user sees it: files, environment, flags and exit codes.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use dsd::app::config::parse_file;
use dsync_core::config::{Flag, Inputs, Key, NodeConfig, resolve};
use dsync_harness::process::binaries;
use proptest::prelude::*;

/// Returns a command that runs `dsd` in `dir`, with an empty environment.
fn dsd(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(binaries::dsd());
    // TMPDIR does not exist, so a refused start leaves no note for the doctor on this machine.
    command.args(args).env_clear().env("TMPDIR", "/nonexistent").current_dir(dir);
    command
}

fn run(dir: &Path, args: &[&str]) -> (i32, String, String) {
    code_and_output(&dsd(dir, args).output().unwrap())
}

/// Returns the exit code, stdout and stderr of a finished process.
fn code_and_output(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
}

const NODE: &str = "NODE_ID=lock-node-1\nNODE_PORT=8001\nPEER_ADDRESSES=127.0.0.1:2, 127.0.0.1:3\n";

/// Creates a temporary directory in which `node.env` contains `text`.
fn dir_with_env_file(text: impl AsRef<[u8]>) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("node.env"), text).unwrap();
    dir
}

const CHECK: [&str; 5] = ["--env-file", "node.env", "--node-type", "lock", "--check-config"];
const PRINT: [&str; 5] = ["--env-file", "node.env", "--node-type", "lock", "--print-config"];

/// Returns the value that `--print-config` shows for `key`, and its source.
fn printed_setting(stdout: &str, key: &str) -> (String, String) {
    let line = stdout.lines().find(|l| l.split_whitespace().next() == Some(key)).unwrap();
    let cells: Vec<&str> = line.split("  ").map(str::trim).filter(|c| !c.is_empty()).collect();
    match cells.as_slice() {
        [_, value, source] => ((*value).to_owned(), (*source).to_owned()),
        [_, source] => (String::new(), (*source).to_owned()),
        _ => unreachable!("{line}"),
    }
}

fn flag(name: &'static str, key: Key, value: impl Into<String>) -> Flag {
    Flag { name, key, value: value.into() }
}

fn lock_role_flag() -> Flag {
    flag("--node-type", Key::NodeType, "lock")
}

/// The output of `--check-config` for [`NODE`].
const VALID: &str =
    "valid: lock node lock-node-1 at 127.0.0.1:8001, with 127.0.0.1:2 and 127.0.0.1:3\n";

#[test]
fn a_valid_configuration_exits_0_with_a_one_line_summary() {
    let dir = dir_with_env_file(NODE);
    assert_eq!(run(dir.path(), &CHECK), (0, VALID.to_owned(), String::new()));
    let (code, stdout, stderr) = run(dir.path(), &PRINT);
    assert_eq!((code, stderr.as_str()), (0, ""));
    assert_eq!(
        printed_setting(&stdout, "NODE_ID"),
        ("lock-node-1".to_owned(), "node.env:1".to_owned())
    );
    assert_eq!(
        printed_setting(&stdout, "NODE_TYPE"),
        ("lock".to_owned(), "flag --node-type".to_owned())
    );
    assert_eq!(printed_setting(&stdout, "STORE"), ("raft".to_owned(), "default".to_owned()));
    assert_eq!(printed_setting(&stdout, "METRICS_ADDR"), (String::new(), "default".to_owned()));
    assert_eq!(stdout.lines().count(), Key::ALL.len() + 1);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn all_configuration_problems_are_reported_together_with_exit_78() {
    let dir = dir_with_env_file(
        b"\xef\xbb\xbfNODE_ID=lock node\r\n\
          NODE_PROT=8001\r\n\
          REDIS_PASSWORD hunter2\r\n\
          PEER_ADDRESSES=\"127.0.0.1:1, b\"\r\n\
          REDIS_PASSWORD=\"hunter2\\d\"\r\n\
          ?=1\r\n",
    );
    let (code, stdout, stderr) = run(dir.path(), &CHECK);
    assert_eq!((code, stdout.as_str()), (78, ""));
    assert_eq!(
        stderr,
        "dsd: 6 problems in the configuration; nothing was started
  1. node.env:3: there is no = right after \"REDIS_PASSWORD\"
     fix: write REDIS_PASSWORD=value
  2. node.env:6: the line does not have the form KEY=value
     fix: write KEY=value, or begin the line with #
  3. node.env:5: the value in double quotes has an escape that is not one of \\\\ \\\" \\' \\$ \\n
     fix: put the value in single quotes, where a backslash is a backslash
  4. node.env:1: NODE_ID: \"lock node\" is not a node id
     fix: 1 to 64 letters, digits, '.', '_' and '-', such as NODE_ID=lock-node-1; or NODE_ID=auto
  5. not set: NODE_PORT is required and has no default
     fix: NODE_PORT=8001, a port that nothing else on this machine uses
  6. node.env:4: PEER_ADDRESSES: \"b\" has no port
     fix: PEER_ADDRESSES=host:port,host:port
warning: node.env:2: \"NODE_PROT\" is not a key; did you mean NODE_PORT?
"
    );
    let start = ["--env-file", "node.env", "--node-type", "lock"];
    assert_eq!(run(dir.path(), &start), (78, String::new(), stderr));
}

#[test]
fn unreadable_or_invalid_env_files_are_named_in_the_error() {
    let dir = dir_with_env_file(NODE);
    let huge = format!("{NODE}LOG_LEVEL={}\n", "x".repeat(1 << 20));
    fs::write(dir.path().join("huge.env"), huge).unwrap();
    fs::write(dir.path().join("twice.env"), "NODE_PORT=1\nNODE_PORT=2\n").unwrap();
    for (file, why) in [
        ("none.env", "none.env: cannot be read: No such file"),
        (".", ".: cannot be read: Is a directory"),
        ("/dev/zero", "/dev/zero: the file has more than 4194304 bytes"),
        ("huge.env", "huge.env:4: the line has 1048586 bytes"),
        ("twice.env", "twice.env:2: NODE_PORT is already in line 1, with another value"),
    ] {
        let args = ["--env-file", "node.env", "--env-file", file, "--node-type", "lock"];
        let (code, _, stderr) = run(dir.path(), &args);
        assert_eq!(code, 78, "{file}");
        assert!(stderr.contains(why), "{file}: {stderr}");
        assert!(stderr.starts_with("dsd: 1 problem in"), "{file}: {stderr}");
        assert!(stderr.len() < 1_000, "{file}");
    }
}

#[test]
fn wrong_usage_exits_64_and_help_exits_0() {
    let dir = tempfile::tempdir().unwrap();
    for args in [
        &["--no-such-flag"][..],
        &["no-such-command"],
        &["--env-file"],
        &["dev", "--ports", "0"],
        &["--node-type", "lock", "dev"],
    ] {
        let (code, stdout, stderr) = run(dir.path(), args);
        assert_eq!((code, stdout.as_str()), (64, ""), "{args:?}: {stderr}");
        assert!(!stderr.is_empty(), "{args:?}");
    }
    let of = ["dev", "demo", "healthcheck"].map(|command| vec![command, "--help"]);
    for args in of.into_iter().chain([vec!["--help"]]) {
        let (code, stdout, _) = run(dir.path(), &args);
        assert_eq!(code, 0, "{args:?}");
        assert!(stdout.starts_with("Example"), "{args:?}: {stdout}");
    }
    let version = run(dir.path(), &["--version"]).1;
    assert!(version.starts_with(concat!("dsd ", env!("CARGO_PKG_VERSION"))), "{version}");
}

#[test]
fn starting_without_configuration_suggests_how_to_get_started() {
    let dir = tempfile::tempdir().unwrap();
    let (code, _, stderr) = run(dir.path(), &[]);
    assert_eq!(code, 78);
    assert!(stderr.ends_with("starts an example node, `dsd dev` a whole cluster\n"));
}

#[test]
fn flags_override_the_environment_which_overrides_files() {
    let dir =
        dir_with_env_file(format!("{NODE}LOG_FORMAT=json\nLOG_LEVEL=warn\nDATA_DIR=from-file\n"));
    let mut command = dsd(dir.path(), &PRINT);
    command.args(["--data-dir", "from-flag"]);
    command.env("DATA_DIR", "from-environment").env("LOG_LEVEL", "debug").env("LOG_FORMAT", "");
    let (code, stdout, _) = code_and_output(&command.output().unwrap());
    assert_eq!(code, 0);
    let pair = |value: &str, source: &str| (value.to_owned(), source.to_owned());
    assert_eq!(printed_setting(&stdout, "DATA_DIR"), pair("from-flag", "flag --data-dir"));
    assert_eq!(printed_setting(&stdout, "LOG_LEVEL"), pair("debug", "environment"));
    assert_eq!(printed_setting(&stdout, "LOG_FORMAT"), pair("json", "node.env:4"));
}

#[test]
fn an_environment_variable_that_is_not_utf8_is_rejected() {
    use std::os::unix::ffi::OsStrExt as _;
    let dir = dir_with_env_file(NODE);
    let mut command = dsd(dir.path(), &CHECK);
    command.env("NODE_HOST", std::ffi::OsStr::from_bytes(b"\xff"));
    let (code, _, stderr) = code_and_output(&command.output().unwrap());
    assert_eq!(code, 78);
    assert!(stderr.contains("environment: NODE_HOST is not UTF-8"), "{stderr}");
}

#[test]
fn passwords_keep_dollar_signs_literally_and_are_not_printed() {
    let text = format!("{NODE}REDIS_HOST=r\nREDIS_PASSWORD=hunter2$HOME${{PATH}}\n");
    let dir = dir_with_env_file(&text);
    let mut command = dsd(dir.path(), &PRINT);
    command.env("HOME", "/root").env("PATH", "/bin");
    let (_, _, stderr) = code_and_output(&command.output().unwrap());
    assert!(stderr.contains("all users of this machine can read node.env"), "{stderr}");
    let owner = fs::Permissions::from_mode(0o600);
    fs::set_permissions(dir.path().join("node.env"), owner).unwrap();
    let (code, stdout, stderr) = code_and_output(&command.output().unwrap());
    assert_eq!((code, stderr.as_str()), (0, ""));
    assert_eq!(printed_setting(&stdout, "REDIS_PASSWORD").0, "****");
    assert!(!stdout.contains("hunter2"));
    let config = resolve_file("node.env", text.as_bytes(), "lock");
    assert_eq!(config.redis.unwrap().password.unwrap().expose(), "hunter2$HOME${PATH}");
}

/// Resolves the configuration that a file gives a node of `role`, ignoring the environment.
fn resolve_file(name: &str, bytes: &[u8], role: &str) -> NodeConfig {
    let (file, problems) = parse_file(name, bytes);
    let flags = vec![flag("--node-type", Key::NodeType, role)];
    let inputs = Inputs { files: vec![file], flags, problems, ..Inputs::default() };
    let resolved = resolve(inputs).unwrap();
    assert_eq!(resolved.warnings, [], "{name}");
    resolved.config
}

#[test]
fn an_automatic_node_id_is_generated_once_and_then_reused() {
    let dir = dir_with_env_file(NODE.replace("lock-node-1", "auto"));
    let (code, stdout, _) = run(dir.path(), &PRINT);
    assert_eq!((code, printed_setting(&stdout, "NODE_ID").0.as_str()), (0, "auto"));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "a check writes nothing");

    let data = dir.path().join("data-dir");
    let flags =
        || vec![lock_role_flag(), flag("--data-dir", Key::DataDir, data.display().to_string())];
    let files = [dir.path().join("node.env")];
    let load = || dsd::app::config::load(&files, flags());
    let id = load().unwrap().config.node_id;
    assert_ne!(id, "auto");
    assert_eq!(load().unwrap().config.node_id, id);
    let again = dsd::app::config::check(&files, flags()).unwrap();
    assert_eq!(again.config.node_id, id);
    assert!(again.settings.iter().any(|s| s.key == "NODE_ID" && s.value == id));

    fs::write(data.join("node_id"), "../../etc\n").unwrap();
    let refused = load().unwrap_err();
    assert!(refused.to_string().contains("\"../../etc\" is not a node id"), "{refused}");
    fs::remove_file(data.join("node_id")).unwrap();
    fs::create_dir(data.join("node_id")).unwrap();
    assert!(load().unwrap_err().to_string().contains("node_id: cannot be read"));
}

#[test]
fn concurrent_nodes_sharing_a_data_dir_get_the_same_automatic_id() {
    let dir = dir_with_env_file(NODE.replace("lock-node-1", "auto"));
    let data = dir.path().join("data").display().to_string();
    let files = [dir.path().join("node.env")];
    let name = || {
        let flags = vec![lock_role_flag(), flag("--data-dir", Key::DataDir, &data)];
        dsd::app::config::load(&files, flags).unwrap().config.node_id
    };
    let names: BTreeSet<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(name)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(names.len(), 1, "{names:?}");
    assert_eq!(fs::read_dir(&data).unwrap().count(), 1, "only node_id is left");
}

#[test]
fn an_unwritable_data_dir_is_named_in_the_error() {
    let dir = dir_with_env_file(NODE.replace("lock-node-1", "auto"));
    fs::write(dir.path().join("taken"), "").unwrap();
    let args = ["--env-file", "node.env", "--node-type", "lock", "--data-dir", "taken"];
    let (code, _, stderr) = run(dir.path(), &args);
    assert_eq!(code, 78);
    assert!(stderr.contains("taken/node_id: cannot be"), "{stderr}");
    assert!(stderr.contains("fix: set DATA_DIR to a directory that this user can write"));
}

fn repository() -> PathBuf {
    dsync_harness::source::root()
}

/// Returns the configurations of the nine node files that ship with dsync.
fn shipped_configs() -> Vec<NodeConfig> {
    let mut nodes = Vec::new();
    for (role, base) in [("lock", 8001_u16), ("queue", 9001), ("cache", 7001)] {
        for number in 0..3 {
            let name = format!("{role}_node{}.env", number + 1);
            let bytes = fs::read(repository().join("envs").join(&name)).unwrap();
            let config = resolve_file(&name, &bytes, role);
            assert_eq!((config.port, config.role.as_str()), (base + number, role), "{name}");
            nodes.push(config);
        }
    }
    nodes
}

#[test]
fn the_shipped_files_describe_three_clusters() {
    let nodes = shipped_configs();
    let unique =
        |value: fn(&NodeConfig) -> String| nodes.iter().map(value).collect::<BTreeSet<_>>().len();
    assert_eq!(unique(|node| node.node_id.clone()), 9);
    assert_eq!(unique(|node| node.port.to_string()), 9);
    assert_eq!(unique(|node| node.data_dir.clone()), 9);
    assert_eq!(unique(|node| node.member_addresses().join(",")), 3, "members differ within a role");
    let at = |address: &String| nodes.iter().find(|node| &node.advertise == address).unwrap();
    for node in &nodes {
        assert_eq!(node.peers.len(), 2, "{}", node.node_id);
        for peer in node.peers.iter().map(at) {
            assert_eq!(peer.role, node.role, "{}", node.node_id);
            assert!(peer.peers.contains(&node.advertise), "{} {}", peer.node_id, node.node_id);
        }
        let roles: BTreeSet<_> = node.cluster.iter().map(|address| at(address).role).collect();
        assert!(roles.len() == 2 && !roles.contains(&node.role), "{}", node.node_id);
        assert!(node.data_dir.starts_with("data/"), "{}", node.data_dir);
        let redis = node.redis.as_ref().unwrap();
        assert_eq!((redis.host.as_str(), redis.port), ("localhost", 6379));
    }
    let ignored = fs::read_to_string(repository().join(".gitignore")).unwrap();
    assert!(ignored.lines().any(|line| line == "/data"), "the default DATA_DIR is not ignored");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Any value in single quotes is read literally.
    #[test]
    fn single_quotes_are_literal(value in "[^'\\p{Cc}]{0,40}") {
        let (file, problems) = parse_file("x", format!("K='{value}'").as_bytes());
        prop_assert_eq!(problems, []);
        prop_assert_eq!(file.lines.first().map(|line| &line.value), Some(&value));
    }

    /// An unquoted value is either read literally or rejected, and never altered. Only surrounding
    /// spaces and a trailing comment may be dropped.
    #[test]
    fn bare_values_are_literal_or_refused(
        value in "([^'\"\\p{Cc}]{0,40}|[^'\"\\p{Cc}\\s][a-z $#{}\\\\'\"]{0,20})"
    ) {
        let (file, problems) = parse_file("x", format!("K={value}").as_bytes());
        match file.lines.first() {
            None => prop_assert_eq!(problems.len(), 1),
            Some(line) => {
                let rest = value.trim().strip_prefix(line.value.as_str()).map(str::trim_start);
                prop_assert!(rest.is_some_and(|r| r.is_empty() || r.starts_with('#')), "{:?}", line);
            }
        }
    }

    /// Parsing terminates on arbitrary bytes, and every parsed key has only valid characters.
    #[test]
    fn parsing_arbitrary_bytes_yields_only_valid_keys(bytes in prop::collection::vec(any::<u8>(), 0..2_000)) {
        let (file, problems) = parse_file("x", &bytes);
        prop_assert!(problems.len() <= 42);
        for line in file.lines {
            let letter = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'.';
            prop_assert!(line.key.bytes().all(letter), "{:?}", line);
        }
    }

    /// Input that is rich in the format's special characters yields no more entries and problems
    /// than it can have lines.
    #[test]
    fn parsing_special_characters_yields_a_bounded_number_of_results(
        text in "((export )?[A-Z]{1,3} ?=? ?[\"'\\\\$#{} a\u{a0}\t]{0,12}\r?\n){0,6}"
    ) {
        let (file, problems) = parse_file("x", text.as_bytes());
        prop_assert!(file.lines.len() + problems.len() <= 6);
    }
}

/// Runs `dsd` as an unprivileged user, as systemd does. If the test is not run as root, it keeps
/// the current user.
fn run_as_nobody(dir: &Path, args: &[&str]) -> (i32, String, String) {
    // Run the program through its file descriptor, because that user may have no access to its
    // parent directories.
    let program = fs::File::open(binaries::dsd()).unwrap();
    let mut command = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()));
    // TMPDIR does not exist, so a refused start leaves no note for the doctor on this machine.
    command.args(args).env_clear().env("TMPDIR", "/nonexistent").current_dir(dir);
    if rustix::process::geteuid().is_root() {
        command.uid(65_534);
    }
    code_and_output(&command.output().unwrap())
}

#[test]
fn an_unreadable_secret_file_is_reported_with_its_owner_and_mode() {
    let dir = dir_with_env_file(format!("{NODE}CLUSTER_SECRET_FILE=cluster.secret\n"));
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let secret = dir.path().join("cluster.secret");
    fs::write(&secret, "hunter2").unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o000)).unwrap();
    let (code, _, stderr) = run_as_nobody(dir.path(), &CHECK);
    assert_eq!(code, 78, "{stderr}");
    let owner = fs::metadata(&secret).unwrap().uid();
    assert!(
        stderr.contains(&format!("the file belongs to user {owner} and has mode 0")),
        "{stderr}"
    );
    assert!(stderr.contains("LoadCredential"), "{stderr}");
}

#[test]
fn an_overridden_secret_file_causes_a_warning_that_omits_the_secret() {
    let dir = dir_with_env_file(format!("{NODE}CLUSTER_SECRET_FILE=new\n"));
    for (file, byte) in [("old", "A"), ("new", "E")] {
        let path = dir.path().join(file);
        fs::write(&path, format!("{}=\n", byte.repeat(43))).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let run = |file: &str| {
        code_and_output(&dsd(dir.path(), &CHECK).env("CLUSTER_SECRET_FILE", file).output().unwrap())
    };
    assert_eq!(run("new"), (0, VALID.to_owned(), String::new()));
    let (code, _, stderr) = run("old");
    assert_eq!(code, 0);
    assert!(stderr.contains("node.env:4: CLUSTER_SECRET_FILE has no effect here"), "{stderr}");
    assert!(!stderr.contains("AAA") && !stderr.contains("EEE"), "{stderr}");
}

#[test]
fn every_shipped_redis_syncs_each_write() {
    for name in ["envs/redis.conf", "docker/docker-compose.yml", "docker/docker-compose.single.yml"]
    {
        let text = fs::read_to_string(repository().join(name)).unwrap();
        let words: Vec<_> =
            text.split(|c: char| !c.is_ascii_alphabetic()).filter(|it| !it.is_empty()).collect();
        assert!(words.join(" ").contains("appendonly yes appendfsync always"), "{name}");
    }
}
