//! Tests that the doctor's first fix is the one that restores service soonest.

use std::process::Stdio;
use std::time::Duration;

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::namespace::Namespace;
use dsync_harness::process::{Node, Redis, binaries, dsctl, machines};
use dsync_harness::source::root;
use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::doctor::redis::{durable_redis_plan, start_healthy};

const PATIENCE: Duration = Duration::from_secs(30);

mod long {
    use super::*;

    #[tokio::test]
    async fn the_node_that_stopped_last_comes_before_a_member_that_was_replaced() {
        let mut cluster = machines::prepare(4, 3, "");
        cluster.nodes[..3].iter_mut().for_each(Node::spawn);
        cluster.dsctl(&["cluster", "init", "--timeout", "30s"]).await.expect(0);
        machines::wait_until_all_roles_serve(&cluster).await;
        cluster.nodes[3].spawn();
        // A suspended process answers nothing, like a machine that is off.
        cluster.nodes[2].signal(Signal::STOP);
        let [first, added] = [0, 3].map(|at| cluster.nodes[at].listen.clone());
        dsctl::run(&first, &["cluster", "add", &added, "--timeout", "40s"]).await.expect(0);
        let removal = "if m3 is gone for good: dsctl cluster remove m3";
        let before = Diagnosis::wait_for_root_cause(&first, "m3", PATIENCE).await;
        assert!(before.root_text("fix").contains(removal), "{}", before.run);

        sleep(Duration::from_secs(12)).await;
        cluster.nodes[1].kill();
        let found = Diagnosis::wait_for_root_cause(&first, "m2", PATIENCE).await;
        let fix = found.root_text("fix");
        assert!(fix.starts_with("start m2") && fix.ends_with(removal), "{}", found.run);
        assert!(!fix.contains("recovery.md"), "{fix}");
        cluster.nodes[1].spawn();
        dsctl::run(&first, &["lock", "acquire", "a", "--timeout", "30s"]).await.expect(0);
    }

    #[tokio::test]
    async fn one_command_starts_the_missing_nodes_of_the_guide() {
        let Some(_namespace) = Namespace::enter() else {
            return;
        };
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::os::unix::fs::symlink(root().join("envs"), folder.join("envs")).unwrap();
        let redis = Redis::start(durable_redis_plan()).await;
        let start = |arguments: &str| {
            let mut command = Command::new(binaries::dsd());
            command.args(arguments.split_whitespace()).current_dir(folder).env("HOME", folder);
            command.env("REDIS_PORT", redis.port().to_string()).kill_on_drop(true);
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
        };
        let half = [("lock", 1), ("lock", 2), ("queue", 1), ("cache", 1)];
        let half =
            half.map(|(role, n)| format!("--env-file envs/{role}_node{n}.env --node-type {role}"));
        let mut nodes: Vec<Child> = half.iter().map(|arguments| start(arguments)).collect();
        let doctor = async |arguments: &[&str]| {
            let arguments = [&["doctor", "cluster", "health"], arguments].concat();
            let mut command =
                dsctl::command("127.0.0.1:8001,127.0.0.1:9001,127.0.0.1:7001", &arguments);
            command.current_dir(folder);
            dsctl::run_command(command).await
        };
        sleep(Duration::from_secs(6)).await;
        let text = doctor(&["-o", "table"]).await.stdout;
        assert!(!text.contains("JOIN") && !text.contains("fail  "), "{text}");
        let found = Diagnosis::from(doctor(&["-o", "json"]).await);
        let fix = found.root_text("fix");
        let commands =
            fix.strip_prefix("start the missing nodes: ").unwrap_or_else(|| panic!("{text}"));
        nodes
            .extend(commands.split('&').filter_map(|it| it.trim().strip_prefix("dsd ")).map(start));
        assert_eq!(nodes.len(), 9, "{fix}");
        Diagnosis::from(doctor(&["-o", "json", "--wait", "40s"]).await).expect_healthy();
    }

    #[tokio::test]
    async fn init_says_that_nothing_was_founded_while_an_address_is_silent() {
        let mut cluster = machines::prepare(3, 3, "");
        cluster.spawn_all().await;
        let first = cluster.nodes[0].listen.clone();
        cluster
            .wait_until("m3 to listen", async || {
                let third = &cluster.nodes[2].listen;
                (dsctl::run(third, &["node", "ping", third]).await.code == 0).then_some(())
            })
            .await;
        cluster.nodes[2].signal(Signal::STOP);
        // The last attempt must begin less than a second before the end, which depends on the timeout.
        let init =
            async |timeout| dsctl::run(&first, &["cluster", "init", "--timeout", timeout]).await;
        for run in futures::future::join_all(["25000ms", "25400ms", "25800ms"].map(init)).await {
            let said = run.to_string();
            assert!(
                said.contains("nothing was founded") && !said.contains("may have taken effect"),
                "{said}"
            );
        }
    }

    #[tokio::test]
    async fn the_new_master_of_a_demoted_redis_is_named() {
        let (old, new) =
            tokio::join!(Redis::start(durable_redis_plan()), Redis::start(durable_redis_plan()));
        let cluster = start_healthy(&old).await;
        redis::cmd("REPLICAOF")
            .arg("127.0.0.1")
            .arg(new.port())
            .exec(&mut old.connection())
            .unwrap();
        let summary = format!("is a replica of 127.0.0.1:{}", new.port());
        let found = Diagnosis::wait_for_root_cause(&cluster.endpoints(), &summary, PATIENCE).await;
        let fix = found.root_text("fix");
        assert!(
            fix.contains(&format!("REDIS_PORT={}", new.port())) && !fix.contains("NO ONE"),
            "{fix}"
        );
    }
}
