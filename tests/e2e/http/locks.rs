//! Locks over HTTP.

use std::process::Command;
use std::time::Duration;

use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::{Web, ask, ask_with};
use dsync_harness::process::{Cluster, Dev, Leader, dsctl};
use serde_json::{Value, json};

/// This is the first command that a new user tries, so it must work at a node of any role.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_taken_by_one_curl() {
    let dev = Dev::start();
    for (at, node) in [&dev.lock, &dev.queue, &dev.cache].into_iter().enumerate() {
        let url = format!("{node}/v1/lock/acquire/deploy-{at}?ttl=2m&wait=20s&field=token");
        let run = Command::new("curl").args(["-fsS", "-X", "POST", &url]).output().unwrap();
        let token = String::from_utf8(run.stdout).unwrap();
        let error = String::from_utf8_lossy(&run.stderr);
        assert!(token.trim_end().parse::<u64>().is_ok_and(|token| token > 0), "{token:?} {error}");
        let lock = format!("deploy-{at}");
        let validate = ["lock", "validate", &lock, "--token", token.trim_end(), "-o", "json"];
        assert_eq!(dsctl::run(&dev.lock, &validate).await.ok()["valid"], true);
    }
}

#[tokio::test]
async fn multi_lock_shared_and_permit_acquires_work_over_http() {
    let dev = Dev::start();
    let acquire = async |body: Value| {
        ask(&dev.lock, "POST /v1/lock/acquire", body.to_string().as_bytes()).await
    };
    let both = acquire(json!({"names": ["a", "b"], "ttl": "1m"})).await.expect(200);
    assert_eq!(both["items"].as_array().unwrap().len(), 2, "{both}");
    assert_eq!(both["items"][0]["session"], both["items"][1]["session"]);
    acquire(json!({"names": ["c", "b"]})).await.expect(423);
    ask(&dev.lock, "GET /v1/lock/show/c", b"").await.expect(404);
    let post = async |line: &str| ask(&dev.lock, &format!("POST /v1/lock/{line}"), b"").await;
    let shared = post("acquire/s?shared").await.expect(200);
    post("acquire/s?shared").await.expect(200);
    let token = shared["token"].as_str().unwrap();
    post(&format!("convert/s?token={token}&to=exclusive")).await.expect(423);
    assert_eq!(post("acquire/p?permits=2/3").await.expect(200)["mode"], "permits 2/3");
    post("acquire/p?permits=2/3").await.expect(423);
    post("acquire/p?permits=1/3").await.expect(200);
}

#[tokio::test]
async fn an_upgrade_waits_for_the_other_holders() {
    let dev = Dev::start();
    let (own, other) = (
        acquire_token(&dev.lock, "a", "shared").await,
        acquire_token(&dev.lock, "a", "shared").await,
    );
    let convert = format!("POST /v1/lock/convert/a?token={own}&to=exclusive");
    assert_eq!(
        ask(&dev.lock, &format!("{convert}&wait=200ms"), b"").await.expect(423)["code"],
        "timeout"
    );
    let wait = format!("{convert}&wait=20s");
    let (converted, ()) = tokio::join!(ask(&dev.lock, &wait, b""), async {
        wait_until("the upgrade to wait", async || {
            (waiters(&dev.lock, "a").await.len() == 1).then_some(())
        })
        .await;
        let release = format!("POST /v1/lock/release/a?token={other}");
        ask(&dev.lock, &release, b"").await.expect(200);
    });
    assert_eq!(converted.expect(200)["mode"], "exclusive");
    ask(&dev.lock, &format!("{convert}&wait=21s"), b"").await.expect(400);
}

pub(super) async fn waiters(node: &str, lock: &str) -> Vec<Value> {
    let shown = ask(node, &format!("GET /v1/lock/show/{lock}"), b"").await;
    if shown.status == 404 {
        return Vec::new();
    }
    shown.expect(200)["waiters"].as_array().unwrap().clone()
}

pub(super) async fn acquire_token(node: &str, lock: &str, more: &str) -> String {
    let held = ask(node, &format!("POST /v1/lock/acquire/{lock}?{more}"), b"").await;
    held.expect(200)["token"].as_str().unwrap().to_owned()
}

/// A long wait takes several HTTP requests, but keeps one position in the lock's queue.
#[tokio::test]
async fn a_ticket_keeps_its_position_in_the_wait_queue() {
    let dev = Dev::start();
    let first = acquire_token(&dev.lock, "a", "ttl=5m").await;
    let line = "POST /v1/lock/acquire/a?wait=10m&poll=100ms&owner=early";
    let waits = ask(&dev.lock, line, b"").await;
    let ticket = waits.expect(202);
    assert_eq!((&ticket["kind"], &ticket["position"]), (&json!("LockTicket"), &json!(1)));
    let place = waits.header("location").to_owned();
    assert_eq!(place, format!("/v1/lock/ticket/{}", ticket["session"].as_str().unwrap()));
    let late = ask(&dev.lock, "POST /v1/lock/acquire/a?wait=10m&poll=0&owner=late", b"").await;
    assert_eq!(late.expect(202)["position"], 2);
    // Another node knows the ticket, too.
    let on = ask(&dev.queue, &format!("POST {place}?wait=100ms"), b"").await.expect(202);
    assert_eq!((&on["owner"], &on["position"]), (&json!("early"), &json!(1)));
    ask(&dev.lock, &format!("POST /v1/lock/release/a?token={first}"), b"").await.expect(200);
    let held = ask(&dev.lock, &format!("POST {place}"), b"").await.expect(200);
    assert_eq!((&held["kind"], &held["owner"]), (&json!("LockGrant"), &json!("early")));
    let late = late.header("location").replace("ticket", "cancel");
    assert_eq!(ask(&dev.lock, &format!("POST {late}"), b"").await.expect(200)["cancelled"], true);
    assert!(waiters(&dev.lock, "a").await.is_empty());
    // A cancellation can safely be retried, and the ticket can no longer be polled.
    ask(&dev.lock, &format!("POST {late}"), b"").await.expect(200);
    ask(&dev.lock, &format!("POST {}", late.replace("cancel", "ticket")), b"").await.expect(410);
}

/// The request is withdrawn at once, so later waiters need not wait for its lease to expire.
#[tokio::test]
async fn a_client_that_disconnects_leaves_the_wait_queue() {
    let dev = Dev::start();
    let held = acquire_token(&dev.lock, "a", "ttl=5m").await;
    let mut gone = Web::open(&dev.lock).await;
    gone.send_request("POST /v1/lock/acquire/a?wait=20s&ttl=10m&owner=gone", &[], b"").await;
    wait_until("the request to wait", async || {
        (waiters(&dev.lock, "a").await.len() == 1).then_some(())
    })
    .await;
    drop(gone);
    wait_until("the request to be withdrawn", async || {
        waiters(&dev.lock, "a").await.is_empty().then_some(())
    })
    .await;
    ask(&dev.lock, &format!("POST /v1/lock/release/a?token={held}"), b"").await.expect(200);
    assert_eq!(ask(&dev.lock, "POST /v1/lock/acquire/a", b"").await.status, 200);
}

#[tokio::test]
async fn a_lock_request_with_an_idempotency_key_takes_effect_once() {
    let dev = Dev::start();
    let post = async |line: &str, key: &str| {
        let line = format!("POST /v1/lock/{line}");
        ask_with(&dev.lock, &line, &[("Idempotency-Key", key)], b"").await
    };
    let first = post("acquire/a?ttl=5m", "one").await.expect(200);
    let again = post("acquire/a?ttl=5m", "one").await.expect(200);
    assert_eq!((&first["token"], &first["session"]), (&again["token"], &again["session"]));
    post("acquire/a?ttl=5m", "two").await.expect(423);
    // The same key from another owner is a different request.
    post("acquire/a?ttl=5m&owner=other", "one").await.expect(423);
    let reused = post("acquire/b?ttl=5m", "one").await.expect(409);
    assert_eq!(reused["code"], "request_id_reused");
    let release = format!("release/a?token={}", first["token"].as_str().unwrap());
    post(&release, "three").await.expect(200);
    post(&release, "three").await.expect(200);
    // Reusing the key to release another lock must not count as a retry.
    let other = post("acquire/c?ttl=5m", "five").await.expect(200);
    let release_other = format!("release/c?token={}", other["token"].as_str().unwrap());
    assert_eq!(post(&release_other, "three").await.expect(409)["code"], "request_id_reused");
    post(&release, "four").await.expect(409);
    assert_eq!(post("acquire/a?ttl=5m", "one").await.expect(410)["code"], "session_expired");
}

/// The runners of one build often use the same idempotency key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_hosts_with_the_same_idempotency_key_do_not_share_a_lock() {
    let dev = Dev::start();
    let from = |host: &str| {
        let url = format!("{}/v1/lock/acquire/deploy?ttl=5m", dev.lock);
        let mut curl = Command::new("curl");
        curl.args(["-sS", "-X", "POST", "-H", "Idempotency-Key: build-4711", "-o", "/dev/null"]);
        curl.args(["-w", "%{http_code}", "--interface", host, &url]);
        String::from_utf8(curl.output().unwrap().stdout).unwrap()
    };
    assert_eq!([from("127.0.0.1"), from("127.0.0.1"), from("127.0.0.2")], ["200", "200", "423"]);
}

#[tokio::test]
async fn an_event_stream_resumes_from_last_event_id() {
    let dev = Dev::start();
    let token = acquire_token(&dev.lock, "warm-up", "").await;
    let mut web = Web::open(&dev.lock).await;
    web.send_request("GET /v1/lock/events?prefix=a", &[], b"").await;
    let head = web.read_until("events of locks\n\n").await;
    assert!(head.contains("200 OK") && head.contains("text/event-stream"), "{head}");
    let begin = web.read_until("\n\n").await;
    let begin = begin.lines().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned();
    ask(&dev.lock, &format!("POST /v1/lock/release/warm-up?token={token}"), b"").await.expect(200);
    let token = acquire_token(&dev.lock, "a", "owner=alice").await;
    let event = web.read_until("}\n\n").await;
    assert!(event.contains("event: granted\n") && event.contains("\"owner\":\"alice\""), "{event}");
    let id = event.lines().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned();
    drop(web);
    // A stream that was closed before its first event resumes from its starting position.
    let mut web = Web::open(&dev.lock).await;
    web.send_request("GET /v1/lock/events?prefix=a", &[("Last-Event-ID", &begin)], b"").await;
    assert!(web.read_until("}\n\n").await.contains("event: granted\n"));
    drop(web);
    ask(&dev.lock, &format!("POST /v1/lock/release/a?token={token}"), b"").await.expect(200);
    let mut web = Web::open(&dev.queue).await;
    web.send_request("GET /v1/lock/events?prefix=a", &[("Last-Event-ID", &id)], b"").await;
    let event = web.read_until("}\n\n").await;
    assert!(event.contains("event: released\n") && !event.contains("granted"), "{event}");
}

/// The new leader answers the requests that were waiting at the old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_request_survives_a_leader_crash() {
    let mut cluster = Cluster::start(3).await;
    let Leader { at, .. } = cluster.wait_for_leader().await;
    let other = cluster.nodes[(at + 1) % 3].listen.clone();
    let held = acquire_token(&other, "a", "ttl=5m").await;
    let waits = {
        let other = other.clone();
        tokio::spawn(
            async move { ask(&other, "POST /v1/lock/acquire/a?wait=20s&ttl=5m", b"").await },
        )
    };
    wait_until("the request to wait", async || {
        (waiters(&other, "a").await.len() == 1).then_some(())
    })
    .await;
    cluster.nodes[at].kill();
    let release = format!("POST /v1/lock/release/a?token={held}");
    ask_with(&other, &release, &[("Idempotency-Key", "x")], b"").await.expect(200);
    let granted = tokio::time::timeout(Duration::from_secs(60), waits).await.unwrap().unwrap();
    assert_eq!(granted.expect(200)["kind"], "LockGrant");
}

mod basic {
    use super::*;

    #[tokio::test]
    async fn a_lock_is_held_renewed_lost_and_taken_again() {
        let dev = Dev::start();
        let post = async |line: &str| ask(&dev.lock, &format!("POST /v1/lock/{line}"), b"").await;
        let get = async |line: &str| ask(&dev.lock, &format!("GET /v1/lock/{line}"), b"").await;
        let held = post("acquire/deploy/prod?ttl=1m&owner=alice").await.expect(200);
        assert_eq!((&held["kind"], &held["name"]), (&json!("LockGrant"), &json!("deploy/prod")));
        assert_eq!((&held["owner"], &held["ttl_ms"]), (&json!("alice"), &json!(60_000)));
        let token = held["token"].as_str().unwrap();

        let other = post("acquire/deploy/prod").await;
        let refused = other.expect(423);
        assert_eq!(other.header("content-type"), "application/problem+json");
        assert_eq!(
            (&refused["code"], &refused["outcome"]),
            (&json!("would_block"), &json!("none"))
        );
        assert_eq!(refused["holders"][0]["owner"], "alice");
        assert_eq!(refused["holders"][0]["token"], token);

        let renewed = post(&format!("renew/deploy/prod?token={token}&ttl=5m")).await.expect(200);
        assert!(renewed["expires_in_ms"].as_u64().unwrap() > 60_000, "{renewed}");
        assert_eq!(
            get(&format!("validate/deploy/prod?token={token}")).await.expect(200)["valid"],
            true
        );
        assert_eq!(get("show/deploy/prod").await.expect(200)["holders"][0]["owner"], "alice");
        assert_eq!(get("list?prefix=deploy/").await.expect(200)["items"][0]["name"], "deploy/prod");

        // A holder learns that it has lost the lock when it tries to renew.
        let force = format!("force-release/deploy/prod?token={token}&reason=gone");
        assert_eq!(post(&force).await.expect(200)["kind"], "LockForceRelease");
        let lost = post(&format!("renew/deploy/prod?token={token}")).await.expect(409);
        assert_eq!(lost["code"], "conflict");
        post(&format!("release/deploy/prod?token={token}")).await.expect(409);
        get(&format!("validate/deploy/prod?token={token}")).await.expect(409);

        let again = post("acquire/deploy/prod?wait=20s&owner=bob").await.expect(200);
        let newer = again["token"].as_str().unwrap();
        assert!(newer.parse::<u64>().unwrap() > token.parse().unwrap(), "{again}");
        let released = post(&format!("release/deploy/prod?token={newer}")).await.expect(200);
        assert_eq!((&released["released"], &released["remaining"]), (&json!(true), &json!(0)));
        assert_eq!(get("show/deploy/prod").await.expect(404)["code"], "not_found");
    }
}

mod long {
    use super::*;

    /// A retried renewal reports the current state, and an expired wait is reported as a timeout rather
    /// than as a lost session.
    #[tokio::test]
    async fn retried_renewals_and_expired_waits_report_the_current_state() {
        let dev = Dev::start();
        // The lease must last until the first renewal, even if the test or the node stalls.
        let token = acquire_token(&dev.lock, "a", "ttl=4s").await;
        let renew = format!("POST /v1/lock/renew/a?token={token}");
        let again = async || ask_with(&dev.lock, &renew, &[("Idempotency-Key", "one")], b"").await;
        again().await.expect(200);
        let held = ask(&dev.lock, "POST /v1/lock/acquire/a?wait=20s", b"").await.expect(200);
        assert_ne!(held["token"], token);
        again().await.expect(409);
        for _ in 0..4 {
            let line = "POST /v1/lock/acquire/a?ttl=3s&wait=1s";
            assert_eq!(ask(&dev.lock, line, b"").await.expect(423)["code"], "timeout");
        }
        let mut web = Web::open(&dev.lock).await;
        web.send_request("GET /v1/lock/events?from=99999999.0", &[], b"").await;
        web.read_until("event: gap").await;
    }
}
