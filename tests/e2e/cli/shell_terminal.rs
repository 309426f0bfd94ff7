//! Terminal access, Ctrl-C and Ctrl-Z for commands under `dsctl lock run` and `dsctl queue work`.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};

use dsync_core::node::Role;
use dsync_harness::process::node::shell_code;
use dsync_harness::process::process_tree;
use dsync_harness::process::{Cluster, Plan, binaries};
use rustix::process::Signal;

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";

/// A shell on a pseudo terminal, which util-linux `script` provides.
struct Terminal<'a> {
    cluster: &'a Cluster,
    script: Child,
    keys: ChildStdin,
    screen: PathBuf,
}

impl Drop for Terminal<'_> {
    fn drop(&mut self) {
        process_tree::signal(&process_tree::with_descendants(self.script.id()), Signal::KILL);
        drop(self.script.wait());
    }
}

impl<'a> Terminal<'a> {
    fn start(cluster: &'a Cluster, commands: &str) -> Self {
        let screen = cluster.folder().join("screen");
        let mut script = Command::new("script");
        script.args(["-qefc", commands, "/dev/null"]).current_dir(cluster.folder()).env_clear();
        script.env("PATH", binaries::search_path()).env("SHELL", "/bin/bash").env("TERM", "dumb");
        script.env("DSCTL_ENDPOINTS", cluster.endpoints()).stdin(Stdio::piped());
        script.stdout(File::create(&screen).unwrap()).stderr(Stdio::null());
        let mut script = script.spawn().unwrap();
        let keys = script.stdin.take().unwrap();
        Self { cluster, script, keys, screen }
    }

    fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
        self.keys.flush().unwrap();
    }

    async fn wait_for_text(&self, text: &str) {
        let shows = async || fs::read_to_string(&self.screen).ok()?.contains(text).then_some(());
        self.cluster.wait_until(text, shows).await;
    }

    async fn exit_code(&mut self) -> i32 {
        let pid = self.script.id();
        let ended = async || {
            let state = process_tree::all().into_iter().find(|one| one.pid == pid)?.state;
            (state == 'Z').then_some(())
        };
        self.cluster.wait_until("the end", ended).await;
        shell_code(self.script.wait().unwrap())
    }
}

async fn assert_lock_is_free(cluster: &Cluster, lock: &str) {
    cluster.dsctl(&["lock", "acquire", lock, "--no-wait"]).await.expect(0);
    cluster.dsctl(&["lock", "release", lock, "--owner", "tester@bench"]).await.expect(0);
}

#[tokio::test]
async fn a_command_can_read_input_from_the_terminal() {
    let cluster = Cluster::start(1).await;
    let ask = "dsctl lock run x -- sh -c 'echo sure?; read answer; echo it was $answer; exit 7'";
    let mut terminal =
        Terminal::start(&cluster, &format!("{ask}; echo code $?; read more; exit $more"));
    terminal.wait_for_text("sure?").await;
    terminal.press("yes\n");
    terminal.wait_for_text("it was yes").await;
    // The shell gets the terminal back after the command exits.
    terminal.wait_for_text("code 7").await;
    terminal.press("9\n");
    assert_eq!(terminal.exit_code().await, 9);
    assert_lock_is_free(&cluster, "x").await;
}

/// A background `dsctl` reports that its command cannot have the terminal until `fg` is run.
#[tokio::test]
async fn a_background_command_reads_the_terminal_once_moved_to_the_foreground() {
    let cluster = Cluster::start(1).await;
    let text = "bash -mc 'dsctl lock run x -- sh -c \"read a; echo got \\$a\" 2> said & \
                until grep -q foreground said; do sleep 0.1; done; echo now; fg'";
    let mut terminal = Terminal::start(&cluster, text);
    terminal.wait_for_text("now").await;
    terminal.press("yes\n");
    terminal.wait_for_text("got yes").await;
    assert_eq!(terminal.exit_code().await, 0);
    assert_lock_is_free(&cluster, "x").await;
}

#[tokio::test]
async fn a_command_that_reads_the_terminal_resumes_after_ctrl_z_and_exits_on_ctrl_c() {
    let cluster = Cluster::start(1).await;
    let ask = "exec dsctl lock run x -- sh -c 'read one; echo got $one; read two'";
    let mut terminal = Terminal::start(&cluster, ask);
    terminal.press("1\n");
    terminal.wait_for_text("got 1").await;
    terminal.press(CTRL_Z);
    terminal.press(CTRL_C);
    assert_eq!(terminal.exit_code().await, 130);
    assert_lock_is_free(&cluster, "x").await;
}

/// A shell stops its loop only if the program died of the signal.
#[tokio::test]
async fn ctrl_c_ends_the_loop_of_a_script() {
    let cluster = Cluster::start(1).await;
    // The lock name must be unique, because the search below also sees processes of other tests.
    let rounds =
        "for host in 1 2 3; do echo host $host; dsctl lock run looped -- sleep 300; done; echo on";
    for (lock_held, shown) in [(false, "host 1"), (true, "host 1")] {
        if lock_held {
            cluster.dsctl(&["lock", "acquire", "looped", "--ttl", "1h"]).await.expect(0);
        }
        let mut terminal = Terminal::start(&cluster, &format!("bash -c '{rounds}'"));
        terminal.wait_for_text(shown).await;
        let running = async || {
            let shown = cluster.dsctl(&["lock", "list", "-o", "json"]).await.ok();
            let waits = shown["items"][0]["waiters"] == 1;
            let runs = !process_tree::with_environment_entry("DSYNC_LOCK_NAME=looped").is_empty();
            (if lock_held { waits } else { runs }).then_some(())
        };
        cluster.wait_until("it to run or to wait", running).await;
        terminal.press(CTRL_C);
        assert_eq!(terminal.exit_code().await, 130);
        let screen = fs::read_to_string(&terminal.screen).unwrap();
        assert!(!screen.contains("host 2") && !screen.contains("on\r"), "{screen}");
    }
}

#[tokio::test]
async fn a_queue_work_command_can_read_input_from_the_terminal() {
    let cluster = Cluster::start_plan(Plan { role: Some(Role::Queue), ..Plan::default() }).await;
    cluster.dsctl(&["queue", "push", "q", "hello"]).await.expect(0);
    let ask = "exec dsctl queue work q --max-jobs 1 -- \
               sh -c 'read answer < /dev/tty; echo it was $answer'";
    let mut terminal = Terminal::start(&cluster, ask);
    terminal.press("yes\n");
    terminal.wait_for_text("it was yes").await;
    assert_eq!(terminal.exit_code().await, 0);
}

#[tokio::test]
async fn a_nested_command_reads_the_terminal_also_in_a_pipeline() {
    let cluster = Cluster::start(1).await;
    let ask = "dsctl lock run y -- dsctl lock run z -- sh -c \"read a; echo got \\$a\"";
    for command in [
        format!("dsctl lock run x -- {ask}"),
        format!("dsctl lock run x -- {ask} | cat"),
        format!("dsctl lock run x -- sh -c '{ask} | cat'"),
    ] {
        let mut terminal = Terminal::start(&cluster, &format!("{command}; read more; exit $more"));
        terminal.press("yes\n9\n");
        terminal.wait_for_text("got yes").await;
        assert_eq!(terminal.exit_code().await, 9, "{command}");
    }
}

/// A background program that ignores SIGTTIN gets a read error instead of being stopped, so `dsctl`
/// could not tell that it needs the terminal.
#[tokio::test]
async fn a_command_is_in_the_foreground_from_its_start() {
    let cluster = Cluster::start(1).await;
    let mut terminal = Terminal::start(
        &cluster,
        "exec dsctl lock run x -- sh -c 'trap \"\" TTIN; read a; exit ${a:-1}'",
    );
    terminal.press("7\n");
    assert_eq!(terminal.exit_code().await, 7);
}

#[tokio::test]
async fn a_command_reads_the_terminal_behind_a_wrapper_or_with_ttin_ignored() {
    let cluster = Cluster::start(1).await;
    for script in [
        "dsctl lock run x -- timeout --foreground 60 sh -c 'read a; exit $a'; exit $?",
        "trap '' TTIN; exit $(dsctl lock run x -- head -n 1)",
    ] {
        let mut terminal = Terminal::start(&cluster, script);
        terminal.press("7\n");
        assert_eq!(terminal.exit_code().await, 7, "{script}");
    }
}

#[tokio::test]
async fn a_script_keeps_the_terminal_while_lock_run_is_in_the_background() {
    let cluster = Cluster::start(1).await;
    let script = "dsctl lock run x -- sh -c 'touch began; sleep 60' </dev/tty &
        until [ -e began ]; do sleep 0.05; done; read a; kill $!; wait; exit $a";
    let mut terminal = Terminal::start(&cluster, script);
    terminal.press("7\n");
    assert_eq!(terminal.exit_code().await, 7);
}

#[tokio::test]
async fn ctrl_z_is_undone_even_if_it_stops_only_a_descendant() {
    let cluster = Cluster::start(1).await;
    let job = "trap : TSTP; sh -c \"echo ready; read a\"; exit 7";
    let mut terminal =
        Terminal::start(&cluster, &format!("exec dsctl lock run x -- sh -c '{job}'"));
    terminal.wait_for_text("ready").await;
    terminal.press(CTRL_Z);
    terminal.press("yes\n");
    assert_eq!(terminal.exit_code().await, 7);
}

#[tokio::test]
async fn a_pager_keeps_the_terminal() {
    let cluster = Cluster::start(1).await;
    let command = "sh -c 'echo text; until [ -e done ]; do sleep 0.05; done'";
    let pager = "{ read text; read key < /dev/tty; touch done; exit $key; }";
    let mut terminal =
        Terminal::start(&cluster, &format!("dsctl lock run x -- {command} | {pager}"));
    terminal.press("7\n");
    assert_eq!(terminal.exit_code().await, 7);
}

#[tokio::test]
async fn ctrl_c_reaches_the_caller_and_a_command_that_handles_it_once_each() {
    let cluster = Cluster::start(1).await;
    let job = "trap 'echo job >> log; asked=1' INT; read a; echo ready
        until [ -n \"$asked\" ]; do sleep 0.05; done; sleep 0.5; exit 3";
    fs::write(cluster.folder().join("job"), job).unwrap();
    for wrapper in ["", "dsctl lock run y --"] {
        let script = format!(
            "rm -f log; trap 'echo caller >> log' INT; dsctl lock run x -- {wrapper} sh job; exit $?"
        );
        let mut terminal = Terminal::start(&cluster, &script);
        terminal.press("yes\n");
        terminal.wait_for_text("ready").await;
        terminal.press(CTRL_C);
        assert_eq!(terminal.exit_code().await, 3);
        assert_eq!(fs::read_to_string(cluster.folder().join("log")).unwrap(), "job\ncaller\n");
    }
}
