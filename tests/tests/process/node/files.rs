//! Files that hold secrets, tokens, payloads or values are their owner's alone.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use dsync_core::node::Role;
use dsync_tests::process::{Cluster, Plan, dsctl};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Everything below a folder that others than its owner may read, and can reach.
fn open_to_others(folder: &Path) -> Vec<String> {
    if mode(folder).trailing_zeros() >= 6 {
        return Vec::new();
    }
    let mut found = vec![folder.display().to_string()];
    for entry in fs::read_dir(folder).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(open_to_others(&path));
        } else if mode(&path) & 0o077 != 0 {
            found.push(path.display().to_string());
        }
    }
    found
}

/// Also what a node of an earlier version left open.
#[tokio::test]
async fn nobody_else_reads_the_data_of_a_node() {
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let lines = "STORE=raft\n".to_owned();
        let mut cluster =
            Cluster::start_plan(Plan { size: 1, role: Some(role), lines, ..Plan::default() }).await;
        cluster.wait_for_leader().await;
        let folder = cluster.node(0).data_dir.clone();
        assert_eq!(open_to_others(&folder), [""; 0]);
        cluster.kill_all();
        for open in [folder.clone(), folder.join("log")] {
            fs::set_permissions(open, Permissions::from_mode(0o755)).unwrap();
        }
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        assert_eq!(open_to_others(&folder), [""; 0]);
    }
}

#[tokio::test]
async fn what_holds_a_token_or_payloads_is_written_for_its_owner() {
    let role = Some(Role::Queue);
    let cluster = Cluster::start_plan(Plan { size: 1, role, ..Plan::default() }).await;
    cluster.dsctl(&["queue", "push", "q", "hello", "-o", "json"]).await.ok();
    let folder = cluster.folder().to_owned();
    let at = |name: &str| folder.join(name).to_str().unwrap().to_owned();
    let jobs = at("jobs.jsonl");
    let secret = at("new.secret");
    let token = at("new.token");
    cluster.dsctl(&["queue", "export", "q", &jobs]).await.expect(0);
    let init = ["init", "--no-context", "--secret", &secret, "--reader-token", &token];
    dsctl::run(&cluster.endpoints(), &init).await.expect(0);
    for file in [&jobs, &secret, &token] {
        assert_eq!(mode(Path::new(file)), 0o600, "{file}");
    }
}
