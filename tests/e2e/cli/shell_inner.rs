//! Commands under `lock run` that change their lock or start other commands, and which of their
//! processes are stopped when the lock is lost.

use std::fs;
use std::process::Command;

use dsync_core::node::Role;
use dsync_harness::process::node::send;
use dsync_harness::process::{Background, Cluster, Plan, Run, binaries, dsctl, process_tree};
use rustix::process::Signal;

/// Runs a bash script with `dsctl` on the PATH.
async fn run_script(cluster: &Cluster, text: &str) -> Run {
    let mut shell = Command::new("timeout");
    shell.args(["100", "bash", "-ec", text]).current_dir(cluster.folder()).env_clear();
    shell.env("PATH", binaries::search_path()).env("DSCTL_ENDPOINTS", cluster.endpoints());
    dsctl::run_command(shell).await
}

fn write_file(cluster: &Cluster, name: &str, text: &str) -> String {
    let path = cluster.folder().join(name);
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

async fn force_release(cluster: &Cluster, lock: &str) {
    let shown = cluster.dsctl(&["lock", "show", lock, "-o", "json"]).await.ok();
    let token = shown.pointer("/holders/0/token").and_then(|token| token.as_str()).unwrap();
    let force = ["lock", "force-release", lock, "--token", token, "--reason", "a test"];
    cluster.dsctl(&force).await.expect(0);
}

/// An upgrade gives the lock a new token, which `lock run` must not mistake for losing the lock.
#[tokio::test]
async fn a_command_may_convert_the_lock_that_it_runs_under() {
    let cluster = Cluster::start(1).await;
    let text = "dsctl lock run config -s -- sh -c '
        dsctl lock convert config --token $DSYNC_LOCK_TOKEN --to exclusive -o name
        sleep 1; dsctl lock show config -o name; echo done'";
    let run = run_script(&cluster, text).await;
    assert!(run.expect(0).stdout.ends_with("config\ndone\n"), "{run}");
    assert_eq!(run.stderr, "");
}

/// The inner `dsctl` gives its command a process group of its own.
#[tokio::test]
async fn losing_the_outer_lock_stops_the_processes_of_a_nested_lock_run() {
    let cluster = Cluster::start(1).await;
    let worker = write_file(&cluster, "worker", "trap '' TERM\nsleep 300\ntrue\n");
    // The lock name must be unique, because the search below also sees processes of other tests.
    let inner = format!("{} lock run enclosed -- sh {worker}; true", binaries::dsctl().display());
    let mut run =
        Background::start(&cluster.endpoints(), &["lock", "run", "n", "--", "sh", "-c", &inner]);
    let sleeps = || {
        process_tree::with_environment_entry("DSYNC_LOCK_NAME=enclosed")
            .iter()
            .any(|one| one.name == "sleep")
    };
    cluster.wait_until("the worker to run", async || sleeps().then_some(())).await;
    force_release(&cluster, "n").await;
    assert_eq!(run.code().await, 80);
    // Killed processes may take a moment to exit.
    cluster.wait_until("the worker to end", async || (!sleeps()).then_some(())).await;
}

/// Starts workers that ignore TERM: an ordinary one, one whose parent has ended, and one that has
/// also left the session. Each adds its id to the file `$1`. The script itself ends at TERM.
const WORKERS: &str = r#"worker='trap "" TERM; echo $$ >> "$0"; exec sleep 100'
sh -c "$worker" "$1" &
(sh -c "$worker" "$1" &)
(setsid $WITHOUT sh -c "$worker" "$1" &)
wait
"#;

/// Waits until the three workers have written their process ids to the file `name`.
async fn wait_for_worker_pids(cluster: &Cluster, name: &str) -> Vec<u32> {
    let all = async || {
        let ids = fs::read_to_string(cluster.folder().join(name)).ok()?;
        let ids: Vec<u32> = ids.lines().filter_map(|line| line.parse().ok()).collect();
        (ids.len() == 3).then_some(ids)
    };
    cluster.wait_until("the workers to run", all).await
}

fn running_processes(ids: &[u32]) -> Vec<process_tree::Process> {
    process_tree::all()
        .into_iter()
        .filter(|one| one.state != 'Z' && ids.contains(&one.pid))
        .collect()
}

#[tokio::test]
async fn workers_of_a_nested_command_die_before_the_next_grant_even_if_detached() {
    let cluster = Cluster::start_plan(Plan {
        size: 1,
        // The workers are checked right after the next grant, so give a busy machine time to kill
        // them.
        lines: "LOCK_DELAY_MS=3000".to_owned(),
        ..Plan::default()
    })
    .await;
    let job = write_file(&cluster, "job", WORKERS);
    let ids = write_file(&cluster, "ids", "");
    let dsctl = binaries::dsctl().display().to_string();
    let inner = [&dsctl, "lock", "run", "b", "--", "env", "WITHOUT=env -i", "sh", &job, &ids];
    let words = [&["lock", "run", "a", "--"], &inner[..]].concat();
    let mut run = Background::start(&cluster.endpoints(), &words);
    let workers = wait_for_worker_pids(&cluster, "ids").await;
    force_release(&cluster, "a").await;
    cluster.dsctl(&["lock", "acquire", "a", "--wait", "60s"]).await.expect(0);
    let left = running_processes(&workers);
    process_tree::signal(&left, Signal::KILL);
    assert_eq!(left, []);
    assert_eq!(run.code().await, 80);
}

/// A nested `dsctl` sees only a SIGTERM, which ends its script at once but not the script's
/// workers.
#[tokio::test]
async fn after_sigterm_a_lock_is_held_until_the_workers_have_exited() {
    let cluster = Cluster::start(1).await;
    write_file(&cluster, "worker", "trap '' TERM; touch began; sleep 2; echo worker >> log");
    let text = "dsctl lock run b --ttl 1m -- sh -c 'sh worker & wait' & run=$!
        until [ -e began ]; do sleep 0.05; done; kill $run
        dsctl lock run b -- sh -c 'echo next >> log'; until grep -q worker log; do sleep 0.05; done; cat log";
    assert_eq!(run_script(&cluster, text).await.expect(0).stdout, "worker\nnext\n");
}

/// When a shell runs `exec dsctl`, the shell's children become children of `dsctl`.
#[tokio::test]
async fn losing_a_lock_does_not_kill_processes_that_the_caller_started() {
    let cluster = Cluster::start(1).await;
    write_file(&cluster, "job", WORKERS);
    let text = "exec >/dev/null 2>&1; : > callers; sh job callers &
        until [ $(wc -l < callers) = 3 ]; do sleep 0.05; done
        WITHOUT='env -i' exec dsctl lock run a -- sh job ids";
    let (run, (workers, callers)) = tokio::join!(run_script(&cluster, text), async {
        let all = (
            wait_for_worker_pids(&cluster, "ids").await,
            wait_for_worker_pids(&cluster, "callers").await,
        );
        force_release(&cluster, "a").await;
        all
    });
    run.expect(80);
    cluster
        .wait_until("the workers to end", async || {
            running_processes(&workers).is_empty().then_some(())
        })
        .await;
    let left = running_processes(&callers);
    process_tree::signal(&left, Signal::KILL);
    assert_eq!(left.len(), 3, "{left:?}");
}

#[tokio::test]
async fn losing_a_job_kills_its_workers_but_not_those_of_another_job() {
    let plan = Plan { size: 1, role: Some(Role::Queue), ..Plan::default() };
    let cluster = Cluster::start_plan(plan).await;
    let job =
        format!("set -- \"$1/$DSYNC_JOB_ID\"\necho $DSYNC_RECEIPT > \"$1.receipt\"\n{WORKERS}");
    let job = write_file(&cluster, "job", &job);
    let folder = cluster.folder().display().to_string();
    for id in ["lost", "kept"] {
        cluster.dsctl(&["queue", "push", "q", "x", "--id", id]).await.expect(0);
    }
    let work = ["queue", "work", "q", "--concurrency", "2", "--lease", "6s", "--"];
    let _work =
        Background::start(&cluster.endpoints(), &[&work[..], &["sh", &job, &folder]].concat());
    let lost = wait_for_worker_pids(&cluster, "lost").await;
    let kept = wait_for_worker_pids(&cluster, "kept").await;
    let receipt = fs::read_to_string(cluster.folder().join("lost.receipt")).unwrap();
    cluster.dsctl(&["queue", "ack", "q", receipt.trim()]).await.expect(0);
    // The workers must not remain as zombies either.
    let gone =
        async || process_tree::all().iter().all(|one| !lost.contains(&one.pid)).then_some(());
    cluster.wait_until("the workers of the lost job to be gone", gone).await;
    let left = running_processes(&kept);
    process_tree::signal(&left, Signal::KILL);
    assert_eq!(left.len(), 3, "{left:?}");
}

#[tokio::test]
async fn lock_run_again_reacquires_a_lost_lock_after_an_earlier_sighup() {
    let cluster = Cluster::start(1).await;
    let [told, ran] = ["told", "ran"].map(|name| cluster.folder().join(name));
    let leads = format!(
        "trap 'echo >> {}' HUP\necho $DSYNC_LOCK_TOKEN >> {}\nwhile :; do sleep 0.1; done\n",
        told.display(),
        ran.display()
    );
    let leads = write_file(&cluster, "leads", &leads);
    let words = ["lock", "run", "leader", "--again", "--", "sh", &leads];
    let mut leader = Background::start(&cluster.endpoints(), &words);
    let terms = || fs::read_to_string(&ran).unwrap_or_default().lines().count();
    cluster.wait_until("it to lead", async || (terms() == 1).then_some(())).await;
    send(leader.id(), Signal::HUP);
    cluster.wait_until("it to reload", async || told.exists().then_some(())).await;
    force_release(&cluster, "leader").await;
    cluster.wait_until("it to lead again", async || (terms() == 2).then_some(())).await;
    send(leader.id(), Signal::TERM);
    assert_eq!(leader.code().await, 143);
}

#[tokio::test]
async fn a_script_under_lock_run_can_reenter_the_lock_and_release_its_own_level() {
    let cluster = Cluster::start(1).await;
    let text = "dsctl lock run z -- bash -ec 'dsctl lock acquire z --ttl 10m -o name
        dsctl lock release z -o name; dsctl lock show z -o name'; dsctl lock show z || echo free $?";
    let run = run_script(&cluster, text).await;
    assert!(run.expect(0).stdout.ends_with("free 66\n"), "{run}");
}

#[tokio::test]
async fn lock_run_takes_over_a_lock_that_was_acquired_with_the_same_id() {
    let cluster = Cluster::start(1).await;
    write_file(
        &cluster,
        "job",
        "touch began; until [ -e go ]; do sleep 0.05; done; dsctl lock show x -o name",
    );
    let text = "dsctl lock acquire x --id me -o name; dsctl lock run x --id me -- sh job &
        until [ -e began ]; do sleep 0.05; done; dsctl lock release x; touch go; wait $!
        dsctl lock show x || echo free $?";
    let run = run_script(&cluster, text).await;
    assert!(run.expect(0).stdout.ends_with("x\nfree 66\n"), "{run}");
}

#[tokio::test]
async fn a_renewal_is_executed_again_even_with_the_same_request_id() {
    let cluster = Cluster::start(1).await;
    let text = "token=$(dsctl lock acquire x -o token)
        renew() { dsctl lock renew x --token $token --request-id ab -o name; }
        renew; renew; dsctl lock release x; renew || echo lost $?";
    let run = run_script(&cluster, text).await;
    assert!(run.expect(0).stdout.ends_with("lost 73\n"), "{run}");
}
