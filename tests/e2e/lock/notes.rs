//! The note, age and maximum hold time of a grant, through `dsctl`, HTTP and the library.

use std::time::Duration;

use dsync::lock::{Acquire, Loss, Session, SessionOptions, holders};
use dsync_harness::process::Cluster;
use dsync_harness::process::web::{ask, ask_with};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::timeout;

const HOUR: Duration = Duration::from_secs(3_600);
/// A timeout that is far shorter than any lease in these tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

async fn open_session(cluster: &Cluster, owner: &str) -> Session {
    Session::open(&cluster.client(owner), SessionOptions::new(owner).ttl(HOUR)).await.unwrap()
}

async fn request_expecting_status(cluster: &Cluster, line: &str, status: u16) -> Value {
    ask(&cluster.nodes[0].listen, line, b"").await.expect(status)
}

#[tokio::test]
async fn listings_and_refusals_show_the_note_and_age_of_the_holder() {
    let mut cluster = Cluster::start(1).await;
    let note = "10.0.0.7:443 \"größe\"\n\u{1b}[2J";
    cluster.dsctl(&["lock", "acquire", "by/dsctl", "--ttl", "1h", "--note", note]).await.expect(0);
    let body = json!({"ttl": "1h", "note": note}).to_string();
    let line = "POST /v1/lock/acquire/by/http";
    ask(&cluster.nodes[0].listen, line, body.as_bytes()).await.expect(200);
    let noted = open_session(&cluster, "library").await.with_note(note);
    let _guard = noted.acquire("by/library", &Acquire::exclusive()).await.unwrap();
    cluster.node(0).kill();
    cluster.node(0).spawn();
    cluster.wait_for_leader().await;
    // Cluster time resumes from the last grant once the first entry of the term is committed.
    cluster.wait_for_convergence().await;
    tokio::time::sleep(Duration::from_millis(20)).await;

    let is_shown = |holder: &Value| {
        assert_eq!(holder["note"], note, "{holder}");
        assert!(holder["held_ms"].as_u64().unwrap() > 0, "{holder}");
    };
    let listed = request_expecting_status(&cluster, "GET /v1/lock/list", 200).await;
    assert_eq!(listed["items"].as_array().unwrap().len(), 3);
    listed["items"].as_array().unwrap().iter().for_each(is_shown);
    for lock in ["by/dsctl", "by/http", "by/library"] {
        is_shown(&cluster.dsctl(&["lock", "show", lock, "-o", "json"]).await.ok()["holders"][0]);
        for wait in ["0", "50ms"] {
            let line = format!("POST /v1/lock/acquire/{lock}?wait={wait}");
            is_shown(&request_expecting_status(&cluster, &line, 423).await["holders"][0]);
            let refused = cluster.dsctl(&["lock", "run", lock, "--wait", wait, "--", "true"]).await;
            let said = &refused.expect(75).stderr;
            assert!(
                said.contains(" ago, note \"10.0.0.7:443 ") && !said.contains('\u{1b}'),
                "{said}"
            );
        }
        let seen = holders(&cluster.client("follower"), lock).await.unwrap();
        assert_eq!(seen[0].note.as_deref(), Some(note));
    }
    let table = cluster.dsctl(&["lock", "list", "-o", "table"]).await;
    assert!(table.stdout.contains("10.0.0.7:443") && !table.stdout.contains('\u{1b}'), "{table}");
}

#[tokio::test]
async fn an_invalid_note_or_max_hold_is_refused_without_taking_the_lock() {
    let cluster = Cluster::start(1).await;
    let long = "n".repeat(1_025);
    for (flags, query, words) in [
        (["--note", long.as_str()], format!("note={long}"), "1025 bytes"),
        (["--max-hold", "500ms"], "max_hold=500ms".to_owned(), "shorter than 1s"),
    ] {
        let run = cluster.dsctl(&[&["lock", "acquire", "a"], &flags[..]].concat()).await;
        assert!(run.code != 0 && run.stderr.contains(words), "{run}");
        let refused =
            request_expecting_status(&cluster, &format!("POST /v1/lock/acquire/a?{query}"), 400)
                .await;
        assert!(refused["detail"].as_str().unwrap().contains(words), "{refused}");
    }
    request_expecting_status(&cluster, "GET /v1/lock/show/a", 404).await;
}

#[tokio::test]
async fn a_renewal_never_extends_a_lease_beyond_max_hold() {
    let cluster = Cluster::start(1).await;
    let held =
        request_expecting_status(&cluster, "POST /v1/lock/acquire/a?ttl=1h&max_hold=1m", 200).await;
    let renew = format!("POST /v1/lock/renew/a?token={}&ttl=2h", held["token"].as_str().unwrap());
    for answer in [held, request_expecting_status(&cluster, &renew, 200).await] {
        assert!(answer["expires_in_ms"].as_u64().unwrap() <= 60_000, "{answer}");
    }
    request_expecting_status(&cluster, "POST /v1/lock/acquire/b?ttl=1h&max_hold=1s", 200).await;
    request_expecting_status(&cluster, "POST /v1/lock/acquire/b?wait=20s", 200).await;
}

#[tokio::test]
async fn a_request_id_cannot_be_reused_with_a_different_note_or_max_hold() {
    let cluster = Cluster::start(1).await;
    let by_dsctl = async |options: &str| {
        let line = format!("lock acquire a --ttl 1h --request-id 7 {options}");
        cluster.dsctl(&line.split_whitespace().collect::<Vec<_>>()).await
    };
    let by_http = async |options: &str| {
        let line = format!("POST /v1/lock/acquire/b?ttl=1h&{options}");
        ask_with(&cluster.nodes[0].listen, &line, &[("Idempotency-Key", "7")], b"").await
    };
    for (flags, query, is_same) in [
        ("--max-hold 10m", "max_hold=10m", true),
        ("--max-hold 1h", "max_hold=1h", false),
        ("--max-hold 10m --note other", "max_hold=10m&note=other", false),
        ("", "", false),
        ("--max-hold 10m", "max_hold=10m", true),
    ] {
        by_dsctl(flags).await.expect(if is_same { 0 } else { 73 });
        by_http(query).await.expect(if is_same { 200 } else { 409 });
    }
    by_dsctl("--max-hold 10m --owner another").await.expect(73);
}

mod long {
    use super::*;

    /// The waiter's runtime is blocked, as if its program had been killed or suspended.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_frozen_waiter_does_not_block_others_for_its_lease_and_waits_again_on_resume() {
        let cluster = Cluster::start(1).await;
        let first = open_session(&cluster, "first").await;
        let guard = first.acquire("a", &Acquire::exclusive()).await.unwrap();
        let endpoints = cluster.endpoints();
        let (wake, woken) = std::sync::mpsc::channel::<()>();
        let (pause, paused) = tokio::sync::oneshot::channel::<()>();
        let silent = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let client = dsync::Client::connect(&endpoints).unwrap();
                let own =
                    Session::open(&client, SessionOptions::new("silent").ttl(HOUR)).await.unwrap();
                let how = Acquire::exclusive().wait(HOUR);
                let (guard, ()) = tokio::join!(own.acquire("a", &how), async {
                    paused.await.unwrap();
                    woken.recv().unwrap();
                });
                let guard = guard.unwrap();
                assert!(own.validate("a", guard.token()).await.unwrap().is_some());
                guard.token()
            })
        });
        let waits = async || {
            (request_expecting_status(&cluster, "GET /v1/lock/list", 200).await["items"][0]["waiters"]
            == 1)
            .then_some(())
        };
        cluster.wait_until("the request to wait", waits).await;
        pause.send(()).unwrap();
        guard.release().await.unwrap();
        let next = first.acquire("a", &Acquire::exclusive().wait(WAIT_TIMEOUT)).await;
        wake.send(()).unwrap();
        let next = next.unwrap();
        let token = next.token();
        next.release().await.unwrap();
        let later = tokio::task::spawn_blocking(|| silent.join().unwrap()).await.unwrap();
        assert!(later > token, "it has taken a grant that was cancelled for its own");
    }

    #[tokio::test]
    async fn a_hung_command_is_stopped_before_max_hold_expires() {
        let cluster = Cluster::start(1).await;
        // On SIGTERM, the command checks that it still holds the lock, and then keeps running.
        let script = "trap 'dsctl lock validate a --token $DSYNC_LOCK_TOKEN -o json' TERM; \
                  while :; do sleep 0.1; done";
        let script =
            script.replace("dsctl", dsync_harness::process::binaries::dsctl().to_str().unwrap());
        let run =
            ["lock", "run", "a", "--ttl", "1h", "--max-hold", "6s", "--", "sh", "-c", &script];
        let run = cluster.dsctl(&run).await;
        run.expect(80);
        assert!(
            run.stderr.contains("--max-hold") && run.stdout.contains("LockValidation"),
            "{run}"
        );
        let kept =
            cluster.dsctl(&["lock", "acquire", "b", "--keepalive", "--max-hold", "1s"]).await;
        assert!(kept.expect(80).stderr.contains("--max-hold"), "{kept}");
    }

    #[tokio::test]
    async fn a_command_that_reenters_a_lock_stops_at_the_earlier_max_hold() {
        let cluster = Cluster::start(1).await;
        for (lock, outer, inner) in [("a", "1h", "2s"), ("b", "4s", "1h")] {
            let common = [lock, "--id", "i", "--ttl", "1h", "--max-hold"];
            cluster.dsctl(&[&["lock", "acquire"], &common[..], &[outer]].concat()).await.expect(0);
            let hangs = [inner, "--", "sh", "-c", "trap '' TERM; sleep 600"];
            let run = cluster.dsctl(&[&["lock", "run"], &common[..], &hangs].concat()).await;
            assert!(run.expect(80).stderr.contains("--max-hold"), "{run}");
        }
    }

    #[tokio::test]
    async fn a_guard_expires_at_max_hold_even_if_no_node_responds() {
        let mut cluster = Cluster::start(1).await;
        let session = open_session(&cluster, "hung").await;
        let how = Acquire::exclusive().max_hold(Duration::from_secs(4));
        let guard = session.acquire("a", &how.owner("task")).await.unwrap();
        let entered = session.acquire("a", &Acquire::exclusive().owner("task")).await.unwrap();
        cluster.node(0).signal(Signal::STOP);
        for guard in [&guard, &entered] {
            assert_eq!(timeout(WAIT_TIMEOUT, guard.lost()).await, Ok(Loss::Taken));
            assert!(!guard.is_valid() && session.is_valid());
        }
        cluster.node(0).signal(Signal::CONT);
    }
}
