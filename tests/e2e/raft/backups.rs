//! `dsctl backup` and `dsctl restore`.

use std::fs;

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::process::machines::{self, has, put};
use dsync_harness::process::{Access, Cluster, Plan, Redis, RedisPlan, dsctl};
use serde_json::{Value, json};

use crate::security::cluster_tokens::{accepts_token, create_admin_token, enable_cluster_secret};

fn backup_path(cluster: &Cluster) -> String {
    cluster.folder().join("dsync.backup").display().to_string()
}

fn part_names(document: &Value) -> Vec<&str> {
    document["parts"].as_array().unwrap().iter().map(|it| it["part"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn backup_succeeds_and_lists_roles_that_the_cluster_lacks() {
    let role = Some(Role::Queue);
    let lines = "STORE=raft".to_owned();
    let jobs = Cluster::start_plan(Plan { size: 1, role, lines, ..Plan::default() }).await;
    let lines = format!("CLUSTER_ADDRESSES={}", jobs.endpoints());
    let locks = Cluster::start_plan(Plan { size: 1, lines, ..Plan::default() }).await;
    locks.dsctl(&["cluster", "wait", "--for", "nodes=2", "--timeout", "30s"]).await.expect(0);
    let saved = locks.dsctl(&["backup", &backup_path(&locks), "-o", "json"]).await.ok();
    assert_eq!((part_names(&saved), &saved["absent"]), (vec!["lock", "queue"], &json!(["cache"])));
}

#[tokio::test]
async fn a_damaged_file_restores_nothing() {
    let mut cluster = machines::start(1, "").await;
    put(&cluster, "before").await;
    let file = backup_path(&cluster);
    cluster.dsctl(&["backup", &file]).await.expect(0);
    put(&cluster, "after").await;
    let whole = fs::read(&file).unwrap();
    // Damage the last role's snapshot, which a restore could reach after applying the other roles.
    let last = whole.windows(10).position(|bytes| bytes == b"cache.snap").unwrap();
    let mut flipped = whole.clone();
    flipped[last + 512 + 40] ^= 1;
    for damaged in [&flipped[..], &whole[..last], &whole[..last + 520], b"", b"no backup"] {
        fs::write(&file, damaged).unwrap();
        cluster.dsctl(&["restore", &file, "--yes"]).await.expect(65);
        assert_eq!(has(&cluster, "after").await, [true; 3]);
    }

    fs::write(&file, whole).unwrap();
    cluster.dsctl(&["restore", &file, "--yes"]).await.expect(0);
    assert_eq!(has(&cluster, "before").await, [true; 3]);
    assert_eq!(has(&cluster, "after").await, [true, false, false], "locks are merged");

    // `restore` also accepts the snapshot of a single role.
    cluster.dsctl(&["raft", "snapshot", "save", &file, "--role", "cache", "--yes"]).await.expect(0);
    put(&cluster, "last").await;
    cluster.dsctl(&["restore", &file, "--yes"]).await.expect(0);
    assert_eq!(has(&cluster, "last").await, [true, true, false]);

    // The nodes would trim history for a damaged snapshot, so it is refused without asking them.
    let mut snapshot = fs::read(&file).unwrap();
    *snapshot.last_mut().unwrap() ^= 1;
    fs::write(&file, snapshot).unwrap();
    cluster.stop_all().await;
    cluster.dsctl(&["restore", &file, "--yes"]).await.expect(65);
}

#[tokio::test]
async fn backup_fails_and_keeps_the_previous_file_if_a_role_is_down() {
    let locks = Cluster::start(1).await;
    let role = Some(Role::Queue);
    let lines = "STORE=raft".to_owned();
    let mut jobs = Cluster::start_plan(Plan { size: 1, role, lines, ..Plan::default() }).await;
    let endpoints = format!("{},{}", locks.endpoints(), jobs.endpoints());
    let file = backup_path(&locks);
    let saved = dsctl::run(&endpoints, &["backup", &file, "-o", "json"]).await.ok();
    assert_eq!((part_names(&saved), &saved["absent"]), (vec!["lock", "queue"], &json!(["cache"])));
    let before = fs::read(&file).unwrap();
    jobs.kill_all();
    dsctl::run(&endpoints, &["backup", &file]).await.expect(69);
    assert_eq!(fs::read(&file).unwrap(), before);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn backup_without_a_quorum_suggests_saving_from_a_data_directory() {
        let mut cluster = machines::start(2, "").await;
        cluster.node(1).kill();
        let file = backup_path(&cluster);
        for save in [&["backup", &file][..], &["raft", "snapshot", "save", &file]] {
            let run = cluster.dsctl(&[save, &["--timeout", "3s"]].concat()).await;
            assert!(run.expect(69).stderr.contains("--from"), "{run}");
        }
    }

    #[tokio::test]
    async fn a_backup_of_single_role_nodes_restores_into_all_role_nodes() {
        let mut old = Vec::new();
        for role in Role::ALL {
            let lines =
                enable_cluster_secret() + if role == Role::Lock { "" } else { "STORE=raft" };
            old.push(
                Cluster::start_plan(Plan { role: Some(role), lines, ..Plan::default() }).await,
            );
        }
        let endpoints = old.iter().map(Cluster::endpoints).collect::<Vec<_>>().join(",");
        let ask = async |arguments: &[&str]| {
            dsctl::run(&endpoints, &[arguments, &["-o", "json", "--timeout", "30s"]].concat())
                .await
                .ok()
        };
        let held = ask(&["lock", "acquire", "a", "--ttl", "1h"]).await;
        ask(&["queue", "push", "a", "a"]).await;
        ask(&["cache", "set", "a", "a"]).await;
        let kept = create_admin_token(&endpoints, "kept", &[]).await;
        let gone = create_admin_token(&endpoints, "gone", &[]).await;
        let file = backup_path(&old[0]);
        assert_eq!(
            part_names(&ask(&["backup", &file]).await),
            ["lock", "queue", "cache", "tokens"]
        );
        old.iter_mut().for_each(Cluster::kill_all);

        let new = machines::start(3, &enable_cluster_secret()).await;
        new.dsctl(&["restore", &file]).await.expect(64);
        assert_eq!(has(&new, "a").await, [false; 3], "nobody has agreed");
        new.dsctl(&["restore", &file, "--yes"]).await.expect(0);
        assert_eq!(has(&new, "a").await, [true; 3]);
        let shown = new.dsctl(&["lock", "show", "a", "-o", "json"]).await.ok();
        assert_eq!(shown["holders"][0]["token"], held["token"]);

        // A token that was revoked after the backup does not come back with it.
        new.dsctl(&["token", "revoke", "gone"]).await.expect(0);
        new.dsctl(&["restore", &file, "--yes"]).await.expect(0);
        for node in &new.nodes {
            assert_eq!(
                (accepts_token(node, &kept).await, accepts_token(node, &gone).await),
                (Some(true), Some(false))
            );
        }
    }

    #[tokio::test]
    async fn tokens_are_not_restored_into_a_cluster_with_a_different_secret() {
        let first = machines::start(1, &enable_cluster_secret()).await;
        let token = create_admin_token(&first.endpoints(), "ops", &[]).await;
        put(&first, "a").await;
        first.dsctl(&["backup", &backup_path(&first)]).await.expect(0);

        let secret = ClusterSecret::new([6; 32]);
        Access::of(std::slice::from_ref(&secret), Right::Admin).enter();
        let other = machines::start(1, &format!("CLUSTER_SECRET={}", secret.print())).await;
        let restored = other.dsctl(&["restore", &backup_path(&first), "--yes"]).await;
        assert!(restored.expect(0).stdout.contains("another secret"), "{restored}");
        assert_eq!(has(&other, "a").await, [true; 3]);
        assert_eq!(accepts_token(&other.nodes[0], &token).await, Some(false));
    }

    #[tokio::test]
    async fn backup_has_all_roles_although_the_jobs_are_in_redis() {
        let redis = Redis::start(RedisPlan::default()).await;
        let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}", redis.port());
        let cluster = machines::start(1, &lines).await;
        let file = backup_path(&cluster);
        let saved = cluster.dsctl(&["backup", &file, "-o", "json"]).await.ok();
        assert_eq!(part_names(&saved), ["lock", "queue", "cache"]);

        // Restoring changes nothing if the backup has jobs from Raft, which this cluster keeps in Redis.
        let other = machines::start(1, "").await;
        put(&other, "a").await;
        other.dsctl(&["backup", &file, "--yes"]).await.expect(0);
        cluster.dsctl(&["restore", &file, "--yes"]).await.expect(76);
        assert_eq!(has(&cluster, "a").await, [false; 3]);
    }
}
