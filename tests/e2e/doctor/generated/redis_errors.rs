//! Provokes each kind of Redis error on a real server, and checks the doctor's diagnosis.

use dsync_core::node::Role;
use dsync_harness::process::Redis;
use dsync_harness::process::ports::Ports;

use super::{
    assert_no_failures, check_root_cause, prepare_nodes, redis, sample_cases, start_until_healthy,
};

/// For each case: the server's arguments, the commands that break it, and text that the diagnosis
/// or its fix must contain.
const CASES: [(&str, &str, &str); 15] = [
    ("", "ACL SETUSER default -@scripting", "NOPERM"),
    ("", "FLUSHALL", "has lost all its data"),
    ("", "CONFIG SET maxmemory 1", "OOM"),
    ("", "REPLICAOF 127.0.0.1 1", "replica"),
    ("", "CONFIG SET min-replicas-to-write 1", "NOREPLICAS"),
    ("", "ACL SETUSER default resetkeys ~other", "NOPERM"),
    ("", "CONFIG SET requirepass new; CLIENT KILL TYPE normal", "REDIS_PASSWORD"),
    ("", "CONFIG SET maxclients 1; CLIENT KILL TYPE normal", "maxclients"),
    ("", "CLIENT PAUSE 60000 WRITE", "CLIENT UNPAUSE"),
    ("", "SHUTDOWN", "start Redis"),
    ("--lua-time-limit 100", "EVAL while(true)do(function()end)()end 0", "SCRIPT KILL"),
    // Saving fails, because a directory has the name of the snapshot file.
    ("--dbfilename in-the-way --save 3600 1", "SET a b; BGSAVE", "disk"),
    (
        "--enable-debug-command yes --loading-process-events-interval-bytes 1024",
        "DEBUG POPULATE 2000 k 100; CONFIG SET key-load-delay 20000; DEBUG RELOAD",
        "loading its data",
    ),
    ("--cluster-enabled yes --cluster-port FREE", "", "REDIS_CLUSTER"),
    ("--rename-command EVALSHA hidden", "", "rename-command"),
];

/// Sends commands without waiting for the last answer, which may never come.
fn provoke_redis_error(redis: &Redis, commands: &str) -> redis::Connection {
    let mut to = redis.connection();
    let snapshot = redis.folder().join("in-the-way");
    drop(std::fs::remove_file(&snapshot));
    std::fs::create_dir(snapshot).expect("its folder is writable");
    for command in commands.split("; ") {
        let mut packed = redis::Cmd::new();
        packed.arg(command.split(' ').collect::<Vec<_>>());
        to.send_packed_command(&packed.get_packed_command()).expect("it is sent");
    }
    to
}

#[tokio::test]
async fn a_client_is_told_why_the_nodes_never_connected() {
    let redis = redis(&["--rename-command", "EVALSHA", "hidden"]).await;
    let mut cluster = prepare_nodes(Role::Queue, Some(&redis));
    cluster.spawn_all().await;
    let is_told = async || {
        let run = cluster.dsctl(&["queue", "push", "mails", "x"]).await;
        run.stderr.contains("lacks a command").then_some(())
    };
    cluster.wait_until("a push to name the cause", is_told).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn redis_errors_are_diagnosed_on_queue_nodes() {
        let mut failures = Vec::new();
        let mut ports = Ports::claim();
        for (args, commands, word) in sample_cases(CASES, 4) {
            let args = args.replace("FREE", &ports.take().to_string());
            let redis = redis(&args.split_whitespace().collect::<Vec<_>>()).await;
            let mut cluster = prepare_nodes(Role::Queue, Some(&redis));
            let _open = if commands.is_empty() {
                cluster.spawn_all().await;
                None
            } else {
                start_until_healthy(&mut cluster).await;
                Some(provoke_redis_error(&redis, commands))
            };
            let place = format!("127.0.0.1:{}", redis.port());
            failures.extend(
                check_root_cause(&cluster, &format!("{args} {commands}"), &[&place, word]).await,
            );
        }
        assert_no_failures(&failures);
    }
}
