//! Job queues over HTTP.

use dsync_harness::process::Dev;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::{Web, ask, ask_with};
use serde_json::{Value, json};

async fn post(dev: &Dev, line: &str, body: &str) -> dsync_harness::process::web::Answer {
    ask(&dev.lock, &format!("POST /v1/queue/{line}"), body.as_bytes()).await
}

async fn stats(dev: &Dev, queue: &str) -> Value {
    ask(&dev.lock, &format!("GET /v1/queue/stats/{queue}"), b"").await.expect(200)
}

mod basic {
    use super::*;

    #[tokio::test]
    async fn a_job_is_pushed_popped_retried_and_acknowledged() {
        let dev = Dev::start();
        let pushed = post(&dev, "push/mails?id=m-1&priority=3&header.to=ann", "hello ann").await;
        assert_eq!(pushed.expect(201)["status"], "created");
        assert_eq!(
            post(&dev, "push/mails?id=m-1", "again").await.expect(200)["status"],
            "duplicate"
        );
        let popped = post(&dev, "pop/mails?wait=20s&lease=1m", "").await.expect(200);
        let job = &popped["items"][0];
        assert_eq!((&job["payload"], &job["headers"]["to"]), (&json!("hello ann"), &json!("ann")));
        let receipt = job["receipt"].as_str().unwrap();
        let extended = post(&dev, &format!("extend/mails?receipt={receipt}&lease=5m"), "").await;
        assert_eq!(extended.expect(200)["items"][0]["result"], "done");
        post(&dev, &format!("nack/mails?receipt={receipt}&error=later&delay=0"), "")
            .await
            .expect(200);
        let again = post(&dev, "pop/mails?wait=20s", "").await.expect(200);
        assert_eq!(
            (&again["items"][0]["attempt"], &again["items"][0]["last_error"]),
            (&json!(2), &json!("later"))
        );
        // The receipt of the first delivery is no longer valid.
        let stale = post(&dev, &format!("ack/mails?receipt={receipt}"), "").await.expect(409);
        assert_eq!(stale["code"], "stale_receipt");
        let receipts = json!({"receipt": [receipt, again["items"][0]["receipt"]]});
        let acked = post(&dev, "ack/mails", &receipts.to_string()).await.expect(200);
        assert_eq!(
            (&acked["items"][0]["result"], &acked["items"][1]["result"]),
            (&json!("stale"), &json!("done"))
        );
        let empty = post(&dev, "pop/mails", "").await.expect(200);
        assert_eq!(empty["items"], json!([]));
        assert_eq!(stats(&dev, "mails").await["totals"]["acked"], 1);
    }

    #[tokio::test]
    async fn a_plus_in_an_id_needs_no_encoding() {
        let dev = Dev::start();
        let pushed = post(&dev, "push/q?id=ann+news@example.org&header.to=a+b", "x").await;
        assert_eq!(pushed.expect(201)["id"], "ann+news@example.org");
        post(&dev, "push/q?id=ann%20news", "x").await.expect(400);
        let job = &post(&dev, "pop/q?wait=20s", "").await.expect(200)["items"][0];
        assert_eq!(job["headers"]["to"], "a b", "in a text it is a blank");
        let receipt = job["receipt"].as_str().unwrap();
        post(&dev, &format!("ack/q?receipt={receipt}"), "").await.expect(200);
    }

    /// An invalid request must be refused before it does anything irreversible.
    #[tokio::test]
    async fn an_invalid_pop_or_purge_is_refused_before_it_removes_jobs() {
        let dev = Dev::start();
        post(&dev, "push/q", "x").await.expect(201);
        post(&dev, "pop/q?ack&field=payload&wait=5s", "").await.expect(400);
        let purge = "POST /v1/queue/purge/q?confirm=q";
        ask_with(&dev.queue, purge, &[("Idempotency-Key", "one")], b"").await.expect(400);
        assert_eq!(post(&dev, "pop/q?wait=5s", "").await.expect(200)["items"][0]["payload"], "x");
        let field = ask(&dev.queue, "POST /v1/queue/push/q?field=typo", b"y").await.expect(400);
        assert_eq!(field["outcome"], "done", "it was pushed");
    }

    #[tokio::test]
    async fn many_jobs_in_a_retried_batch_are_pushed_only_once() {
        let dev = Dev::start();
        let jobs = json!({"jobs": [{"payload": "a", "id": "one"}, {"payload_base64": "/w=="}, {"payload": "c"}]});
        let push = async || {
            let line = "POST /v1/queue/push-batch/q";
            let key = [("Idempotency-Key", "batch")];
            ask_with(&dev.queue, line, &key, jobs.to_string().as_bytes()).await.expect(200)
        };
        let first = push().await;
        assert_eq!(first["items"].as_array().unwrap().len(), 3, "{first}");
        assert!(first["items"].as_array().unwrap().iter().all(|one| one["status"] == "created"));
        assert_eq!(push().await, first, "a repetition has the first answer");
        let all = post(&dev, "pop/q?max=10&wait=20s", "").await.expect(200);
        assert_eq!(all["items"].as_array().unwrap().len(), 3, "{all}");
        assert_eq!(all["items"][1]["payload_base64"], "/w==");
        let wrong = json!({"jobs": [{"payload": "a"}, {"paylod": "b"}]}).to_string();
        let refused = post(&dev, "push-batch/q", &wrong).await.expect(400);
        assert!(
            refused["detail"].as_str().unwrap().contains("jobs[1]: unknown parameter \"paylod\""),
            "{refused}"
        );
    }

    /// A program may use one idempotency key for all the requests of a run.
    #[tokio::test]
    async fn one_idempotency_key_can_be_used_for_two_queues() {
        let dev = Dev::start();
        let pop = async |queue: &str, key: &str| {
            let line = format!("POST /v1/queue/pop/{queue}?wait=5s");
            let popped = ask_with(&dev.queue, &line, &[("Idempotency-Key", key)], b"").await;
            popped.expect(200)["items"][0]["payload"].clone()
        };
        for round in 0..50 {
            for queue in ["a", "b"] {
                post(&dev, &format!("push/{queue}"), queue).await.expect(201);
            }
            let key = round.to_string();
            let both = tokio::join!(pop("a", &key), pop("b", &key));
            assert_eq!(both, (json!("a"), json!("b")));
        }
    }

    #[tokio::test]
    async fn a_job_goes_to_the_next_consumer_if_a_waiting_one_disconnects() {
        let dev = Dev::start();
        post(&dev, "push/q?delay=1d", "later").await.expect(201);
        let mut gone = Web::open(&dev.lock).await;
        gone.send_request("POST /v1/queue/pop/q?wait=20s&lease=1h", &[], b"").await;
        // Send a request to the same node, so that the pop has arrived before the client
        // disconnects.
        ask(&dev.lock, "GET /v1/queue/stats/q", b"").await.expect(200);
        drop(gone);
        post(&dev, "push/q", "now").await.expect(201);
        let popped = post(&dev, "pop/q?wait=20s", "").await.expect(200);
        assert_eq!(
            (&popped["items"][0]["payload"], &popped["items"][0]["attempt"]),
            (&json!("now"), &json!(1))
        );
    }

    #[tokio::test]
    async fn queues_can_be_limited_paused_redriven_and_deleted() {
        let dev = Dev::start();
        let limits = post(&dev, "limit/q?max_jobs=1", "").await.expect(200);
        assert_eq!(limits["limits"]["max_jobs"], 1);
        post(&dev, "push/q?max_attempts=1", "a").await.expect(201);
        let full = post(&dev, "push/q", "b").await;
        assert_eq!((full.status, full.header("retry-after")), (429, "1"), "{}", full.text());
        assert_eq!(full.json()["code"], "queue_full");
        post(&dev, "pause/q?reason=maintenance", "").await.expect(200);
        assert_eq!(post(&dev, "pop/q", "").await.expect(200)["paused"], "maintenance");
        post(&dev, "resume/q", "").await.expect(200);
        let job = post(&dev, "pop/q?wait=20s", "").await.expect(200);
        let receipt = job["items"][0]["receipt"].as_str().unwrap();
        post(&dev, &format!("reject/q?receipt={receipt}&error=bad"), "").await.expect(200);
        let dead = ask(&dev.lock, "GET /v1/queue/dlq-list/q", b"").await.expect(200);
        assert_eq!(dead["items"][0]["errors"], json!(["bad"]));
        assert_eq!(post(&dev, "dlq-redrive/q?all", "").await.expect(200)["jobs"], 1);
        wait_until("the job to be back", async || {
            (stats(&dev, "q").await["ready"] == 1).then_some(())
        })
        .await;
        let peeked = ask(&dev.lock, "GET /v1/queue/peek/q", b"").await.expect(200);
        assert_eq!(peeked["items"][0]["payload"], "a");
        post(&dev, "delete/q?confirm=other", "").await.expect(400);
        post(&dev, "delete/q?confirm=q", "").await.expect(200);
        ask(&dev.lock, "GET /v1/queue/stats/q", b"").await.expect(404);
    }
}
