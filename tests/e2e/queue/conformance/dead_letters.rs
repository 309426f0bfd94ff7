//! Finding failed jobs and acting on them, with the library and with `dsctl`.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use dsync_harness::process::Run;
use futures::future::try_join_all;
use serde_json::{Value, json};

use super::cluster::{Deployment, SOON};
use super::library::{Library, job};

/// Creates dead letters with these numbers as ids. Each has the error `ERROR NUMBER`.
async fn add_dead_letters(it: &Library, numbers: std::ops::Range<u32>, kind: &str, error: &str) {
    let jobs: Vec<_> = numbers.map(|n| job(&n.to_string(), "").header("kind", kind)).collect();
    for batch in jobs.chunks(100) {
        it.producer.push_many(batch).await.unwrap();
        let rejections = it.consumer.next_batch(100, SOON).await.unwrap().into_iter().map(|job| {
            let text = format!("{error} {}\n\nin handler", job.id());
            job.reject(text)
        });
        assert_eq!(try_join_all(rejections).await.unwrap().len(), batch.len());
    }
}

/// Runs `dsctl queue VERB QUEUE ARGUMENTS… -o json`.
async fn dsctl(place: &Deployment, verb: &str, arguments: &[&str]) -> Run {
    let queue = place.at(0).queue().to_string();
    let verb: Vec<_> = verb.split(' ').collect();
    place
        .cluster
        .dsctl(&[&["queue"], &verb[..], &[&queue], arguments, &["-o", "json"]].concat())
        .await
}

pub(crate) async fn the_library_manages_dead_letters_and_pauses(place: &Deployment) {
    let it = Library::for_deployment(place);
    assert_eq!(it.queue.stats().await, Ok(None));
    add_dead_letters(&it, 0..130, "mail", "no address").await;
    assert_eq!(it.queue.dead_letters(110).await.unwrap().len(), 110);
    let letters = it.queue.dead_letters(u32::MAX).await.unwrap();
    it.queue.pause("a test").await.unwrap();
    assert_eq!(it.queue.purge_dead_letters([""; 0]).await, Ok(0));
    assert_eq!(it.queue.purge_dead_letters(["7", "unknown"]).await, Ok(1));
    assert_eq!(it.queue.redrive(letters.iter().map(|job| job.id.as_str())).await, Ok(129));
    let stats = it.queue.stats().await.unwrap().unwrap();
    assert_eq!((stats.ready, stats.dead, stats.paused.as_deref()), (129, 0, Some("a test")));
    it.queue.resume().await.unwrap();
    assert!(it.consumer.next(Duration::ZERO).await.unwrap().is_some());
}

pub(crate) async fn dead_letters_are_filtered_by_kind_and_error(place: &Deployment) {
    let it = Library::for_deployment(place);
    // The later letters are beyond the 1 000 that one scan examines.
    add_dead_letters(&it, 0..1_010, "mail", "Timeout: order").await;
    add_dead_letters(&it, 2_000..2_003, "mail", "KeyError: order").await;
    add_dead_letters(&it, 3_000..3_002, "mailing", "KeyError: order").await;
    for (filter, count, more) in [
        (&["--error", "KeyError: order #"][..], 5, false),
        (&["--error", "ORDER 2001"], 1, false),
        (&["--error", "KeyError", "--kind", "mail"], 3, false),
        (&["--error", "KeyError", "--max", "4"], 4, true),
        (&["--error", "in handler"], 0, false),
    ] {
        let list = dsctl(place, "dlq list", filter).await.ok();
        let found = (list["items"].as_array().unwrap().len(), &list["more"]);
        assert_eq!(found, (count, &Value::from(more)), "{filter:?}");
    }
    for invalid in [&["--error", ""][..], &["7", "--kind", "mail"]] {
        assert_eq!(
            dsctl(place, "dlq purge", invalid).await.json()["error"]["code"],
            "invalid_argument"
        );
    }
    assert_eq!(dsctl(place, "dlq purge", &["--kind", "mailing"]).await.ok()["jobs"], 2);
    assert_eq!(dsctl(place, "dlq redrive", &["--error", "Timeout"]).await.ok()["jobs"], 1_010);
    assert_eq!(place.at(0).counts().await, [1_010, 0, 0, 3]);
}

/// Imports dead letters of the kind `mail` with these ids and payloads, and returns how many were
/// added.
async fn import_dead_letters(place: &Deployment, letters: &[(&str, &str)]) -> Value {
    let lines = letters.iter().map(|(id, payload)| {
        let headers = json!({"kind": "mail"});
        json!({"id": id, "payload": payload, "headers": headers, "cause": "rejected"}).to_string()
    });
    let name = place.at(0).queue().to_string().replace('/', "-");
    let path = place.cluster.folder().join(format!("{name}.jsonl"));
    std::fs::write(&path, lines.collect::<Vec<_>>().join("\n")).unwrap();
    dsctl(place, "import", &[path.to_str().unwrap()]).await.ok()["created"].clone()
}

pub(crate) async fn renamed_dead_letters_are_redriven_only_by_id(place: &Deployment) {
    // One call of the Redis script cannot read this many.
    let renamed: Vec<_> = (0..300).map(|n| format!("k~dead-{n}")).collect();
    let mut letters: Vec<_> = renamed.iter().map(|id| (id.as_str(), "")).collect();
    letters.insert(200, ("a", ""));
    letters.push(("b", ""));
    import_dead_letters(place, &letters).await;
    for (selection, jobs) in [(&["--all"][..], 2), (&["--all"], 0), (&["--kind", "mail"], 0)] {
        let answer = dsctl(place, "dlq redrive", selection).await.ok();
        assert_eq!((&answer["jobs"], &answer["skipped"]), (&json!(jobs), &json!(300)));
    }
    let missing = dsctl(place, "dlq redrive", &["k"]).await.json();
    assert!(missing["error"]["hint"].as_str().unwrap().contains("k~dead-0"), "{missing}");
    assert_eq!(dsctl(place, "dlq redrive", &["k~dead-7"]).await.ok()["jobs"], 1);
    assert_eq!(dsctl(place, "dlq purge", &["--all"]).await.ok()["jobs"], 299);
}

pub(crate) async fn an_import_renames_a_dead_letter_whose_id_is_in_use(place: &Deployment) {
    import_dead_letters(place, &[("dead", "other")]).await;
    dsctl(place, "push", &["new", "--id", "live"]).await.ok();
    let letters = [("live~dead-0", "old"), ("live", "old"), ("dead", "old"), ("free", "old")];
    assert_eq!(import_dead_letters(place, &letters).await, 4);
    // The repeated import must also recognize a dead letter that was renamed since.
    dsctl(place, "push", &["new", "--id", "free", "--if-exists", "replace"]).await.ok();
    assert_eq!(import_dead_letters(place, &letters).await, 0);
    assert_eq!(place.at(0).counts().await, [2, 0, 0, 5]);
}

pub(crate) async fn dsctl_accepts_the_result_id_of_a_django_task(place: &Deployment) {
    let it = Library::for_deployment(place);
    let result_id = |job: &str| format!("{job}:{}", it.queue.name());
    let task = r#"{"task":"shop.mail"}"#;
    let jobs = [job("a/1", task), job("b", task), job(&result_id("b"), ""), job("no-task", "")];
    it.producer.push_many(&jobs).await.unwrap();
    it.pop_expecting("a/1").await.reject("failed").await.unwrap();
    let id = result_id("a%2F1");
    for verb in ["job show", "dlq show"] {
        assert_eq!(dsctl(place, verb, &[&id]).await.ok()["id"], "a/1");
    }
    assert_eq!(dsctl(place, "dlq redrive", &[&id]).await.ok()["jobs"], 1);
    assert_eq!(dsctl(place, "job cancel", &[&id]).await.ok()["id"], "a/1");
    dsctl(place, "job wait", &[&id]).await.expect(83);
    assert_eq!(dsctl(place, "job cancel", &[&result_id("b")]).await.ok()["id"], result_id("b"));
    let refused = dsctl(place, "job cancel", &[&result_id("no-task")]).await.json();
    assert_eq!(refused["error"]["code"], "not_found");
}

pub(crate) async fn a_celery_task_with_large_arguments_is_found_by_its_name(place: &Deployment) {
    let it = Library::for_deployment(place);
    let message =
        format!(r#"{{"body": "{}", "headers": {{"task": "shop.mail"}}}}"#, "A".repeat(9_000));
    it.producer.push(job("large", &BASE64_STANDARD.encode(message))).await.unwrap();
    it.pop_expecting("large").await.reject("failed").await.unwrap();
    assert_eq!(dsctl(place, "dlq redrive", &["--kind", "shop.pay"]).await.ok()["jobs"], 0);
    assert_eq!(dsctl(place, "dlq redrive", &["--kind", "shop.mail"]).await.ok()["jobs"], 1);
}
