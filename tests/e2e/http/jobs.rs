//! Job options and single-job verbs, through `dsctl` and HTTP, on both stores.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dsync_core::node::Role;
use dsync_harness::process::Run;
use dsync_harness::process::web::ask;
use serde_json::{Value, json};

use super::stores::{Nodes, Store};

struct Queues(Nodes);

impl Queues {
    async fn run(&self, words: &str) -> Run {
        let words: Vec<_> = std::iter::once("queue").chain(words.split(' ')).collect();
        self.0.cluster.dsctl(&words).await
    }

    async fn ok(&self, words: &str) -> Value {
        self.run(&format!("{words} -o json")).await.ok()
    }

    async fn run_expecting_exit(&self, words: &str, exit: i32) -> String {
        let run = self.run(words).await;
        run.expect(exit);
        run.stderr
    }

    async fn http(&self, request: &str, body: &str, status: u16) -> Value {
        let request = request.replacen(' ', " /v1/queue/", 1);
        let answer = ask(&self.0.addresses()[0], &request, body.as_bytes()).await;
        assert_eq!(answer.status, status, "{request}: {}", answer.json());
        answer.json()
    }

    async fn pop(&self, queue: &str) -> String {
        let popped = self.ok(&format!("pop {queue} --wait 30s")).await;
        popped["items"][0]["receipt"].as_str().unwrap().to_owned()
    }

    async fn push_file(&self, words: &str, content: &[u8]) -> Run {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        self.run(&format!("push {words} --jsonl {}", file.path().display())).await
    }
}

fn field_of_each_item(list: &Value, field: &str) -> Value {
    list["items"].as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

macro_rules! on_both_stores {
    ($($test:ident),*) => {
        on_both_stores!(@ raft Raft $($test)*);
        on_both_stores!(@ redis Redis $($test)*);
    };
    (@ $module:ident $store:ident $($test:ident)*) => {
        mod $module {$(
            #[tokio::test]
            async fn $test() {
                let nodes = super::Nodes::start(super::Role::Queue, super::Store::$store, 1).await;
                Box::pin(super::$test(&super::Queues(nodes))).await;
            }
        )*}
    };
}

on_both_stores!(
    a_producer_can_wait_for_the_result_of_its_job,
    force_release_takes_a_job_from_its_consumer,
    a_duplicate_job_id_is_handled_according_to_if_exists,
    queue_defaults_apply_to_omitted_options,
    an_empty_pop_names_the_limit_that_was_reached,
    jsonl_files_and_http_batches_are_parsed_alike,
    jobs_scheduled_for_the_same_time_keep_their_order
);

async fn a_producer_can_wait_for_the_result_of_its_job(q: &Queues) {
    let settle = async |verb: &str, flags: &str| {
        q.ok(&format!("{verb} q {} {flags}", q.pop("q").await)).await
    };
    let (done, _) = tokio::join!(q.run("push q x --wait 1m"), settle("ack", "--result 42"));
    assert_eq!(done.expect(0).stdout, "42\n");
    let dead = q.run_expecting_exit("push q x --wait 1m", 82);
    assert!(tokio::join!(dead, settle("reject", "--error broken")).0.contains("broken"));
    q.run_expecting_exit("push q x --id slow --wait 50ms", 75).await;
    assert_eq!(q.ok("job show q slow").await["retention_ms"], 3_600_000);
    assert_eq!(q.http("GET job-wait/q?id=slow&wait=10ms", "", 200).await["state"], "ready");
    q.http("GET job-wait/q?id=slow&wait=21s", "", 400).await;
    q.ok("job cancel q slow").await;
    q.run_expecting_exit("job wait q slow", 83).await;
    let ack = async {
        let body = json!({"receipt": q.pop("q").await, "result_base64": "AP8="});
        q.http("POST ack/q", &body.to_string(), 200).await
    };
    let (pushed, _) = tokio::join!(q.http("POST push/q?wait=20s", "x", 201), ack);
    assert_eq!(pushed["job"]["result_base64"], "AP8=");
}

async fn force_release_takes_a_job_from_its_consumer(q: &Queues) {
    for id in ["a", "b"] {
        q.ok(&format!("push q x --id {id}")).await;
    }
    let receipts = field_of_each_item(&q.ok("pop q -n 2 --lease 24h").await, "receipt");
    assert_eq!(field_of_each_item(&q.ok("peek q --state leased").await, "receipt"), receipts);
    let second = q.http("GET peek/q?state=leased&skip=1", "", 200).await;
    assert_eq!(field_of_each_item(&second, "id"), json!(["b"]));
    let receipt = receipts[0].as_str().unwrap();
    q.ok(&format!("progress q {receipt} half")).await;
    let job = q.ok("job show q a").await;
    assert_eq!((&job["progress"], &job["receipt"]), (&json!("half"), &receipts[0]));
    q.run_expecting_exit("job force-release q a --reason gone --receipt a:0", 73).await;
    q.ok(&format!("job force-release q a --reason gone --receipt {receipt}")).await;
    let job = q.ok("job show q a").await;
    assert_eq!((&job["state"], &job["attempts"]), (&json!("ready"), &json!(0)));
    assert!(job["errors"].to_string().contains("gone"), "{job}");
    q.run_expecting_exit(&format!("ack q {receipt}"), 73).await;
}

async fn a_duplicate_job_id_is_handled_according_to_if_exists(q: &Queues) {
    q.ok("push q one --id a").await;
    q.run_expecting_exit("push q two --id a --if-exists refuse", 73).await;
    let receipt = q.pop("q").await;
    q.ok(&format!("reject q {receipt}")).await;
    assert!(q.run_expecting_exit("push q two --id a", 0).await.contains("dead letter"));
    assert_eq!(q.ok("push q two --id a --if-exists replace").await["status"], "created");
    let receipt = q.pop("q").await;
    assert_eq!(q.ok("push q three --id a --if-exists again").await["status"], "follows");
    q.ok(&format!("ack q {receipt}")).await;
    assert_eq!(field_of_each_item(&q.ok("pop q --ack").await, "payload"), json!(["three"]));
    assert_eq!(q.ok("push q four --id a").await["status"], "duplicate");
    q.ok("delete q --confirm q").await;
    assert_eq!(q.ok("push q five --id a").await["status"], "created");
}

async fn queue_defaults_apply_to_omitted_options(q: &Queues) {
    assert_eq!(q.ok("create q --lease 7m --max-attempts 9").await["created"], true);
    assert_eq!(field_of_each_item(&q.ok("list").await, "queue"), json!(["q"]));
    // Neither a queue default nor the headers that the queue adds make a retry count as a new
    // request.
    let push = format!("push q {} --group g --time-limit 1h --request-id 7", "x".repeat(5_000));
    assert_eq!(q.ok(&push).await["status"], "created");
    q.ok(&push.replace("1h", "2h")).await;
    q.run_expecting_exit(&push.replace("xx", "yy"), 73).await;
    let job = &q.http("POST pop/q", "", 200).await["items"][0];
    assert_eq!((&job["lease_ms"], &job["max_attempts"]), (&json!(420_000), &json!(9)));
    q.ok("defaults q --unset lease").await;
    q.ok("push q x --max-attempts 5").await;
    let job = &q.ok("pop q").await["items"][0];
    assert_eq!((&job["lease_ms"], &job["max_attempts"]), (&json!(30_000), &json!(5)));
    q.http("POST pop/q?lease=0s", "", 400).await;
}

async fn an_empty_pop_names_the_limit_that_was_reached(q: &Queues) {
    for (queue, limit, words) in [
        ("a", "--max-in-flight 1 --max-per-group 0", "jobs in flight, 1"),
        ("b", "--rate 1/h --max-per-group 0", "rate of 1/h"),
        ("c", "--max-per-group 1", "jobs per group, 1"),
    ] {
        q.ok(&format!("limit {queue} {limit}")).await;
        for _ in 0..2 {
            q.ok(&format!("push {queue} x --group g")).await;
        }
        q.pop(queue).await;
        let said = q.run_expecting_exit(&format!("pop {queue}"), 66).await;
        assert!(said.contains(words), "{said}");
    }
    assert_eq!(q.ok("show c").await["waiting_for_group"], 1);
    assert_eq!(q.ok("limit b --max-jobs 5").await["limits"]["rate"], "1/h");
    q.ok("limit b --rate 1").await;
    assert_eq!(q.ok("show b").await["limits"]["rate"], "1/s");
}

async fn jsonl_files_and_http_batches_are_parsed_alike(q: &Queues) {
    let payload = r#"{"z": 123456789012345678901234567890,  "a": 1.10}"#;
    let job = format!(r#"{{"id":17,"priority":5.0,"payload":{payload}}}"#);
    let doomed = r#"{"payload":"x","delay":"5m","ttl_ms":60000}"#;
    let text = format!("\u{feff}{job}\r\n{doomed}\r\n{doomed}\r\n");
    let utf16: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let run = q.push_file("lines", &utf16).await;
    assert!(run.expect(0).stderr.contains("line 2: the time to live"), "{}", run.stderr);
    let batch =
        q.http("POST push-batch/batch", &format!(r#"{{"jobs":[{job},{doomed}]}}"#), 200).await;
    assert!(batch["items"][1]["note"].is_string() && batch["items"][0]["note"].is_null());
    for queue in ["lines", "batch"] {
        let job = q.ok(&format!("job show {queue} 17")).await;
        assert_eq!((&job["payload"], &job["priority"]), (&json!(payload), &json!(5)));
    }
    // The generated ids must end differently, because the jitter is derived from the end of an id.
    q.push_file("equal --request-id 1", "{\"payload\":1}\n".repeat(2).as_bytes()).await.expect(0);
    let ids = field_of_each_item(&q.ok("peek equal").await, "id");
    assert_ne!(ids[0].as_str().unwrap()[28..], ids[1].as_str().unwrap()[28..]);
    let bad = format!(r#"{{"jobs":[{job},{{"payload":1,"priority":1.5}}]}}"#);
    let refused = q.http("POST push-batch/batch", &bad, 400).await;
    assert!(refused["detail"].as_str().unwrap().starts_with("jobs[1]: priority"), "{refused}");
    let taken = r#"{"jobs":[{"id":17,"payload":1,"if_exists":"refuse"}]}"#;
    assert_eq!(q.http("POST push-batch/batch", taken, 409).await["code"], "job_exists");
}

async fn jobs_scheduled_for_the_same_time_keep_their_order(q: &Queues) {
    let lines: Vec<_> = (0..3_000).map(|n| json!({"payload": n}).to_string()).collect();
    let at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + Duration::from_secs(4);
    let words = format!("q --at {}", at.as_secs());
    q.push_file(&words, lines.join("\n").as_bytes()).await.expect(0);
    let mut next = 0;
    while next < lines.len() {
        let popped = q.ok("pop q -n 1000 --wait 30s --lease 1h").await;
        for job in popped["items"].as_array().unwrap() {
            assert_eq!(job["payload"], next.to_string());
            next += 1;
        }
    }
}
