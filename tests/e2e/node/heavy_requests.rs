//! Valid requests whose cost could grow with their size times the amount of stored data. In that
//! case, each would keep a role's thread busy for several times `CPU_TICKS_MAX`.

use dsync_harness::process::resp::Resp;
use dsync_harness::process::stats::Usage;
use dsync_harness::process::web::{self, Answer};
use dsync_harness::process::{Cluster, machines};
use futures::future::join_all;
use serde_json::{Value, json};

/// Two seconds of CPU time. Unlike the elapsed time, it does not depend on the machine's load.
const CPU_TICKS_MAX: u64 = 200;

async fn send_json(cluster: &Cluster, line: &str, body: &Value) -> Answer {
    let json = [("Content-Type", "application/json")];
    web::ask_with(&cluster.nodes[0].listen, line, &json, body.to_string().as_bytes()).await
}

async fn assert_low_cpu_use<T>(cluster: &Cluster, request: impl Future<Output = T>) -> T {
    let ticks = || Usage::of(cluster.nodes[0].pid().unwrap()).cpu_ticks;
    let before = ticks();
    let answer = request.await;
    let used = ticks() - before;
    assert!(used < CPU_TICKS_MAX, "the node used {used} ticks of CPU time");
    answer
}

#[tokio::test]
async fn a_long_filter_is_not_reprocessed_for_each_dead_letter() {
    let cluster = machines::start(1, "").await;
    let jobs = vec![json!({ "payload": "x", "max_attempts": 1 }); 1_000];
    send_json(&cluster, "POST /v1/queue/push-batch/q", &json!({ "jobs": jobs })).await.expect(200);
    let popped =
        send_json(&cluster, "POST /v1/queue/pop/q", &json!({ "max": 1_000 })).await.expect(200);
    let receipts = popped["items"].as_array().unwrap().iter().map(|job| job["receipt"].clone());
    let failure = json!({ "receipt": receipts.collect::<Value>(), "error": "Ошибка" });
    send_json(&cluster, "POST /v1/queue/nack/q", &failure).await.expect(200);

    let long = "Ж".repeat(450_000);
    for (route, parameters) in [
        ("GET /v1/queue/dlq-list/q", json!({ "error": long })),
        ("GET /v1/queue/search/q", json!({ "contains": long, "state": "dead" })),
    ] {
        let found = assert_low_cpu_use(&cluster, send_json(&cluster, route, &parameters)).await;
        assert_eq!(found.expect(200)["items"], json!([]));
    }
    let found =
        send_json(&cluster, "GET /v1/queue/dlq-list/q", &json!({ "error": "ОШИБКА" })).await;
    assert_eq!(found.expect(200)["items"].as_array().unwrap().len(), 10);
}

#[tokio::test]
async fn a_release_uses_little_cpu_when_many_waiters_share_the_holders_id() {
    let cluster = machines::start(1, "").await;
    let acquire = async |lock: &str, id: Option<&str>| {
        let parameters = json!({ "ttl": "1h", "wait": "1h", "poll": "1ms", "id": id });
        send_json(&cluster, &format!("POST /v1/lock/acquire/{lock}"), &parameters).await
    };
    acquire("a", None).await.expect(200);
    for _ in 0..20 {
        for waiter in join_all((0..25).map(|_| acquire("a", Some("job")))).await {
            waiter.expect(202);
        }
    }
    let held = acquire("b", Some("job")).await;
    acquire("b", None).await.expect(202);

    let token = json!({ "token": held.expect(200)["token"] });
    assert_low_cpu_use(&cluster, send_json(&cluster, "POST /v1/lock/release/b", &token))
        .await
        .expect(200);
}

#[tokio::test]
async fn failing_commands_of_a_transaction_do_not_each_read_a_large_value() {
    const COMMANDS: usize = 50_000;
    let cluster = machines::start(1, "").await;
    let mut redis = Resp::open(&cluster.nodes[0].listen).await;
    redis.call(["SET", "k", &"1".repeat(512 * 1024)]).await;
    redis.ask("MULTI").await;
    for _ in 0..COMMANDS / 1_000 {
        redis.send("INCRBYFLOAT k 1\r\nAPPEND k 1\r\n".repeat(500).as_bytes()).await;
        for _ in 0..1_000 {
            redis.reply().await;
        }
    }
    let replies = assert_low_cpu_use(&cluster, redis.ask("EXEC")).await;
    assert_eq!(replies.matches("-ERR").count() + replies.matches("-REFUSED").count(), COMMANDS);
}

#[tokio::test]
async fn a_huge_redrive_policy_is_refused_before_it_is_parsed() {
    let cluster = machines::start(1, "").await;
    let policy = json!({ "maxReceiveCount": 3, "other": vec![0; 100_000] }).to_string();
    let body = json!({ "QueueName": "q", "Attributes": { "RedrivePolicy": policy } }).to_string();
    let headers =
        [("X-Amz-Target", "AmazonSQS.CreateQueue"), ("Content-Type", "application/x-amz-json-1.0")];
    let answer = web::ask_with(&cluster.nodes[0].listen, "POST /", &headers, body.as_bytes()).await;
    assert!(answer.status == 400 && answer.text().contains("is longer than"), "{}", answer.text());
}
