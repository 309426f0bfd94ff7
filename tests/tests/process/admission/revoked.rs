//! A request ends with its token.

use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_tests::process::local::wait_until;
use dsync_tests::process::resp::frame;
use rustix::process::Signal;

use super::{Nodes, dsctl, send, token_of};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_ends_and_nothing_goes_to_it_afterwards() {
    let nodes = Nodes::closed().await;
    let token = nodes.create("gone --role writer").await;
    let held = nodes.as_admin("POST /v1/lock/acquire/a?ttl=1h").await;
    nodes.as_admin("POST /v1/queue/push/later?id=a&delay=1h < x").await;
    nodes.as_admin("POST /v1/cache/load/k?lease=1h").await;
    let mut events = send(nodes.entry(), &token, "GET /v1/lock/events", &[]).await;
    events.until("events of locks").await;
    let mut waits = Vec::new();
    for request in [
        "POST /v1/queue/pop/q?wait=20s&ack=true",
        r#"SQS ReceiveMessage < {"QueueUrl": "q", "WaitTimeSeconds": 20}"#,
        "GET /v1/queue/job-wait/later?id=a&wait=20s",
        "POST /v1/cache/load/k?wait=20s",
        "POST /v1/lock/acquire/a?ttl=24h&wait=1h&field=token",
    ] {
        waits.push((request, send(nodes.entry(), &token, request, &[]).await));
    }
    let waiters =
        async || nodes.as_admin("GET /v1/lock/show/a").await["waiters"].as_array().unwrap().len();
    wait_until("the waiter", async || (waiters().await == 1).then_some(())).await;

    nodes.revoke("gone", &token).await;
    for (request, mut wait) in waits {
        let answer = wait.answer().await.unwrap();
        assert!(answer.text().contains("revoked or has expired"), "{request}: {}", answer.text());
    }
    wait_until("the waiter to be gone", async || (waiters().await == 0).then_some(())).await;
    nodes
        .as_admin(&format!("POST /v1/lock/release/a?token={}", held["token"].as_str().unwrap()))
        .await;
    assert_eq!(nodes.ask(&token_of(Right::Reader), "GET /v1/lock/show/a").await.status, 404);
    assert!(!events.end().await.contains("released"));
    nodes.as_admin("POST /v1/queue/push/q < x").await;
    assert_eq!(nodes.as_admin("POST /v1/queue/pop/q?wait=20s").await["items"][0]["attempt"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_of_redis_that_waits_gets_no_value() {
    let nodes = Nodes::closed().await;
    let token = nodes.create("gone --role writer").await;
    let mut client = nodes.redis(&token).await;
    client.expect(&[("SET k secret", "+OK")]).await;
    let cache = nodes.of(Role::Cache);
    cache.signal(Signal::STOP);
    client.send(&frame(["GET", "k"])).await;
    nodes.token_command("revoke gone --timeout 1s").await;
    wait_until("the token to be refused", async || {
        (nodes.ask(&token, "GET /v1/whoami").await.status == 401).then_some(())
    })
    .await;
    cache.signal(Signal::CONT);
    assert_eq!(client.reply().await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_is_withdrawn_although_its_lease_is_long() {
    let nodes = Nodes::closed().await;
    let token = nodes.create("gone --role writer").await;
    let share = async |lock: &str| {
        let acquire = format!("POST /v1/lock/acquire/{lock}?shared&ttl=24h");
        nodes.as_admin(&acquire).await;
        nodes.ask(&token, &acquire).await.expect(200)["token"].as_str().unwrap().to_owned()
    };
    let line = format!("POST /v1/lock/convert/a?to=exclusive&wait=20s&token={}", share("a").await);
    let _by_http = send(nodes.entry(), &token, &line, &[("Idempotency-Key", "k")]).await;
    let line = format!("lock convert b --to exclusive --wait 1h --token {}", share("b").await);
    let mut command = dsctl::command(nodes.entry(), &line.split(' ').collect::<Vec<_>>());
    command.env("DSCTL_TOKEN", &token);
    let by_dsctl = tokio::spawn(dsctl::run_command(command));
    let waiting = async || {
        nodes.as_admin("GET /v1/lock/list?waiting").await["items"].as_array().unwrap().len()
    };
    wait_until("both to wait", async || (waiting().await == 2).then_some(())).await;
    nodes.revoke("gone", &token).await;
    by_dsctl.await.unwrap();
    wait_until("both to be withdrawn", async || (waiting().await == 0).then_some(())).await;
    let shown = nodes.as_admin("GET /v1/lock/show/b").await;
    assert_eq!(shown["holders"].as_array().unwrap().len(), 2);
}
