//! Starts real commands, with a guardian and in a plain process group.

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

use crate::output::style::{Format, Style};

use super::*;

fn start_command(words: &[&str], variables: &[(&'static str, String)]) -> Result<Child> {
    let command: Vec<_> = words.iter().map(OsString::from).collect();
    let out = Output::new(Format::Table, Style::default());
    start(&command, &SpawnOptions { variables, group: true, deadline: None, out: &out })
}

#[tokio::test]
async fn exit_code_reflects_the_childs_status_or_signal() {
    let mut child = start_command(&["sh", "-c", "exit 7"], &[]).unwrap();
    assert_eq!(exit_code_for_status(child.wait().await.unwrap()).number(), 7);
    let mut child = start_command(&["sleep", "600"], &[]).unwrap();
    child.signal(Signal::TERM);
    assert_eq!(exit_code_for_status(child.wait().await.unwrap()).number(), 143);
}

#[tokio::test]
async fn sigterm_terminates_a_suspended_child() {
    let mut child = start_command(&["sh", "-c", "kill -STOP $$; exit 7"], &[]).unwrap();
    while child.stopped.is_none() {
        drop(tokio::time::timeout(Duration::from_millis(10), child.wait()).await);
    }
    child.signal(Signal::TERM);
    assert_eq!(exit_code_for_status(child.wait().await.unwrap()).number(), 143);
}

#[tokio::test]
async fn kill_terminates_a_shell_that_waits_for_a_subprocess() {
    // The shell waits for its own child; KILL of the group must end both.
    let mut child = start_command(&["sh", "-c", "sleep 600; true"], &[]).unwrap();
    child.kill();
    assert_eq!(exit_code_for_status(child.wait().await.unwrap()).number(), 137);
}

#[tokio::test]
async fn leftover_processes_are_killed_with_the_process_group() {
    let script = "trap '' TERM; sleep 600 & exit 0";
    let mut child = start_command(&["sh", "-c", script], &[]).unwrap();
    child.wait().await.unwrap();
    // A process group exists as long as it has any member.
    assert!(child.check_signalable().is_ok());
    child.kill();
    while child.check_signalable().is_ok() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn the_guardian_enforces_only_the_latest_deadline() {
    let mut child = start_command(&["sleep", "600"], &[]).unwrap();
    child.set_deadline(system::boot_time() + Duration::from_secs(2));
    child.set_deadline(system::boot_time() + Duration::from_secs(600));
    assert!(tokio::time::timeout(Duration::from_millis(2_500), child.wait()).await.is_err());
    child.set_deadline(Duration::ZERO);
    assert_eq!(exit_code_for_status(child.wait().await.unwrap()).number(), 137);
    assert!(child.has_expired());
}

#[tokio::test]
async fn missing_command_exits_127_and_non_executable_command_exits_126() {
    let exit = |words: &[&str]| start_command(words, &[]).unwrap_err().exit.number();
    assert_eq!(exit(&["/nonexistent/program"]), 127);
    assert_eq!(exit(&["/etc/passwd"]), 126);
    assert_eq!(exit(&["/"]), 126);
}

#[test]
fn script_with_a_missing_interpreter_gets_a_specific_hint() {
    let folder = tempfile::tempdir().unwrap();
    let hint = |name: &str, text: &str| {
        let file = folder.path().join(name);
        std::fs::write(&file, text).unwrap();
        let missing = io::Error::from_raw_os_error(Errno::NOENT.raw_os_error());
        let failure = start_failure(file.as_os_str(), &missing);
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
    // Repeated, because the guardian's timer has expired too. If the guardian killed the child
    // before that reports why it does not start, the command would seem to have started.
    for _ in 0..1_000 {
        assert_eq!(start(&command, &options).unwrap_err().exit.number(), 73);
    }
    assert!(!file.exists());
}

#[tokio::test]
async fn environment_variables_are_passed_to_the_command() {
    let check = "test \"$DSYNC_LOCK_TOKEN\" = 4711";
    let mut child =
        start_command(&["sh", "-c", check], &[("DSYNC_LOCK_TOKEN", "4711".to_owned())]).unwrap();
    assert_eq!(exit_code_for_status(child.wait().await.unwrap()).number(), 0);
}

/// Starts a script in a plain process group, as on systems without a guardian. Returns once it has
/// printed a line, together with the rest of its output.
async fn start_in_plain_group(script: &str) -> (Child, BufReader<ChildStdout>) {
    let command = ["sh", "-c", script].map(OsString::from);
    let out = Output::new(Format::Table, Style::default());
    let options = SpawnOptions { variables: &[], group: true, deadline: None, out: &out };
    let (stdout, theirs) = new_pipe().unwrap();
    let child = spawn(&command, &options, [None, Some(theirs), None], None, false, None).unwrap();
    let mut stdout = BufReader::new(register_stdout(stdout).unwrap());
    stdout.read_line(&mut String::new()).await.unwrap();
    (child, stdout)
}

/// Reads the remaining output, which ends only when every process that inherited the pipe has
/// exited.
async fn read_to_end(mut stdout: BufReader<ChildStdout>) -> String {
    let mut rest = String::new();
    let read = tokio::time::timeout(Duration::from_secs(30), stdout.read_to_string(&mut rest));
    read.await.expect("a process is still running").unwrap();
    rest
}

#[tokio::test]
async fn without_a_guardian_subprocesses_get_sigterm_and_a_grace_period() {
    let worker =
        "trap 'sleep 0.3; echo cleaned up; exit' TERM; echo ready; while :; do sleep 0.05; done";
    let (mut child, stdout) = start_in_plain_group(&format!("({worker}) & wait")).await;
    child.stop(Duration::from_secs(20));
    assert_eq!(exit_code_for_status(child.wait().await.unwrap()).number(), 143);
    assert!(!child.has_group_members());
    assert_eq!(read_to_end(stdout).await, "cleaned up\n");
}

#[tokio::test]
async fn without_a_guardian_the_group_is_killed_when_the_lease_is_lost() {
    let script = "(trap '' TERM; echo ready; sleep 600) & wait";
    let (mut child, stdout) = start_in_plain_group(script).await;
    child.mark_lease_lost();
    child.stop(Duration::from_secs(600));
    child.wait().await.unwrap();
    assert_eq!(read_to_end(stdout).await, "");
}

#[tokio::test]
async fn without_a_guardian_the_group_is_killed_when_the_child_is_dropped() {
    let (child, stdout) = start_in_plain_group("sleep 600 & echo ready; wait").await;
    drop(child);
    assert_eq!(read_to_end(stdout).await, "");
}

#[tokio::test]
async fn without_a_guardian_a_suspended_command_is_detected() {
    let (mut child, _stdout) = start_in_plain_group("echo ready; kill -STOP $$; exit 7").await;
    while child.stopped != Some(Signal::STOP) {
        drop(tokio::time::timeout(2 * POLL_INTERVAL, child.wait()).await);
    }
    child.signal(Signal::TERM);
    assert_eq!(exit_code_for_status(child.wait().await.unwrap()).number(), 143);
}

#[tokio::test]
async fn without_a_guardian_the_group_is_awaited_after_a_success_and_stopped_after_a_failure() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    for (code, seconds, expected) in [(0, 2, "finished\n"), (1, 600, "stopped\n")] {
        let step = format!(
            "exec 3> {}; trap 'echo stopped >&3; exit' TERM; echo ready; sleep {seconds}; echo finished >&3",
            log.display()
        );
        let (mut child, _stdout) = start_in_plain_group(&format!("({step}) & exit {code}")).await;
        let status = child.wait().await.unwrap();
        assert!(child.await_leftovers(status, LeftoverPolicy::Await, Duration::from_secs(20)));
        assert_eq!(child.wait().await.unwrap().code(), Some(code));
        assert_eq!(std::fs::read_to_string(&log).unwrap(), expected);
    }
}

#[tokio::test]
async fn a_command_without_leftovers_needs_no_further_wait() {
    let guarded = start_command(&["true"], &[]).unwrap();
    for mut child in [guarded, start_in_plain_group("echo ready").await.0] {
        let status = child.wait().await.unwrap();
        assert!(!child.await_leftovers(status, LeftoverPolicy::Await, Duration::ZERO));
    }
}
