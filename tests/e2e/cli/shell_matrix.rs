//! Runs `dsctl lock run` in each typical environment, and ends it in each possible way.
//!
//! The command must never run without the lock, the lock must not be left behind, and the exit code
//! must be correct.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use dsync_harness::process::node::shell_code;
use dsync_harness::process::process_tree::{self, Process};
use dsync_harness::process::{Cluster, binaries, dsctl};
use futures::StreamExt as _;
use rustix::process::Signal;

/// Maps the exit code of `dsctl` to that of the program that wraps it.
type MapExitCode = fn(i32) -> i32;

/// The environments to test: a name, a script that runs `"$@"`, and its effect on the exit code.
const ENVIRONMENTS: [(&str, &str, MapExitCode); 8] = [
    ("script", r#""$@""#, |code| code),
    ("strict", r#"set -e; "$@"; exit 0"#, |code| code),
    ("bare", r#"exec env -i DSCTL_ENDPOINTS="$DSCTL_ENDPOINTS" "$@""#, |code| code),
    (
        "cron",
        r#"exec env -i HOME=/ LOGNAME=root SHELL=/bin/sh PATH=/usr/bin:/bin \
           DSCTL_ENDPOINTS="$DSCTL_ENDPOINTS" setsid -w sh -c "$*""#,
        |code| code,
    ),
    ("terminal", r#"exec script -qec "$*" /dev/null"#, |code| code),
    ("container", r#"exec unshare -rpf --mount-proc "$@""#, |code| code),
    ("xargs", r#"exec xargs "$@""#, |code| match code {
        0 => 0,
        129.. => 125,
        _ => 123,
    }),
    (
        "make",
        r#"printf 'all:\n\t@%s\n' "$*" | make -j2 -f -"#,
        |code| if code == 0 { 0 } else { 2 },
    ),
];

/// What ends the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The command exits by itself with this code.
    Itself(i32),
    /// `dsctl` gets a signal.
    Tool(Signal),
    /// The command gets a signal.
    Job(Signal),
    /// `dsctl` and the command get a signal at the same time.
    Both(Signal),
    /// All processes get a signal, as when systemd stops a service.
    All(Signal),
    /// `dsctl` and the command are suspended until another client has acquired the lock.
    Pause,
}

const ENDS: [End; 9] = [
    End::Itself(0),
    End::Itself(7),
    End::Tool(Signal::TERM),
    End::Tool(Signal::INT),
    End::Job(Signal::TERM),
    End::Both(Signal::TERM),
    End::Both(Signal::INT),
    End::All(Signal::TERM),
    End::Pause,
];

impl End {
    /// Returns the expected exit code of `lock run`.
    fn code(self) -> i32 {
        match self {
            Self::Itself(code) => code,
            Self::Tool(by) | Self::Job(by) | Self::Both(by) | Self::All(by) => 128 + by.as_raw(),
            Self::Pause => 80,
        }
    }
}

/// One test case: a command that runs under its own lock.
struct Case<'a> {
    cluster: &'a Cluster,
    lock: String,
    place: (&'static str, &'static str, MapExitCode),
    end: End,
}

/// A child whose process tree is killed on drop, so that a failed test leaves nothing running.
struct Started(Child);

impl Drop for Started {
    fn drop(&mut self) {
        process_tree::signal(&process_tree::with_descendants(self.0.id()), Signal::KILL);
        drop(self.0.wait());
    }
}

impl Started {
    async fn code(&mut self, cluster: &Cluster) -> i32 {
        let pid = self.0.id();
        let ended = async || {
            let state = process_tree::all().into_iter().find(|one| one.pid == pid)?.state;
            (state == 'Z').then_some(())
        };
        cluster.wait_until("the end", ended).await;
        shell_code(self.0.wait().unwrap())
    }
}

impl Case<'_> {
    fn marker_file(&self) -> PathBuf {
        self.cluster.folder().join(&self.lock)
    }

    fn start(&self) -> Started {
        let file = self.marker_file();
        let job = self.cluster.folder().join("job");
        let how = if let End::Itself(code) = self.end { code.to_string() } else { "stay".into() };
        let ttl = if self.end == End::Pause { "2s" } else { "1h" };
        let program = binaries::dsctl();
        let mut command = std::process::Command::new("sh");
        command.args(["-c", self.place.1, "sh", program.to_str().unwrap()]);
        command.args(["lock", "run", &self.lock, "--ttl", ttl, "--", job.to_str().unwrap()]);
        command.args([file.to_str().unwrap(), &how]).current_dir(self.cluster.folder());
        command.env_clear().env("PATH", "/usr/bin:/bin").env("SHELL", "/bin/sh");
        command.env("DSCTL_ENDPOINTS", self.cluster.endpoints());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // Use a new process group, so that signals from a terminal or xargs reach no other test.
        Started(command.process_group(0).spawn().unwrap())
    }

    /// Waits until the command runs, and returns the processes of `dsctl` and the command. Returns
    /// an empty list if the command exits by itself.
    async fn wait_for_processes(&self, started: &Started) -> Vec<Process> {
        if let End::Itself(_) = self.end {
            return Vec::new();
        }
        let variable = format!("DSYNC_LOCK_NAME={}", self.lock);
        let found = async || {
            let job = self
                .marker_file()
                .exists()
                .then(|| process_tree::with_environment_entry(&variable))?
                .into_iter()
                .next()?;
            let all = process_tree::with_descendants(started.0.id());
            let parent_of = |child: &Process| all.iter().find(|one| one.pid == child.parent);
            let guardian = parent_of(&job).filter(|one| one.name == "dsync-guardian");
            let tool = parent_of(guardian.unwrap_or(&job))?.clone();
            (tool.name == "dsctl").then(|| vec![tool, job])
        };
        self.cluster.wait_until("the command to run", found).await
    }

    async fn run_and_check(&self) {
        let mut started = self.start();
        let next = ["lock", "acquire", &self.lock, "--wait", "60s", "-o", "token"];
        let both = self.wait_for_processes(&started).await;
        let (tool, job) = both.split_at(both.len() / 2);
        match self.end {
            End::Itself(_) => {}
            End::Tool(signal) => process_tree::signal(tool, signal),
            End::Job(signal) => process_tree::signal(job, signal),
            End::Both(signal) => process_tree::signal(&both, signal),
            End::All(signal) => {
                process_tree::signal(&process_tree::with_descendants(started.0.id()), signal);
            }
            End::Pause => process_tree::signal(&both, Signal::STOP),
        }
        let what = format!("{} {:?}", self.place.0, self.end);
        if self.end == End::Pause {
            self.cluster.dsctl(&next).await.expect(0);
            process_tree::signal(&both, Signal::CONT);
        }
        let code = started.code(self.cluster).await;
        // `End::All` also signals the wrapper, whose exit code then hides that of `dsctl`.
        if !matches!(self.end, End::All(_)) {
            assert_eq!(code, self.place.2(self.end.code()), "{what}: exit code");
        }
        if self.end != End::Pause {
            let next = self.cluster.dsctl(&next).await;
            assert_eq!(next.code, 0, "{what}: the lock is left behind\n{next}");
        }
        let variable = format!("DSYNC_LOCK_NAME={}", self.lock);
        assert_eq!(
            process_tree::with_environment_entry(&variable),
            [],
            "{what}: it runs without the lock"
        );
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn lock_run_exits_correctly_and_frees_the_lock_in_every_environment() {
        let cluster = Cluster::start(1).await;
        let job = cluster.folder().join("job");
        let script = "#!/bin/sh\n: > \"$1\"\n[ \"$2\" = stay ] && exec sleep 300\nexit \"$2\"\n";
        fs::write(&job, script).unwrap();
        fs::set_permissions(&job, fs::Permissions::from_mode(0o755)).unwrap();
        let cases =
            ENVIRONMENTS.iter().flat_map(|place| ENDS.iter().map(move |end| (*place, *end)));
        let cases = cases.enumerate().map(|(number, (place, end))| {
            let lock = format!("{}-{number}", place.0);
            let case = Case { cluster: &cluster, lock, place, end };
            async move { case.run_and_check().await }
        });
        futures::stream::iter(cases).buffer_unordered(6).collect::<Vec<()>>().await;
    }

    /// Signals a `dsctl` that is waiting for a lock which another client holds.
    #[tokio::test]
    async fn a_signalled_waiter_never_runs_its_command_and_does_not_block_others() {
        let cluster = Cluster::start(1).await;
        let ran = cluster.folder().join("ran");
        let run = ["lock", "run", "x", "--ttl", "1h", "--", "touch", ran.to_str().unwrap()];
        let acquire = ["lock", "acquire", "x", "--ttl", "1h", "--wait", "1h"];
        let signals =
            [(Signal::TERM, 143), (Signal::INT, 130), (Signal::KILL, 137), (Signal::STOP, 73)];
        for (signal, code) in signals {
            for arguments in [&run[..], &acquire] {
                let held =
                    cluster.dsctl(&["lock", "acquire", "x", "--ttl", "1h", "-o", "token"]).await;
                let token = held.expect(0).stdout.trim().to_owned();
                let mut waiter = dsctl::Background::start(&cluster.endpoints(), arguments);
                let waiting = async |count: u64| {
                    let shown = cluster.dsctl(&["lock", "list", "-o", "json"]).await.ok();
                    (shown.pointer("/items/0/waiters") == Some(&count.into())).then_some(())
                };
                cluster.wait_until("it to wait", async || waiting(1).await).await;
                let pid = waiter.id();
                dsync_harness::process::node::send(pid, signal);
                if signal == Signal::STOP {
                    cluster.wait_until("its lease to end", async || waiting(0).await).await;
                }
                cluster.dsctl(&["lock", "release", "x", "--token", &token]).await.expect(0);
                if signal == Signal::STOP {
                    dsync_harness::process::node::send(pid, Signal::CONT);
                }
                assert_eq!(waiter.code().await, code, "{arguments:?}");
                // The waiter asked for a one-hour lease, but a killed waiter only has the short lease
                // that applies while waiting.
                let next = ["lock", "acquire", "x", "--wait", "60s", "-o", "token"];
                let next = cluster.dsctl(&next).await;
                let token = next.expect(0).stdout.trim().to_owned();
                cluster.dsctl(&["lock", "release", "x", "--token", &token]).await.expect(0);
                assert!(!ran.exists(), "it ran without the lock: {arguments:?} {signal:?}");
            }
        }
    }
}
