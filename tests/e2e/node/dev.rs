//! `dsd dev`, which runs a whole cluster in one process: its banner, data and shutdown.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use dsync_harness::process::local::wait_until;
use dsync_harness::process::ports::Ports;
use dsync_harness::process::{binaries, dsctl, web};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// A `dsd dev` process that is killed on drop, so that a failed test does not leak it.
struct DevProcess(Option<Child>);

impl DevProcess {
    fn end(mut self, signal: Signal) -> Output {
        let child = self.0.take().unwrap();
        kill_process(Pid::from_child(&child), signal).unwrap();
        child.wait_with_output().unwrap()
    }
}

impl Drop for DevProcess {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            // Errors are ignored because the process may have exited already.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

fn dev_command(ports: &str, temporary: &Path, more: &[&str]) -> Command {
    dev_command_from(Command::new(binaries::dsd()), ports, temporary, more)
}

fn dev_command_from(mut command: Command, ports: &str, temporary: &Path, more: &[&str]) -> Command {
    let ports: Vec<&str> = ports.split(' ').collect();
    let [locks, queues, caches] = ports[..] else { panic!("three sets of ports: {ports:?}") };
    command
        .args(["dev", "--ports", locks, "--queue-ports", queues, "--cache-ports", caches])
        .args(more)
        .env_clear()
        .env("TMPDIR", temporary)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(fs::File::create(temporary.join("log")).unwrap());
    command
}

/// Starts `dsd dev`, and returns the process and the six lines of its banner.
fn start(ports: &str, temporary: &Path, more: &[&str]) -> (DevProcess, Vec<String>) {
    spawn_and_read_banner(dev_command(ports, temporary, more), temporary)
}

fn spawn_and_read_banner(mut command: Command, temporary: &Path) -> (DevProcess, Vec<String>) {
    let mut child = command.spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let running = DevProcess(Some(child));
    let banner: Vec<String> = lines.take(6).map(Result::unwrap).collect();
    assert_eq!(banner.len(), 6, "{}", fs::read_to_string(temporary.join("log")).unwrap());
    (running, banner)
}

fn claim_ports() -> (Ports, String, String) {
    let mut claimed = Ports::claim();
    let mut three =
        || [claimed.take(), claimed.take(), claimed.take()].map(|port| port.to_string());
    let (locks, queues, caches) = (three(), three(), three());
    let first = format!("127.0.0.1:{}", locks[0]);
    (claimed, format!("{} {} {}", locks.join(","), queues.join(","), caches.join(",")), first)
}

/// Returns the names of all files in `temporary` except the log.
fn leftover_files(temporary: &Path) -> Vec<String> {
    let names = fs::read_dir(temporary).unwrap().map(|e| e.unwrap().file_name());
    names.map(|n| n.into_string().unwrap()).filter(|n| n != "log").collect()
}

#[tokio::test]
async fn banner_commands_work_and_ctrl_c_removes_the_temporary_data() {
    let temporary = TempDir::new().unwrap();
    let (_claimed, ports, first) = claim_ports();
    let (running, banner) = start(&ports, temporary.path(), &[]);
    assert!(banner[0].starts_with("3 lock nodes (ports "), "{banner:?}");
    assert!(banner[0].contains(", 3 queue nodes (ports "), "{banner:?}");
    assert!(banner[0].contains(" and 3 cache nodes (ports "), "{banner:?}");
    assert!(banner[0].ends_with("removed at the end."), "{banner:?}");
    let mut said = Vec::new();
    for advice in &banner[2..5] {
        let advice = advice.split("dsctl ").nth(1).unwrap();
        let mut words: Vec<&str> = advice.split(' ').collect();
        words.extend(["--timeout", "30s", "-o", "name"]);
        said.push(dsctl::run("", &words).await.expect(0).stdout.trim().to_owned());
    }
    assert_eq!((said[0].as_str(), said[2].as_str()), ("my-lock", "my-key"));
    let get = ["cache", "get", "my-key", "-o", "plain"];
    assert!(dsctl::run(&first, &get).await.expect(0).stdout.contains("hello"));
    let pop = ["queue", "pop", "my-queue", "--ack", "-o", "plain"];
    let popped = dsctl::run(&first, &pop).await;
    assert!(popped.expect(0).stdout.contains(&said[1]), "{} in {}", said[1], popped.stdout);
    let peers = dsctl::run(&first, &["raft", "peers", "-o", "name"]).await;
    assert_eq!(peers.expect(0).stdout.lines().count(), 9, "of all Rafts");
    assert_eq!(leftover_files(temporary.path()).len(), 1);

    let output = running.end(Signal::INT);
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(leftover_files(temporary.path()), Vec::<String>::new());
}

#[tokio::test]
async fn a_low_open_file_limit_warns_once_and_every_node_serves() {
    let temporary = TempDir::new().unwrap();
    let (_claimed, ports, _) = claim_ports();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"ulimit -n 1024; exec "$0" "$@""#]).arg(binaries::dsd());
    let (_running, _) = spawn_and_read_banner(
        dev_command_from(shell, &ports, temporary.path(), &[]),
        temporary.path(),
    );
    for port in ports.split([' ', ',']) {
        let node = format!("127.0.0.1:{port}");
        for request in ["POST /v1/lock/acquire/", "POST /v1/queue/push/", "PUT /v1/cache/key/"] {
            let body: &[u8] = if request.contains("lock") { b"" } else { b"x" };
            let answer = web::ask(&node, &format!("{request}{port}"), body).await;
            assert!(answer.status < 300, "{request} at {node}: {}", answer.text());
        }
    }
    let log = fs::read_to_string(temporary.path().join("log")).unwrap();
    assert_eq!(log.matches("ulimit").count(), 1, "{log}");
}

#[tokio::test]
async fn locks_survive_a_restart_with_a_data_directory() {
    let temporary = TempDir::new().unwrap();
    let (_claimed, ports, first) = claim_ports();
    let data = temporary.path().join("kept");
    let more = ["--data-dir", data.to_str().unwrap()];
    let (running, banner) = start(&ports, temporary.path(), &more);
    assert!(banner[0].ends_with("kept."), "{banner:?}");
    let acquire = ["lock", "acquire", "kept", "--ttl", "10m", "--timeout", "30s", "-o", "plain"];
    let held = dsctl::run(&first, &acquire).await;
    held.expect(0);
    assert_eq!(running.end(Signal::TERM).status.code(), Some(0));

    let (running, _) = start(&ports, temporary.path(), &more);
    let list = dsctl::run(&first, &["lock", "list", "--timeout", "30s", "-o", "name"]).await;
    assert_eq!(list.expect(0).stdout.trim(), "kept");
    assert_eq!(running.end(Signal::INT).status.code(), Some(0));
}

#[test]
fn a_port_in_use_exits_69_and_suggests_the_ports_option() {
    let temporary = TempDir::new().unwrap();
    let (_claimed, ports, first) = claim_ports();
    let _taken = std::net::TcpListener::bind(&first).unwrap();
    let status = dev_command(&ports, temporary.path(), &[]).status().unwrap();
    assert_eq!(status.code(), Some(69));
    let log = fs::read_to_string(temporary.path().join("log")).unwrap();
    assert!(log.contains(&first) && log.contains("dsd dev --ports"), "{log}");
    assert_eq!(leftover_files(temporary.path()), Vec::<String>::new());
}

#[tokio::test]
async fn dev_cluster_logs_no_info_lists_each_node_once_and_stops_removed_nodes() {
    let temporary = TempDir::new().unwrap();
    let (_claimed, ports, first) = claim_ports();
    let (_running, _) = start(&ports, temporary.path(), &[]);
    let log = || fs::read_to_string(temporary.path().join("log")).unwrap();
    let ask = async |line: &str| {
        let words: Vec<_> = line.split(' ').chain(["--timeout", "60s"]).collect();
        dsctl::run(&first, &words).await.expect(0).stdout.clone()
    };
    assert!(!log().contains(" INFO "), "{}", log());
    assert!(ask("events").await.contains("node-started"));
    assert_eq!(ask("cluster topology -o name").await.lines().count(), 9);
    ask("cluster remove node-lock-3").await;
    let third = format!("127.0.0.1:{}", ports.split([' ', ',']).nth(2).unwrap());
    let is_gone = async || std::net::TcpStream::connect(&third).is_err().then_some(());
    wait_until("the node to stop", is_gone).await;
    assert!(log().contains("node-lock-3 was removed"), "{}", log());
    ask("lock acquire a").await;
}
