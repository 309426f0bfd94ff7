//! Waiting for locks over HTTP: short leases, retries, and owners that span several requests.

use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::{Answer, Web, ask, ask_with};
use dsync_harness::process::{Background, Cluster, Dev, Leader};
use serde_json::{Value, json};

use super::locks::{acquire_token, waiters};

/// The lease of a request while it waits for a lock.
const WAITING_LEASE_MS: u64 = 10_000;

async fn post(node: &str, line: &str) -> Answer {
    ask(node, &format!("POST /v1/lock/{line}"), b"").await
}

async fn post_with_key(node: &str, key: &str, line: &str) -> Answer {
    ask_with(node, &format!("POST /v1/lock/{line}"), &[("Idempotency-Key", key)], b"").await
}

async fn first_holder(node: &str, lock: &str) -> Value {
    ask(node, &format!("GET /v1/lock/show/{lock}"), b"").await.expect(200)["holders"][0].clone()
}

async fn wait_for_waiters(node: &str, lock: &str, count: usize) {
    let is_so = async || (waiters(node, lock).await.len() == count).then_some(());
    wait_until("the requests to wait", is_so).await;
}

#[tokio::test]
async fn a_ticket_gets_its_full_lease_only_when_a_poll_reports_the_grant() {
    let node = &Dev::start();
    let node = &node.lock;
    for confirm in [false, true] {
        let first = acquire_token(node, "a", "ttl=5m").await;
        let ticket = post(node, "acquire/a?ttl=1h&wait=1h&poll=0&owner=slow").await.expect(202);
        assert!(ticket["poll_within_ms"].as_u64().unwrap() <= WAITING_LEASE_MS, "{ticket}");
        post(node, &format!("release/a?token={first}")).await.expect(200);
        let unknowing = first_holder(node, "a").await;
        assert_eq!(unknowing["owner"], "slow");
        assert!(unknowing["expires_in_ms"].as_u64().unwrap() <= WAITING_LEASE_MS, "{unknowing}");
        let session = ticket["session"].as_str().unwrap();
        let held = post(node, &format!("ticket/{session}?confirm={confirm}")).await.expect(200);
        assert_eq!(held["expires_in_ms"].as_u64().unwrap() <= WAITING_LEASE_MS, confirm, "{held}");
        post(node, &format!("cancel/{session}")).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_at_another_node_keeps_its_position_in_the_wait_queue() {
    let mut cluster = Cluster::start(3).await;
    let Leader { at, .. } = cluster.wait_for_leader().await;
    let [dies, lives] = [1, 2].map(|next| cluster.nodes[(at + next) % 3].listen.clone());
    let first = acquire_token(&lives, "a", "ttl=5m").await;
    let mut cut = Web::open(&dies).await;
    let line = "POST /v1/lock/acquire/a?ttl=10m&wait=1h&owner=me";
    cut.send_request(line, &[("Idempotency-Key", "k")], b"").await;
    wait_for_waiters(&lives, "a", 1).await;
    cluster.nodes[(at + 1) % 3].kill();
    post(&lives, "acquire/a?wait=1h&poll=0&owner=later").await.expect(202);
    // The retry asks only for the rest of its wait, which is too short to need a ticket.
    let again = post_with_key(&lives, "k", "acquire/a?ttl=10m&wait=20s&owner=me");
    let (again, ()) = tokio::join!(again, async {
        assert_eq!(waiters(&lives, "a").await.len(), 2);
        post(&lives, &format!("release/a?token={first}")).await.expect(200);
    });
    let held = again.expect(200);
    assert_eq!((&held["owner"], &held["ttl_ms"]), (&json!("me"), &json!(600_000)), "{held}");
}

/// A renewal must apply to the re-entry level of the confirmed ticket, not to another level of the
/// lock. The same holds for the release.
#[tokio::test]
async fn renewing_a_reentered_lock_extends_the_level_of_the_confirmed_ticket() {
    let dev = Dev::start();
    let node = &dev.lock;
    let a = acquire_token(node, "a", "id=me&ttl=1h").await;
    let b = acquire_token(node, "b", "ttl=1h").await;
    let ticket = post(node, "acquire?names=a&names=b&id=me&wait=1h&poll=0").await.expect(202);
    post(node, &format!("release/b?token={b}")).await.expect(200);
    let session = ticket["session"].as_str().unwrap();
    post(node, &format!("ticket/{session}?confirm")).await.expect(200);
    post(node, &format!("renew/a?token={a}&ttl=1h")).await.expect(200);
    let other = first_holder(node, "b").await;
    assert!(other["expires_in_ms"].as_u64().unwrap() > 3_000_000, "{other}");
}

#[tokio::test]
async fn a_wounded_holder_is_promised_only_the_grace_period() {
    let dev = Dev::start();
    let node = &dev.lock;
    acquire_token(node, "age", "id=old&ttl=1h").await;
    let young = acquire_token(node, "a", "ttl=1h&policy=wound-wait").await;
    let ticket = post(node, "acquire/a?id=old&policy=wound-wait&wait=1h&poll=0").await.expect(202);
    assert_eq!(ticket["preempted"][0]["token"], young.as_str(), "{ticket}");
    for line in ["GET /v1/lock/validate", "POST /v1/lock/renew"] {
        let answer = ask(node, &format!("{line}/a?token={young}"), b"").await;
        let is_short = || answer.expect(200)["expires_in_ms"].as_u64().unwrap() <= 2_000;
        assert!(answer.status == 409 || is_short(), "{}", answer.text());
    }
}

/// `curl -f` and `raise_for_status` would take a ticket for a grant.
#[tokio::test]
async fn a_wait_without_the_poll_parameter_gets_no_ticket() {
    let dev = Dev::start();
    acquire_token(&dev.lock, "a", "ttl=22s").await;
    let mut web = Web::open(&dev.lock).await;
    web.send_request("POST /v1/lock/acquire/a?ttl=1h&wait=1h", &[], b"").await;
    assert_eq!(web.read_response().await.unwrap().expect(200)["kind"], "LockGrant");
}

#[tokio::test]
async fn a_retry_may_ask_for_a_longer_wait() {
    let dev = Dev::start();
    let first = post_with_key(&dev.lock, "k", "acquire/a?wait=5s").await.expect(200);
    let again = post_with_key(&dev.lock, "k", "acquire/a?wait=1h").await.expect(200);
    assert_eq!(first["token"], again["token"]);
}

/// `curl -f … && deploy` would mistake a ticket for a grant.
#[tokio::test]
async fn a_request_for_one_field_never_gets_a_ticket() {
    let dev = Dev::start();
    let first = acquire_token(&dev.lock, "a", "ttl=1s").await;
    let held = post(&dev.lock, "acquire/a?wait=1h&poll=0&field=token").await;
    assert_eq!(held.status, 200, "{}", held.text());
    assert!(held.text().trim().parse::<u64>().unwrap() > first.parse().unwrap());
}

#[tokio::test]
async fn an_idempotency_key_is_refused_for_a_different_request_or_a_lost_grant() {
    let dev = Dev::start();
    let node = &dev.lock;
    let is_refused = async |key, line| {
        assert_eq!(
            post_with_key(node, key, line).await.expect(409)["code"],
            "request_id_reused",
            "{line}"
        );
    };
    post_with_key(node, "shared", "acquire/s?shared").await.expect(200);
    is_refused("shared", "acquire/s?field=token").await;
    post_with_key(node, "exclusive", "acquire/x").await.expect(200);
    is_refused("exclusive", "acquire/x?shared").await;
    post_with_key(node, "waits", "acquire/x?wait=1h&poll=0").await.expect(202);
    is_refused("waits", "acquire/s?wait=1h&poll=0").await;
    is_refused("waits", "acquire/x?wait=1h&poll=0&shared").await;
    post_with_key(node, "waits", "acquire/x?wait=1h&poll=0").await.expect(202);

    let both = "acquire?names=a&names=b&ttl=5m";
    let held = post_with_key(node, "both", both).await.expect(200);
    post_with_key(node, "both", both).await.expect(200);
    let token = held["items"][0]["token"].as_str().unwrap();
    post(node, &format!("force-release/a?token={token}&reason=test")).await.expect(200);
    assert_eq!(post_with_key(node, "both", both).await.expect(410)["code"], "session_expired");
}

/// Sessions and tokens are easily mixed up.
#[tokio::test]
async fn the_session_of_another_client_cannot_be_used_as_a_ticket() {
    let dev = Dev::start();
    let _run = Background::start(&dev.lock, &["lock", "run", "a", "--", "sleep", "600"]);
    let shown = async || {
        let shown = ask(&dev.lock, "GET /v1/lock/show/a", b"").await;
        (shown.status == 200).then(|| shown.json()["holders"][0].clone())
    };
    let before = wait_until("the command to hold the lock", shown).await;
    for route in ["cancel", "ticket"] {
        let line = format!("{route}/{}", before["session"].as_str().unwrap());
        assert_eq!(post(&dev.lock, &line).await.expect(409)["code"], "conflict");
    }
    assert_eq!(first_holder(&dev.lock, "a").await["token"], before["token"]);
}

#[tokio::test]
async fn requests_with_one_id_are_one_owner() {
    let dev = Dev::start();
    let node = &dev.lock;
    let a = acquire_token(node, "a", "id=A&owner=ann&ttl=5m").await;
    acquire_token(node, "b", "id=B&owner=bob&ttl=5m").await;
    post(node, "acquire/b?id=A&owner=ann&wait=1h&poll=0").await.expect(202);
    for wait in ["20s", "1h"] {
        let refused =
            post(node, &format!("acquire/a?id=B&owner=bob&wait={wait}")).await.expect(409);
        assert_eq!(refused["code"], "deadlock");
        assert_eq!(refused["cycle"].as_array().unwrap().len(), 2, "{refused}");
    }
    assert_eq!(acquire_token(node, "a", "id=A&owner=ann").await, a);
    post(node, "acquire/a?id=A&owner=bob").await.expect(423);
    post(node, "acquire/a?id=C").await.expect(423);
}

#[tokio::test]
async fn a_chain_of_ids_nests_requests_whatever_their_owner_labels() {
    let dev = Dev::start();
    let acquire = async |chain: &str, line: &str| {
        let line = format!("POST /v1/lock/acquire/{line}");
        ask_with(&dev.lock, &line, &[("Dsync-Lock-Chain", chain)], b"").await
    };
    let [a, b, in_a, in_b] = ["a", "b", "c", "d"].map(|digit| digit.repeat(32));
    acquire(&a, "a?ttl=5m&owner=ann").await.expect(200);
    acquire(&b, "b?ttl=5m&owner=bob").await.expect(200);
    acquire(&format!("{a}, {in_a}"), "b?wait=1h&poll=0").await.expect(202);
    let refused = acquire(&format!("{b},{in_b}"), "a?wait=1h&poll=0").await.expect(409);
    assert_eq!(refused["code"], "deadlock");
    for malformed in ["1", &"x".repeat(32), &format!("{a},")] {
        acquire(malformed, "c").await.expect(400);
    }
}

#[tokio::test]
async fn a_proxied_request_with_an_idempotency_key_but_no_owner_logs_a_warning() {
    let dev = Dev::start();
    let headers = [("Idempotency-Key", "nightly"), ("X-Forwarded-For", "192.0.2.7")];
    let is_warned = || dev.log_contents().contains("an Idempotency-Key and no owner");
    ask_with(&dev.lock, "POST /v1/lock/acquire/a?owner=host7", &headers, b"").await.expect(200);
    assert!(!is_warned());
    ask_with(&dev.lock, "POST /v1/lock/acquire/b", &headers, b"").await.expect(200);
    wait_until("the warning", async || is_warned().then_some(())).await;
}

#[tokio::test]
async fn a_replayed_refusal_says_that_the_lock_was_busy_at_the_first_attempt() {
    let dev = Dev::start();
    let node = &dev.lock;
    let token = acquire_token(node, "a", "ttl=1h").await;
    // After this many refused acquires, the node stores further refusals without the lock's
    // holders.
    let mut web = Web::open(node).await;
    for _ in 0..1_001 {
        web.send_request("POST /v1/lock/acquire/a", &[], b"").await;
        assert_eq!(web.read_response().await.unwrap().status, 423);
    }
    post_with_key(node, "acquire", "acquire/a").await.expect(423);
    post(node, &format!("release/a?token={token}")).await.expect(200);
    let again = post_with_key(node, "acquire", "acquire/a").await.text();
    assert!(again.contains("a was busy when this request was first made"), "{again}");
}

#[tokio::test]
async fn a_repeated_release_names_the_current_holder() {
    let dev = Dev::start();
    let first = post_with_key(&dev.lock, "k", "release/a?token=99").await.text();
    assert!(first.contains("nobody holds it"), "{first}");
    acquire_token(&dev.lock, "a", "ttl=1h&owner=ann").await;
    let again = post_with_key(&dev.lock, "k", "release/a?token=99").await.text();
    assert!(again.contains("it is held by ann"), "{again}");
}

async fn last_log_index(node: &str) -> Option<u64> {
    let status = ask(node, "GET /v1/raft/status?role=lock", b"").await.expect(200);
    status["last_log_index"].as_str()?.parse().ok()
}

/// The clients send a key with every request, and are ready to wait with a ticket.
#[tokio::test]
async fn a_grant_or_a_ticket_takes_one_log_entry() {
    const ROUNDS: u64 = 20;
    let dev = Dev::start();
    let node = &dev.lock;
    acquire_token(node, "held", "ttl=1h").await;
    for (case, (line, status)) in [
        ("acquire/free?ttl=1h", 200),
        ("acquire/free?ttl=1h&wait=1h&poll=0", 200),
        ("acquire/held?ttl=1h&wait=1h&poll=0", 202),
    ]
    .into_iter()
    .enumerate()
    {
        let before = last_log_index(node).await.unwrap();
        for round in 0..ROUNDS {
            let answer = post_with_key(node, &format!("{case}-{round}"), line).await.expect(status);
            post(node, &format!("cancel/{}", answer["session"].as_str().unwrap()))
                .await
                .expect(200);
        }
        // The leader also appends entries of its own, such as ticks.
        let entries = last_log_index(node).await.unwrap() - before;
        assert!(entries < 3 * ROUNDS, "{entries} entries for {ROUNDS} rounds of {line}");
    }
}

#[tokio::test]
async fn a_poll_returns_a_grant_that_needed_no_wait() {
    let dev = Dev::start();
    let first = post(&dev.lock, "acquire/a?ttl=1h&wait=1h&poll=0").await.expect(200);
    let poll = format!("ticket/{}", first["session"].as_str().unwrap());
    assert_eq!(post(&dev.lock, &poll).await.expect(200)["token"], first["token"]);
}

#[tokio::test]
async fn a_repeated_request_gets_its_earlier_grant_only_while_that_is_held() {
    let dev = Dev::start();
    let node = &dev.lock;
    for (key, line) in [("now", "acquire/a?ttl=1h"), ("later", "acquire/a?ttl=1h&wait=1h&poll=0")] {
        let first = post_with_key(node, key, line).await.expect(200);
        let token = first["token"].as_str().unwrap();
        assert_eq!(post_with_key(node, key, line).await.expect(200)["token"], token);
        post(node, &format!("release/a?token={token}")).await.expect(200);
        assert_eq!(post_with_key(node, key, line).await.expect(410)["code"], "session_expired");
    }
}

mod long {
    use super::*;

    /// A proxy may keep the connection of a caller that has died.
    #[tokio::test]
    async fn a_grant_during_a_poll_with_confirm_has_the_short_lease_until_it_is_renewed() {
        let dev = Dev::start();
        let node = &dev.lock;
        // The first holder's lease ends while the poll is open, and between two renewals of the ticket.
        // It must also last until the next request is queued, even if the test or the node stalls.
        acquire_token(node, "a", "ttl=4300ms").await;
        let ticket = post(node, "acquire/a?ttl=1h&wait=1h&poll=0").await.expect(202);
        let session = ticket["session"].as_str().unwrap();
        let held = post(node, &format!("ticket/{session}?confirm")).await.expect(200);
        assert!(held["expires_in_ms"].as_u64().unwrap() <= WAITING_LEASE_MS, "{held}");
        assert!(
            first_holder(node, "a").await["expires_in_ms"].as_u64().unwrap() <= WAITING_LEASE_MS
        );
        let renewed =
            post(node, &format!("renew/a?ttl=1h&token={}", held["token"].as_str().unwrap())).await;
        assert_eq!(renewed.expect(200)["expires_in_ms"], 3_600_000);
    }
}
