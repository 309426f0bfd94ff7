//! Files that hold secrets, tokens, payloads or values are accessible only to their owner.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Plan, dsctl};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Returns the paths at or below `folder` that users other than the owner can reach and access.
fn paths_open_to_others(folder: &Path) -> Vec<String> {
    if mode(folder).trailing_zeros() >= 6 {
        return Vec::new();
    }
    let mut found = vec![folder.display().to_string()];
    for entry in fs::read_dir(folder).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(paths_open_to_others(&path));
        } else if mode(&path) & 0o077 != 0 {
            found.push(path.display().to_string());
        }
    }
    found
}

/// Also covers directories that an earlier version created with wider permissions.
#[tokio::test]
async fn the_data_directory_is_accessible_only_to_its_owner() {
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let lines = "STORE=raft\n".to_owned();
        let mut cluster =
            Cluster::start_plan(Plan { size: 1, role: Some(role), lines, ..Plan::default() }).await;
        cluster.wait_for_leader().await;
        let folder = cluster.node(0).data_dir.clone();
        assert_eq!(paths_open_to_others(&folder), [""; 0]);
        cluster.kill_all();
        for open in [folder.clone(), folder.join("log")] {
            fs::set_permissions(open, Permissions::from_mode(0o755)).unwrap();
        }
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        assert_eq!(paths_open_to_others(&folder), [""; 0]);
    }
}

#[tokio::test]
async fn exports_secrets_and_tokens_are_written_with_mode_600() {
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
