//! Tests `dsctl doctor docker` on small compose files, in the styles and encodings that people use.

use std::fs;
use std::path::Path;

use dsync_harness::process::compose::IMAGE;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::dsctl;
use dsync_harness::source::root;
use tempfile::TempDir;

/// A minimal valid compose file with three lock nodes.
const GOOD: &str = "\
x-node: &node
  image: dsync-node
x-closed: &closed
  CLUSTER_SECRET: ${SECRET}
x-env: &env
  <<: *closed
  NODE_TYPE: lock
  NODE_PORT: ${PORT:-8001}
services:
  a:
    <<: *node
    environment: {<<: *env, NODE_ID: a, PEER_ADDRESSES: 'b:8001,c:8001'}
  b:
    <<: *node
    environment: {<<: *env, NODE_ID: b, PEER_ADDRESSES: 'a:8001,c:8001'}
  c:
    <<: *node
    environment: {<<: *env, NODE_ID: c, PEER_ADDRESSES: 'a:8001,b:8001'}
";

/// Runs the doctor without docker on the PATH, so that it checks only the file.
async fn doctor(folder: &Path) -> Diagnosis {
    let mut command = dsctl::command("", &["doctor", "docker", "--file", "c.yml", "-o", "json"]);
    command.current_dir(folder).env("PATH", "/nonexistent");
    Diagnosis::from(dsctl::run_command(command).await)
}

async fn diagnose_file(bytes: &[u8]) -> Diagnosis {
    let folder = TempDir::with_prefix("dsync-compose-").expect("a temporary folder can be made");
    fs::write(folder.path().join("c.yml"), bytes).expect("the folder is writable");
    doctor(folder.path()).await
}

fn good_file_with(from: &str, to: &str) -> Vec<u8> {
    assert!(GOOD.contains(from), "{from}");
    GOOD.replacen(from, to, 1).into_bytes()
}

/// With the tag of an earlier version, `up` would run that version's programs with this version's
/// settings.
#[test]
fn shipped_compose_files_tag_the_image_with_the_current_version() {
    for file in ["docker-compose.yml", "docker-compose.single.yml"] {
        let text = fs::read_to_string(root().join("docker").join(file)).expect("it is there");
        let named: Vec<&str> = text.lines().filter(|line| line.contains("dsync-node")).collect();
        assert_eq!(named, [format!("x-image: &image {IMAGE}")], "{file}");
    }
}

#[tokio::test]
async fn valid_compose_files_are_healthy_in_every_style_and_encoding() {
    let utf16 = |text: &str| -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let listed = "    environment: [NODE_TYPE=lock, NODE_ID=b, NODE_PORT=8001, 'PEER_ADDRESSES=a:8001,c:8001', CLUSTER_SECRET]";
    let aliases =
        "    networks: {locks: {aliases: [first]}}\n    environment: {<<: *env, NODE_ID: a";
    let on_networks = good_file_with("    environment: {<<: *env, NODE_ID: a", aliases);
    let on_networks = String::from_utf8(on_networks).expect("it is text");
    let on_networks = on_networks
        .replace("image: dsync-node", "image: dsync-node\n  networks: [locks]")
        .replace("'a:8001", "'first:8001")
        + "networks: {locks: {}}\n";
    let hosts = GOOD
        .replace("image: dsync-node", "image: dsync-node\n  network_mode: host")
        .replace("NODE_ID: a", "NODE_HOST: 127.0.0.1, NODE_ID: a")
        .replace("NODE_ID: b", "NODE_HOST: 127.0.0.1, NODE_PORT: 8002, NODE_ID: b")
        .replace("NODE_ID: c", "NODE_HOST: 127.0.0.1, NODE_PORT: 8003, NODE_ID: c")
        .replace("'b:8001,c:8001'", "'localhost:8002,localhost:8003'")
        .replace("'a:8001,c:8001'", "'localhost:8001,localhost:8003'")
        .replace("'a:8001,b:8001'", "'localhost:8001,localhost:8002'");
    for (what, bytes) in [
        ("as it is", GOOD.as_bytes().to_vec()),
        ("a byte order mark", format!("\u{feff}{GOOD}").into_bytes()),
        ("UTF-16, as PowerShell writes it", utf16(GOOD)),
        ("lines that end in CR LF", GOOD.replace('\n', "\r\n").into_bytes()),
        (
            "a list of variables",
            good_file_with(
                "    environment: {<<: *env, NODE_ID: b, PEER_ADDRESSES: 'a:8001,c:8001'}",
                listed,
            ),
        ),
        ("aliases", on_networks.into_bytes()),
        ("the network of the machine", hosts.into_bytes()),
        ("a name of the container", good_file_with("  a:\n", "  a:\n    container_name: first\n")),
        (
            "another project's part",
            good_file_with("  c:\n", "  c:\n    extends: {file: other.yml, service: c}\n"),
        ),
    ] {
        let report = diagnose_file(&bytes).await;
        assert_eq!(report.verdict, "healthy", "{what}: {}", report.run);
    }
}

#[tokio::test]
async fn compose_settings_that_dsd_would_reject_are_diagnosed() {
    for (from, to, id, node, says) in [
        ("NODE_ID: b, ", "", "DS-DOCK-021", "b", "NODE_ID is required"),
        ("NODE_TYPE: lock", "NODE_TYPE: locks", "DS-DOCK-021", "a", "is not a node type"),
        ("  NODE_TYPE: lock\n", "", "DS-DOCK-021", "a", "NODE_TYPE is required"),
        (
            "CLUSTER_SECRET: ${SECRET}",
            "LOG_LEVEL: info",
            "DS-DOCK-021",
            "a",
            "without CLUSTER_SECRET",
        ),
        ("'a:8001,c:8001'", "'a:8001'", "DS-DOCK-022", "b", "b does not have c in PEER_ADDRESSES"),
        (
            "PEER_ADDRESSES: 'a:8001,c",
            "PEER_ADRESSES: 'a:8001,c",
            "DS-DOCK-021",
            "b",
            "instead of PEER_ADRESSES",
        ),
        ("'a:8001,c:8001'", "'a:8001,d:8001'", "DS-DOCK-018", "b", "there is no service d"),
        ("  b:\n", "  b:\n    env_file: gone.env\n", "DS-DOCK-021", "b", "gone.env"),
    ] {
        let report = diagnose_file(&good_file_with(from, to)).await;
        report.expect("failed", id, node);
        assert!(report.run.stdout.contains(says), "{says}: {}", report.run);
    }
}

/// Compose substitutes variables from the `.env` next to the file, and reads the `env_file` of each
/// service.
#[tokio::test]
async fn variables_are_read_from_the_same_env_files_as_in_compose() {
    let folder = TempDir::with_prefix("dsync-compose-").expect("a temporary folder can be made");
    let write = |name: &str, text: &str| {
        fs::write(folder.path().join(name), text).expect("the folder is writable");
    };
    write("c.yml", GOOD);
    write(".env", "SECRET=x\nPORT=8001\n");
    doctor(folder.path()).await.expect_healthy();
    write(".env", "SECRET=x\nPORT=8009\n");
    doctor(folder.path()).await.expect("failed", "DS-DOCK-018", "a");
    write(
        "c.yml",
        &GOOD.replace("NODE_ID: b, ", "").replace("  b:\n", "  b:\n    env_file: b.env\n"),
    );
    write(".env", "");
    write("b.env", "NODE_ID=b\n");
    doctor(folder.path()).await.expect_healthy();
    write("b.env", "NODE_ID=a\n");
    doctor(folder.path()).await.expect("failed", "DS-DOCK-016", "b");
}
