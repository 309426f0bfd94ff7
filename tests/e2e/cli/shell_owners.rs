//! Ownership of locks that shell commands hold: user names, nested commands and shared ids.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::Command;

use dsync_harness::process::node::send;
use dsync_harness::process::{Background, Cluster, Run, binaries, dsctl, process_tree};
use rustix::process::Signal;

/// Runs a bash script with `dsctl` on the PATH.
pub(crate) async fn run_bash_script(cluster: &Cluster, text: &str) -> Run {
    let mut shell = Command::new("timeout");
    shell.args(["100", "bash", "-ec", text]).current_dir(cluster.folder()).env_clear();
    shell.env("PATH", binaries::search_path()).env("DSCTL_ENDPOINTS", cluster.endpoints());
    dsctl::run_command(shell).await
}

async fn holder_name(cluster: &Cluster, lock: &str) -> Option<String> {
    let shown = cluster.dsctl(&["lock", "show", lock, "-o", "json"]).await;
    (shown.code == 0).then(|| shown.json()["holders"][0]["owner"].as_str().unwrap_or("").to_owned())
}

/// A late release by a previous holder whose lease has expired must not stop the current command.
#[tokio::test]
async fn a_release_without_a_token_does_not_affect_a_running_command() {
    let cluster = Cluster::start(1).await;
    let mut run =
        Background::start(&cluster.endpoints(), &["lock", "run", "late", "--", "sleep", "300"]);
    let runs = async || {
        (!process_tree::with_environment_entry("DSYNC_LOCK_NAME=late").is_empty()).then_some(())
    };
    cluster.wait_until("the command to run", runs).await;
    let late = cluster.dsctl(&["lock", "release", "late"]).await;
    assert!(late.expect(77).stderr.contains("held by `dsctl lock run`"), "{late}");
    assert_eq!(holder_name(&cluster, "late").await.as_deref(), Some("tester@bench"));
    // A deliberate release passes the token, and succeeds.
    let shown = cluster.dsctl(&["lock", "show", "late", "-o", "json"]).await.ok();
    let token = shown["holders"][0]["token"].as_str().unwrap();
    cluster.dsctl(&["lock", "release", "late", "--token", token]).await.expect(0);
    assert_eq!(run.code().await, 80);
    let keep = ["lock", "acquire", "late", "--keepalive"];
    let mut keep = Background::start(&cluster.endpoints(), &keep);
    cluster.wait_until("it to hold", async || holder_name(&cluster, "late").await).await;
    cluster.dsctl(&["lock", "release", "late"]).await.expect(77);
    send(keep.id(), Signal::TERM);
    assert_eq!(keep.code().await, 0);
}

#[tokio::test]
async fn a_nested_lock_run_reenters_the_lock_of_the_outer_command() {
    let cluster = Cluster::start(1).await;
    let inner = "dsctl lock run x y -w 9 -- sh -c 'echo inner $DSYNC_LOCK_TOKEN'";
    let text = format!(
        "dsctl lock run x -w 9 -- bash -ec '\
           echo outer $DSYNC_LOCK_TOKEN; {}; dsctl lock show x -o json > after'",
        inner.replace('\'', "'\\''")
    );
    let run = run_bash_script(&cluster, &text).await;
    let words: Vec<&str> = run.expect(0).stdout.split_whitespace().collect();
    assert!(words.len() == 5 && words[1] == words[3], "the same token: {run}");
    // The inner command released only its own level of the lock.
    let after = fs::read_to_string(cluster.folder().join("after")).unwrap();
    assert!(after.contains(&format!("\"token\": \"{}\"", words[1])), "{after}");
    for lock in ["x", "y"] {
        cluster.dsctl(&["lock", "acquire", lock, "-n"]).await.expect(0);
    }
}

#[tokio::test]
async fn a_release_is_refused_while_only_running_commands_hold_the_lock() {
    let cluster = Cluster::start(1).await;
    let text = "dsctl lock run k -- dsctl lock run k -- \
                sh -c 'dsctl lock release k --token $DSYNC_LOCK_TOKEN'";
    let run = run_bash_script(&cluster, text).await;
    assert!(run.expect(73).stderr.contains("k is held by 2 dsctl commands"), "{run}");
}

/// Siblings share the same outer command, as under `make -j`, but must still exclude each other.
#[tokio::test]
async fn sibling_commands_exclude_each_other() {
    let cluster = Cluster::start(1).await;
    fs::write(cluster.folder().join("count"), "0").unwrap();
    let add = "n=$(cat count); sleep 0.05; echo $((n + 1)) > count";
    fs::write(cluster.folder().join("add"), add).unwrap();
    for (lock, count) in [("other", "12"), ("x", "24")] {
        let steps = format!("xargs -P 6 -n 1 dsctl lock run {lock} -- sh add < <(seq 12)");
        run_bash_script(&cluster, &format!("dsctl lock run x -- {steps}")).await.expect(0);
        assert_eq!(fs::read_to_string(cluster.folder().join("count")).unwrap().trim(), count);
    }
}

/// Each sibling waits for the other while it holds the outer lock, so both must hold it at once.
#[tokio::test]
async fn sibling_commands_share_the_outer_lock_if_they_ask_to() {
    let cluster = Cluster::start(1).await;
    fs::write(cluster.folder().join("meet"), "touch $1; until [ -e $2 ]; do sleep 0.05; done")
        .unwrap();
    let text = "dsctl lock run x -- bash -ec '
        dsctl lock run x -s -- sh meet a b & dsctl lock run x -s -- sh meet b a; wait $!'";
    run_bash_script(&cluster, text).await.expect(0);
}

#[tokio::test]
async fn a_sibling_that_waits_for_its_turn_is_shown_and_can_give_up() {
    let cluster = Cluster::start(1).await;
    let steps = "token=$(dsctl lock acquire x --owner first --ttl 10m -o token)
        dsctl lock run x -n -- true || echo busy $?
        dsctl lock run x --owner second -- echo entered &
        for _ in $(seq 300); do dsctl lock list --waiting -o name | grep -q x && break; sleep 0.1; done
        dsctl lock show x -o json > shown
        echo releasing; dsctl lock release x --token $token > /dev/null; wait $!";
    fs::write(cluster.folder().join("steps"), steps).unwrap();
    let run = run_bash_script(&cluster, "dsctl lock run x -- bash -e steps").await;
    assert_eq!(run.expect(0).stdout, "busy 75\nreleasing\nentered\n");
    assert!(run.stderr.contains("first"), "{run}");
    assert!(fs::read_to_string(cluster.folder().join("shown")).unwrap().contains("second"));
}

#[tokio::test]
async fn a_deadlock_across_several_commands_has_one_victim() {
    let cluster = Cluster::start(1).await;
    // Each script requests its second lock only after the other script holds that lock.
    let one = |own: &str, other: &str| {
        format!(
            "dsctl lock run {own} -- bash -c '\
               touch {own}.held; until [ -e {other}.held ]; do sleep 0.05; done; \
               dsctl lock run {other} -- true'"
        )
    };
    let (a, b) = (one("a", "b"), one("b", "a"));
    let (a, b) = tokio::join!(run_bash_script(&cluster, &a), run_bash_script(&cluster, &b));
    let mut codes = [a.code, b.code];
    codes.sort_unstable();
    assert_eq!(codes, [0, 81], "{a}\n{b}");
    let told = if a.code == 81 { &a.stderr } else { &b.stderr };
    assert_eq!(told.matches("(session ").count(), 2, "both are of one user: {told}");

    // Create the same deadlock with separate `lock acquire` commands.
    let text = "dsctl lock acquire c --id one; dsctl lock acquire d --id two
        dsctl lock acquire d --id one --wait 60 & sleep 0
        until dsctl lock list --waiting -o name | grep -q d; do :; done
        dsctl lock acquire c --id two --wait 60 || echo refused $?
        dsctl lock release d; wait $!";
    let run = run_bash_script(&cluster, text).await;
    assert!(run.expect(0).stdout.contains("refused 81"), "{run}");
}

#[tokio::test]
async fn the_same_id_reenters_a_lock_but_the_same_owner_name_does_not() {
    let cluster = Cluster::start(1).await;
    let text = "dsctl lock acquire x --owner me; dsctl lock acquire x --owner me || echo $?
        first=$(dsctl lock acquire y --id me -o token); again=$(dsctl lock acquire y --id me -o token)
        [ $first = $again ]; dsctl lock release y --token $first; dsctl lock show y -o name
        dsctl lock release y --token $first; dsctl lock show y || echo free $?";
    let run = run_bash_script(&cluster, text).await;
    let said = &run.expect(0).stdout;
    assert!(said.contains("\n75\n") && said.contains("\ny\n") && said.contains("free 66"), "{run}");
    assert!(run.stderr.contains("the same --id"), "{run}");
}

/// Services and containers have no `USER` variable, and names may be in any encoding.
#[tokio::test]
async fn the_owner_name_needs_no_user_variable_and_tolerates_invalid_utf8() {
    let cluster = Cluster::start(1).await;
    let take = async |lock: &str, variable: (&str, &[u8])| {
        let mut command = dsctl::command(&cluster.endpoints(), &["lock", "acquire", lock]);
        command.env_remove("DSCTL_OWNER").env(variable.0, OsStr::from_bytes(variable.1));
        dsctl::run_command(command).await.expect(0);
        holder_name(&cluster, lock).await.unwrap()
    };
    let user = fs::read_to_string("/etc/passwd").unwrap();
    let uid = format!(":{}:", rustix::process::getuid().as_raw());
    let user = user.lines().find(|line| line.contains(&uid)).unwrap().split(':').next().unwrap();
    assert!(take("a", ("LANG", b"C")).await.starts_with(&format!("{user}@")));
    assert_eq!(take("b", ("DSCTL_OWNER", b"caf\xe9")).await, "caf\u{fffd}");
}

/// The first process of a container inherits all orphans.
#[tokio::test]
async fn as_the_first_process_of_a_container_dsctl_reaps_zombies() {
    let cluster = Cluster::start(1).await;
    // Each orphan exits at once, and the command polls until no zombie is left.
    let job = "for n in 1 2 3 4 5; do (sh -c 'exit 0' &); done; sleep 0.3
        while grep -l '^State:.Z' /proc/[0-9]*/status 2> /dev/null; do sleep 0.1; done; echo clean";
    fs::write(cluster.folder().join("job"), job).unwrap();
    let run =
        run_bash_script(&cluster, "unshare -rpf --mount-proc dsctl lock run x -- sh job").await;
    assert!(run.expect(0).stdout.ends_with("clean\n"), "{run}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_nested_command_says_that_it_waits_for_its_turn() {
        let cluster = Cluster::start(1).await;
        let steps = "dsctl lock acquire x --ttl 10m >/dev/null; dsctl lock run x -- true 2>said &
        until grep -qs waiting said; do sleep 0.05; done; kill $!; wait; cat said";
        fs::write(cluster.folder().join("steps"), steps).unwrap();
        let run = run_bash_script(&cluster, "dsctl lock run x -- bash -e steps").await;
        let said = &run.expect(0).stdout;
        assert!(
            said.contains("same `lock run`") && said.contains("--shared or the same --id"),
            "{run}"
        );
        // Now the level that `lock acquire` has left blocks a command of another `lock run`.
        let run =
            run_bash_script(&cluster, "dsctl lock run y -- dsctl lock run x -w 3 -- true").await;
        assert!(!run.expect(75).stderr.contains("its turn"), "{run}");
    }

    /// The command becomes root, as with sudo, so the user who runs `dsctl` may not signal it.
    #[tokio::test]
    async fn a_command_of_another_user_that_cannot_be_signalled_is_reported() {
        assert!(rustix::process::getuid().is_root(), "this test makes a program that runs as root");
        let cluster = Cluster::start(1).await;
        fs::set_permissions(cluster.folder(), fs::Permissions::from_mode(0o755)).unwrap();
        let become_root = cluster.folder().join("become-root");
        fs::copy("/usr/bin/setpriv", &become_root).unwrap();
        chown(&become_root, Some(0), Some(0)).unwrap();
        fs::set_permissions(&become_root, fs::Permissions::from_mode(0o4755)).unwrap();
        let tool = cluster.folder().join("dsctl");
        fs::copy(binaries::dsctl(), &tool).unwrap();
        let [tool, become_root] = [&tool, &become_root].map(|path| path.to_str().unwrap());
        for verb in [["lock", "run"], ["queue", "work"]] {
            let mut run = Command::new("setpriv");
            run.args(["--reuid=12345", "--regid=12345", "--clear-groups", tool]).args(verb);
            run.args(["name", "--", "sudo", "true"]).env_clear().env("PATH", "/usr/bin:/bin");
            run.env("DSCTL_ENDPOINTS", cluster.endpoints());
            let refused = dsctl::run_command(run).await;
            assert!(refused.expect(64).stderr.contains("could not stop it"), "{refused}");
        }
        let mut run = Command::new("setpriv");
        // The lock name must be unique, because the search below also sees processes of other tests.
        run.args([
            "--reuid=12345",
            "--regid=12345",
            "--clear-groups",
            tool,
            "lock",
            "run",
            "setuid",
        ]);
        // Like sudo, the shell can be signalled, and starts its program in another session.
        run.args(["--", "sh", "-c", "setsid $0 --reuid=0 sleep 6 & wait", become_root]).env_clear();
        run.env("DSCTL_ENDPOINTS", cluster.endpoints()).env("PATH", "/usr/bin:/bin");
        let ended = tokio::spawn(dsctl::run_command(run));
        let runs = async || {
            let all = process_tree::with_environment_entry("DSYNC_LOCK_NAME=setuid");
            all.iter().any(|one| one.name == "sleep").then_some(())
        };
        cluster.wait_until("the command to run", runs).await;
        let shown = cluster.dsctl(&["lock", "show", "setuid", "-o", "json"]).await.ok();
        let token = shown["holders"][0]["token"].as_str().unwrap();
        let force = ["lock", "force-release", "setuid", "--token", token, "--reason", "a test"];
        cluster.dsctl(&force).await.expect(0);
        let run = ended.await.unwrap();
        let said = &run.expect(80).stderr;
        assert!(said.contains("run `sudo dsctl … -- COMMAND`"), "{run}");
        assert!(said.contains("still running without the lease"), "{run}");
        assert!(said.contains("dsctl has no permission to stop it"), "{run}");
    }
}
