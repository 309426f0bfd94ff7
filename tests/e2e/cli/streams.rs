//! Output of `dsctl` that programs read: shared or closed streams, and JSON documents.

use std::fs::{self, File};

use dsync_harness::process::{Cluster, Dev, dsctl, shape};

/// If stdout is redirected to a file, the file's earlier content must be kept.
#[tokio::test]
async fn a_backup_to_stdout_appends_to_a_redirected_file() {
    let cluster = Cluster::start(1).await;
    cluster.dsctl(&["lock", "acquire", "kept", "--ttl", "1h"]).await.expect(0);
    let out = cluster.folder().join("out");
    let back = cluster.folder().join("back.snap");
    fs::write(&out, "before").unwrap();
    let mut command =
        dsctl::command(&cluster.endpoints(), &["raft", "snapshot", "save", "/dev/stdout"]);
    command.stdout(File::options().append(true).open(&out).unwrap());
    dsctl::run_command(command).await.expect(0);
    let whole = fs::read(&out).unwrap();
    fs::write(&back, whole.strip_prefix(b"before").unwrap()).unwrap();
    let restore = ["raft", "snapshot", "restore", back.to_str().unwrap(), "--yes"];
    cluster.dsctl(&restore).await.expect(0);
    for stream in ["/dev/stderr", "/dev/shm/../fd/1"] {
        let refused = cluster.dsctl(&["raft", "snapshot", "save", stream]).await;
        assert!(refused.expect(64).stderr.contains("a device or a stream"), "{refused}");
    }
    let in_memory = tempfile::TempDir::new_in("/dev/shm").unwrap();
    let file = in_memory.path().join("locks.snap");
    cluster.dsctl(&["raft", "snapshot", "save", file.to_str().unwrap()]).await.expect(0);
}

/// If the output cannot be delivered, the caller does not know that it holds the lock or job.
#[tokio::test]
async fn a_lock_or_job_is_given_back_if_stdout_is_closed() {
    let dev = Dev::start();
    let unread = async |arguments: &[&str]| {
        let mut command = dsctl::command(&dev.lock, arguments);
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        command.stdout(writer);
        dsctl::run_command(command).await
    };
    let refused = unread(&["lock", "acquire", "a", "--ttl", "10m", "-o", "token"]).await;
    assert!(refused.code != 0 && refused.stderr.contains("the lock was released"), "{refused}");
    dsctl::run(&dev.lock, &["lock", "acquire", "a", "-n"]).await.expect(0);
    dsctl::run(&dev.lock, &["queue", "push", "q", "x"]).await.expect(0);
    let refused = unread(&["queue", "pop", "q", "--lease", "10m", "--wait", "10s"]).await;
    assert!(refused.code != 0 && refused.stderr.contains("returned to the queue"), "{refused}");
    dsctl::run(&dev.lock, &["queue", "pop", "q"]).await.expect(0);
    // An acknowledged job cannot be returned to the queue, so it is printed on stderr.
    dsctl::run(&dev.lock, &["queue", "push", "q", "the only copy"]).await.expect(0);
    let gone = unread(&["queue", "pop", "q", "--ack", "--wait", "10s"]).await;
    assert!(gone.code != 0 && gone.stderr.contains("the only copy"), "{gone}");
}

#[tokio::test]
async fn context_commands_and_usage_errors_print_json_on_request() {
    let home = tempfile::tempdir().unwrap();
    let run = async |arguments: &[&str]| {
        let mut command = dsctl::command("", arguments);
        command.env("XDG_CONFIG_HOME", home.path());
        dsctl::run_command(command).await
    };
    run(&["context", "add", "here", "-e", "127.0.0.1:1", "-o", "json"]).await.ok();
    assert_eq!(run(&["context", "use", "-", "-o", "json"]).await.ok()["kind"], "Context");
    let removed = run(&["context", "remove", "here", "-qo", "json"]).await.ok();
    assert_eq!((&removed["kind"], &removed["name"]), (&"ContextRemoved".into(), &"here".into()));
    for wrong in [&["-qo", "json", "lock", "nonsense"][..], &["-qojson", "lock", "nonsense"]] {
        let said = run(wrong).await;
        shape::assert_error_document(&said.expect(64).json(), 64);
    }
}

/// The pings so far must already be printed when the node goes down.
#[tokio::test]
async fn each_ping_is_printed_as_soon_as_it_completes() {
    let mut cluster = Cluster::start(1).await;
    let listen = cluster.nodes[0].listen.clone();
    let ping = ["node", "ping", &listen, "--count", "1000", "-o", "plain"];
    let out = cluster.folder().join("pings");
    let mut command = dsctl::command("", &ping);
    command.stdout(File::create(&out).unwrap());
    let (run, ()) = tokio::join!(dsctl::run_command(command), async {
        let has_line = async || fs::read_to_string(&out).unwrap().contains('\n').then_some(());
        cluster.wait_until("the first ping to be printed", has_line).await;
        cluster.node(0).kill();
    });
    run.expect(69);
    let printed = fs::read_to_string(&out).unwrap();
    assert!(printed.starts_with(&format!("node-lock-1\t{listen}\t")), "{printed}");
}
