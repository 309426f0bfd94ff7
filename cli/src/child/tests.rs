//! Starts real commands, with a guardian and in a plain process group.

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

use crate::output::style::{Format, Style};

use super::*;

fn begin(words: &[&str], variables: &[(&'static str, String)]) -> Result<Child> {
    let command: Vec<_> = words.iter().map(OsString::from).collect();
    let out = Output::new(Format::Table, Style::default());
    start(&command, &SpawnOptions { variables, group: true, deadline: None, out: &out })
}

#[tokio::test]
async fn a_child_ends_with_its_own_code_or_its_signal() {
    let mut child = begin(&["sh", "-c", "exit 7"], &[]).unwrap();
    assert_eq!(exit_of(child.wait().await.unwrap()).number(), 7);
    let mut child = begin(&["sleep", "600"], &[]).unwrap();
    child.signal(Signal::TERM);
    assert_eq!(exit_of(child.wait().await.unwrap()).number(), 143);
}

#[tokio::test]
async fn a_stopped_child_ends_by_a_signal_too() {
    let mut child = begin(&["sh", "-c", "kill -STOP $$; exit 7"], &[]).unwrap();
    while child.stopped.is_none() {
        drop(tokio::time::timeout(Duration::from_millis(10), child.wait()).await);
    }
    child.signal(Signal::TERM);
    assert_eq!(exit_of(child.wait().await.unwrap()).number(), 143);
}

#[tokio::test]
async fn a_signal_reaches_what_the_child_started() {
    // The shell waits for its own child; KILL of the group must end both.
    let mut child = begin(&["sh", "-c", "sleep 600; true"], &[]).unwrap();
    child.kill();
    assert_eq!(exit_of(child.wait().await.unwrap()).number(), 137);
}

#[tokio::test]
async fn what_the_child_left_behind_is_killed_with_its_group() {
    let script = "trap '' TERM; sleep 600 & exit 0";
    let mut child = begin(&["sh", "-c", script], &[]).unwrap();
    child.wait().await.unwrap();
    // A group is there as long as anyone is in it.
    assert!(child.test().is_ok());
    child.kill();
    while child.test().is_ok() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn the_guardian_enforces_only_the_latest_deadline() {
    let mut child = begin(&["sleep", "600"], &[]).unwrap();
    child.set_deadline(system::boot_time() + Duration::from_secs(2));
    child.set_deadline(system::boot_time() + Duration::from_secs(600));
    assert!(tokio::time::timeout(Duration::from_millis(2_500), child.wait()).await.is_err());
    child.set_deadline(Duration::ZERO);
    assert_eq!(exit_of(child.wait().await.unwrap()).number(), 137);
    assert!(child.has_expired());
}

#[tokio::test]
async fn a_command_that_cannot_run_ends_as_with_env() {
    let exit = |words: &[&str]| begin(words, &[]).unwrap_err().exit.number();
    assert_eq!(exit(&["/nonexistent/program"]), 127);
    assert_eq!(exit(&["/etc/passwd"]), 126);
    assert_eq!(exit(&["/"]), 126);
}

#[test]
fn a_script_whose_interpreter_is_missing_is_told_from_a_missing_script() {
    let folder = tempfile::tempdir().unwrap();
    let hint = |name: &str, text: &str| {
        let file = folder.path().join(name);
        std::fs::write(&file, text).unwrap();
        let missing = std::io::Error::from_raw_os_error(Errno::NOENT.raw_os_error());
        let failure = cannot_start(file.as_os_str(), &missing);
        assert_eq!(failure.exit.number(), 127);
        failure.fault.hint.unwrap_or_default()
    };
    assert!(hint("windows.sh", "#!/bin/sh\r\necho\r\n").contains("Windows line endings"));
    assert!(hint("gone.sh", "#!/no/such -e\n").contains("interpreter /no/such was not found"));
    assert_eq!(hint("text", "echo\r\n"), "");
}

#[tokio::test]
async fn a_command_whose_lease_is_over_does_not_start() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("ran");
    let command = vec![OsString::from("touch"), file.clone().into_os_string()];
    let out = Output::new(Format::Table, Style::default());
    let options =
        SpawnOptions { variables: &[], group: true, deadline: Some(POLL_INTERVAL), out: &out };
    assert_eq!(start(&command, &options).unwrap_err().exit.number(), 73);
    assert!(!file.exists());
}

#[tokio::test]
async fn variables_are_added_last() {
    let check = "test \"$DSYNC_LOCK_TOKEN\" = 4711";
    let mut child =
        begin(&["sh", "-c", check], &[("DSYNC_LOCK_TOKEN", "4711".to_owned())]).unwrap();
    assert_eq!(exit_of(child.wait().await.unwrap()).number(), 0);
}

/// Starts a script in a plain process group, as on systems without a guardian. Returns once it has
/// printed a line, together with the rest of its output.
async fn begin_in_plain_group(script: &str) -> (Child, BufReader<ChildStdout>) {
    let command = ["sh", "-c", script].map(OsString::from);
    let out = Output::new(Format::Table, Style::default());
    let options = SpawnOptions { variables: &[], group: true, deadline: None, out: &out };
    let mut starting = prepare(&command, &options).unwrap();
    starting.stdout(Stdio::piped());
    let mut child = spawn(starting, &command, &options, None, false).unwrap();
    let mut stdout = BufReader::new(child.process.stdout.take().unwrap());
    stdout.read_line(&mut String::new()).await.unwrap();
    (child, stdout)
}

/// The output ends only when every process that has inherited the pipe is gone.
async fn read_to_end(mut stdout: BufReader<ChildStdout>) -> String {
    let mut rest = String::new();
    let read = tokio::time::timeout(Duration::from_secs(30), stdout.read_to_string(&mut rest));
    read.await.expect("a process is still running").unwrap();
    rest
}

#[tokio::test]
async fn in_a_plain_group_a_worker_behind_a_script_gets_term_and_its_grace() {
    let worker =
        "trap 'sleep 0.3; echo cleaned up; exit' TERM; echo ready; while :; do sleep 0.05; done";
    let (mut child, stdout) = begin_in_plain_group(&format!("({worker}) & wait")).await;
    child.stop(Duration::from_secs(20));
    assert_eq!(exit_of(child.wait().await.unwrap()).number(), 143);
    assert!(!child.has_group_members());
    assert_eq!(read_to_end(stdout).await, "cleaned up\n");
}

#[tokio::test]
async fn a_plain_group_is_killed_when_the_lease_is_lost() {
    let script = "(trap '' TERM; echo ready; sleep 600) & wait";
    let (mut child, stdout) = begin_in_plain_group(script).await;
    child.lose_lease();
    child.stop(Duration::from_secs(600));
    child.wait().await.unwrap();
    assert_eq!(read_to_end(stdout).await, "");
}

#[tokio::test]
async fn a_plain_group_is_killed_when_its_supervision_ends() {
    let (child, stdout) = begin_in_plain_group("sleep 600 & echo ready; wait").await;
    drop(child);
    assert_eq!(read_to_end(stdout).await, "");
}

#[tokio::test]
async fn a_stop_in_a_plain_group_is_noticed() {
    let (mut child, _stdout) = begin_in_plain_group("echo ready; kill -STOP $$; exit 7").await;
    while child.stopped != Some(Signal::STOP) {
        drop(tokio::time::timeout(2 * POLL_INTERVAL, child.wait()).await);
    }
    child.signal(Signal::TERM);
    assert_eq!(exit_of(child.wait().await.unwrap()).number(), 143);
}
