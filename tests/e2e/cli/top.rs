//! `dsctl top`: a single sample for scripts, and the live view, which must restore the terminal
//! when it exits.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::node::send;
use dsync_harness::process::shape::{self, Is};
use dsync_harness::process::{Cluster, Plan, binaries, dsctl};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

#[tokio::test]
async fn top_once_reports_every_section_and_lists_a_hung_node() {
    let locks = Cluster::start(3).await;
    let lines = format!("CLUSTER_ADDRESSES={}", locks.endpoints());
    let queue = Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() };
    let jobs = Cluster::start_plan(queue).await;
    locks.dsctl(&["lock", "acquire", "held", "--ttl", "10m"]).await.expect(0);
    jobs.dsctl(&["queue", "push", "mails", "x"]).await.expect(0);
    for node in &locks.nodes {
        let list = ["queue", "list", "-o", "name"];
        let knows = async || (dsctl::run(&node.listen, &list).await.code == 0).then_some(());
        locks.wait_until("every lock node to know the queue node", knows).await;
    }
    let leader = locks.wait_for_leader().await.at;
    let hangs = &locks.nodes[(leader + 1) % 3];
    hangs.signal(Signal::STOP);
    let endpoints = format!("{},{}", locks.endpoints(), jobs.endpoints());
    let run = dsctl::run(&endpoints, &["top", "--once", "-o", "json", "--timeout", "20s"]).await;
    hangs.signal(Signal::CONT);
    let top = run.ok();
    let fields = [
        ("/at_ms", Is::Number),
        ("/leaders/0/term", Is::Id),
        ("/cluster/items/0/connections", Is::Number),
        ("/locks/items/0/token", Is::Id),
        ("/locks/items/0/expires_in_ms", Is::Number),
        ("/queues/items/0/ready", Is::Number),
        ("/cache/error", Is::Text),
    ];
    shape::assert_document(&top, "Top", &fields);
    assert_eq!((&top["nodes"], &top["nodes_up"]), (&4.into(), &3.into()), "{top:#}");
    assert_eq!(top["leaders"][0]["leader"], locks.nodes[leader].name.as_str());
    assert_eq!(top["locks"]["items"][0]["name"], "held");
    assert_eq!(top["queues"]["items"][0]["owner"], "node-queue-1");
    let rows = top["cluster"]["items"].as_array().unwrap();
    let silent = rows.iter().find(|row| row["node"] == hangs.name.as_str()).unwrap();
    assert_eq!(silent["reachable"], false);
    assert!(!silent["problems"][0].as_str().unwrap().is_empty(), "{silent:#}");
}

#[tokio::test]
async fn top_without_a_terminal_suggests_the_once_flag() {
    let run = dsctl::run("127.0.0.1:1", &["top"]).await;
    assert!(run.expect(64).stderr.contains("--once"), "{run}");
    dsctl::run("127.0.0.1:1", &["top", "--once"]).await.expect(69);
}

/// `dsctl top` in a shell on a pseudo terminal of util-linux `script`.
struct TopInTerminal {
    script: Child,
    keys: ChildStdin,
    seen: Arc<Mutex<String>>,
}

impl TopInTerminal {
    /// Starts `dsctl top`. The shell records the exit code, and the terminal modes before and
    /// after.
    fn start(cluster: &Cluster, folder: &Path) -> Self {
        let program = binaries::dsctl();
        let inner = format!(
            "stty rows 24 cols 80; stty -g > before; \
             sh -c 'echo $$ > pid; exec {} top --interval 200ms'; \
             echo $? > code; stty -g > after",
            program.display()
        );
        let mut command = Command::new("script");
        command
            .args(["-qfc", &inner, "/dev/null"])
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("TERM", "xterm-256color")
            .env("SHELL", "/bin/sh")
            .env("HOME", "/nonexistent")
            .env("DSCTL_ENDPOINTS", cluster.endpoints())
            .current_dir(folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut script = command.spawn().unwrap();
        let keys = script.stdin.take().unwrap();
        let mut out = script.stdout.take().unwrap();
        let seen = Arc::new(Mutex::new(String::new()));
        let all = Arc::clone(&seen);
        std::thread::spawn(move || {
            let mut piece = [0; 4_096];
            while let Ok(length @ 1..) = out.read(&mut piece) {
                let piece = piece.get(..length).unwrap();
                all.lock().unwrap().push_str(&String::from_utf8_lossy(piece));
            }
        });
        Self { script, keys, seen }
    }

    fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
        self.keys.flush().unwrap();
    }

    /// Waits until `text` appears in the output after the previous match.
    async fn wait_for_text(&self, text: &str) {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let mut seen = self.seen.lock().unwrap().clone();
            if let Some(at) = seen.find(text) {
                *self.seen.lock().unwrap() = seen.split_off(at + text.len());
                return;
            }
            assert!(Instant::now() < deadline, "{text:?} is not in {seen:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits for the shell to exit, checks that the terminal modes were restored, and returns the
    /// exit code of `dsctl`.
    async fn wait_for_exit(mut self, folder: &Path) -> String {
        // This escape sequence leaves the alternate screen.
        self.wait_for_text("\u{1b}[?1049l").await;
        let deadline = Instant::now() + Duration::from_secs(20);
        while self.script.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "the shell still runs");
            sleep(Duration::from_millis(20)).await;
        }
        let read = |name| fs::read_to_string(folder.join(name)).unwrap().trim().to_owned();
        assert_eq!(read("before"), read("after"), "modes of the terminal");
        read("code")
    }
}

impl Drop for TopInTerminal {
    fn drop(&mut self) {
        drop(self.script.kill());
        drop(self.script.wait());
    }
}

#[tokio::test]
async fn top_restores_the_terminal_when_a_key_or_signal_ends_it() {
    let cluster = Cluster::start(1).await;
    cluster.dsctl(&["lock", "acquire", "held", "--ttl", "10m"]).await.expect(0);
    for (end, code) in [("q", "0"), ("\u{3}", "0"), ("TERM", "143")] {
        let folder = tempfile::tempdir().unwrap();
        let mut top = TopInTerminal::start(&cluster, folder.path());
        top.wait_for_text("node-lock-1").await;
        // `top` must keep running after Ctrl-Z, because no shell here could resume it.
        top.press("\u{1a}2");
        top.wait_for_text("held").await;
        if end == "TERM" {
            let pid = fs::read_to_string(folder.path().join("pid")).unwrap();
            send(pid.trim().parse().unwrap(), Signal::TERM);
        } else {
            top.press(end);
        }
        assert_eq!(top.wait_for_exit(folder.path()).await, code, "after {end:?}");
    }
}
