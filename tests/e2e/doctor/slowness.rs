//! Tests that the doctor names the cause when a cluster works, but slowly.

use std::time::Duration;

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::namespace::Namespace;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::{Redis, RedisPlan, machines};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::doctor::redis::{durable_redis_plan, start_healthy};

const PATIENCE: Duration = Duration::from_secs(80);

mod long {
    use super::*;

    #[tokio::test]
    async fn a_command_that_blocks_redis_is_named_with_its_client() {
        // `DEBUG SLEEP` blocks Redis like `KEYS` on millions of keys, without taking the test's CPU.
        let args = ["--enable-debug-command", "yes"].map(str::to_owned).into();
        let redis = Redis::start(RedisPlan { args, ..durable_redis_plan() }).await;
        let cluster = start_healthy(&redis).await;
        let mut other = Resp::open(&format!("127.0.0.1:{}", redis.port())).await;
        other.ask("CLIENT SETNAME reports").await;
        let blocking = async {
            loop {
                assert_eq!(other.ask("DEBUG SLEEP 1.2").await, "+OK");
                sleep(Duration::from_millis(700)).await;
            }
        };
        let (endpoints, summary) =
            (cluster.endpoints(), "is slow: DEBUG from reports at 127.0.0.1:");
        let (evidence, fix) = tokio::select! {
            found = Diagnosis::wait_for_evidence(&endpoints, summary, PATIENCE) => found,
            () = blocking => unreachable!(),
        };
        assert!(evidence.contains("That command takes 1"), "{evidence}");
        assert!(fix.contains("stop the program that sends DEBUG"), "{fix}");
    }

    #[tokio::test]
    async fn a_node_that_keeps_pausing_is_named() {
        let cluster = machines::start(3, "").await;
        for _ in 0..4 {
            cluster.nodes[1].signal(Signal::STOP);
            sleep(Duration::from_millis(700)).await;
            cluster.nodes[1].signal(Signal::CONT);
            sleep(Duration::from_millis(700)).await;
        }
        let summary = "m2: it keeps stalling, because its process is paused";
        let (evidence, fix) =
            Diagnosis::wait_for_evidence(&cluster.endpoints(), summary, PATIENCE).await;
        assert!(evidence.contains("It stood still") && fix.contains("vmstat"), "{evidence}; {fix}");
    }

    #[tokio::test]
    async fn a_lossy_link_is_named() {
        let Some(namespace) = Namespace::enter() else { return };
        let cluster = machines::start(3, "").await;
        let lossy = &cluster.nodes[2].listen;
        namespace.filter(lossy, "-m statistic --mode random --probability 0.25 -j DROP");
        let others = format!("{},{}", cluster.nodes[0].listen, cluster.nodes[1].listen);
        let summary = "packets are lost between m3 and each of m1 and m2";
        let (evidence, _) = Diagnosis::wait_for_evidence(&others, summary, PATIENCE).await;
        assert!(evidence.contains("% of its TCP segments"), "{evidence}");
    }

    #[tokio::test]
    async fn a_node_without_cpu_time_is_named() {
        let cluster = machines::start(3, "").await;
        let pid = cluster.nodes[2].pid().unwrap().to_string();
        let run = |program: &str, arguments: &[&str]| {
            let output = std::process::Command::new(program).args(arguments).output().unwrap();
            assert!(output.status.success(), "{program}: {output:?}");
        };
        // The node gets the CPU of a busy program only when that program is idle, which it never is.
        let mut hog = tokio::process::Command::new("sh");
        let hog = hog.args(["-c", "while :; do :; done"]).kill_on_drop(true).spawn().unwrap();
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let allowed =
            status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
        let cpu = allowed.trim().split([',', '-']).next().unwrap();
        for pid in [&pid, &hog.id().unwrap().to_string()] {
            run("taskset", &["--all-tasks", "--cpu-list", "--pid", cpu, pid]);
        }
        run("chrt", &["--all-tasks", "--idle", "--pid", "0", &pid]);
        sleep(Duration::from_secs(12)).await;
        drop(hog);
        Diagnosis::wait_for_evidence(&cluster.endpoints(), "m3: it lacks CPU time", PATIENCE).await;
    }
}
