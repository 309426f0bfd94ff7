//! Revoking a token ends the pending requests that were made with it.

use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::resp::frame;
use rustix::process::Signal;

use super::{Nodes, dsctl, send, token_with_right};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_token_ends_its_waits_and_they_get_no_lock_or_job() {
    let nodes = Nodes::start_closed().await;
    let token = nodes.create_token("gone --role writer").await;
    let held = nodes.ask_as_admin("POST /v1/lock/acquire/a?ttl=1h").await;
    nodes.ask_as_admin("POST /v1/queue/push/later?id=a&delay=1h < x").await;
    nodes.ask_as_admin("POST /v1/cache/load/k?lease=1h").await;
    let mut events = send(nodes.entry_address(), &token, "GET /v1/lock/events", &[]).await;
    events.read_until("events of locks").await;
    let mut waits = Vec::new();
    for request in [
        "POST /v1/queue/pop/q?wait=20s&ack=true",
        r#"SQS ReceiveMessage < {"QueueUrl": "q", "WaitTimeSeconds": 20}"#,
        "GET /v1/queue/job-wait/later?id=a&wait=20s",
        "POST /v1/cache/load/k?wait=20s",
        "POST /v1/lock/acquire/a?ttl=24h&wait=1h&field=token",
    ] {
        waits.push((request, send(nodes.entry_address(), &token, request, &[]).await));
    }
    let waiters = async || {
        nodes.ask_as_admin("GET /v1/lock/show/a").await["waiters"].as_array().unwrap().len()
    };
    wait_until("the waiter", async || (waiters().await == 1).then_some(())).await;

    nodes.revoke_token("gone", &token).await;
    for (request, mut wait) in waits {
        let answer = wait.read_response().await.unwrap();
        assert!(answer.text().contains("revoked or has expired"), "{request}: {}", answer.text());
    }
    wait_until("the waiter to be gone", async || (waiters().await == 0).then_some(())).await;
    nodes
        .ask_as_admin(&format!("POST /v1/lock/release/a?token={}", held["token"].as_str().unwrap()))
        .await;
    assert_eq!(
        nodes.ask(&token_with_right(Right::Reader), "GET /v1/lock/show/a").await.status,
        404
    );
    assert!(!events.end().await.contains("released"));
    nodes.ask_as_admin("POST /v1/queue/push/q < x").await;
    assert_eq!(nodes.ask_as_admin("POST /v1/queue/pop/q?wait=20s").await["items"][0]["attempt"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_token_withdraws_its_waiting_lock_conversions() {
    let nodes = Nodes::start_closed().await;
    let token = nodes.create_token("gone --role writer").await;
    let share = async |lock: &str| {
        let acquire = format!("POST /v1/lock/acquire/{lock}?shared&ttl=24h");
        nodes.ask_as_admin(&acquire).await;
        nodes.ask(&token, &acquire).await.expect(200)["token"].as_str().unwrap().to_owned()
    };
    let line = format!("POST /v1/lock/convert/a?to=exclusive&wait=20s&token={}", share("a").await);
    let _by_http = send(nodes.entry_address(), &token, &line, &[("Idempotency-Key", "k")]).await;
    let line = format!("lock convert b --to exclusive --wait 1h --token {}", share("b").await);
    let mut command = dsctl::command(nodes.entry_address(), &line.split(' ').collect::<Vec<_>>());
    command.env("DSCTL_TOKEN", &token);
    let by_dsctl = tokio::spawn(dsctl::run_command(command));
    let waiting = async || {
        nodes.ask_as_admin("GET /v1/lock/list?waiting").await["items"].as_array().unwrap().len()
    };
    wait_until("both to wait", async || (waiting().await == 2).then_some(())).await;
    nodes.revoke_token("gone", &token).await;
    by_dsctl.await.unwrap();
    wait_until("both to be withdrawn", async || (waiting().await == 0).then_some(())).await;
    let shown = nodes.ask_as_admin("GET /v1/lock/show/b").await;
    assert_eq!(shown["holders"].as_array().unwrap().len(), 2);
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_pending_redis_command_gets_no_value_after_its_token_is_revoked() {
        let nodes = Nodes::start_closed().await;
        let token = nodes.create_token("gone --role writer").await;
        let mut client = nodes.redis_client(&token).await;
        client.expect(&[("SET k secret", "+OK")]).await;
        let cache = nodes.node_with_role(Role::Cache);
        cache.signal(Signal::STOP);
        client.send(&frame(["GET", "k"])).await;
        nodes.run_token_command("revoke gone --timeout 1s").await;
        wait_until("the token to be refused", async || {
            (nodes.ask(&token, "GET /v1/whoami").await.status == 401).then_some(())
        })
        .await;
        cache.signal(Signal::CONT);
        assert_eq!(client.reply().await, "");
    }
}
