//! Inspects the cluster, and acts as the other users. It connects to the nodes directly, so faults
//! between clients and nodes do not affect it.

use std::cell::Cell;
use std::fmt::{Debug, Write as _};
use std::time::Duration;

use dsync_harness::process::web::{Answer, Web};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::driver::PATIENCE;

#[derive(Debug)]
pub(crate) struct Observer {
    nodes: Vec<String>,
    current: Cell<usize>,
}

impl Observer {
    /// Creates an observer that tries `nodes` in turn, starting at index `first`.
    pub(crate) const fn new(nodes: Vec<String>, first: usize) -> Self {
        Self { nodes, current: Cell::new(first) }
    }

    /// Sends a request, such as `POST lock/renew`, and retries until a node serves it.
    pub(crate) async fn ask(&self, verb: &str, name: &str, query: &str, body: &str) -> Answer {
        let (method, path) = verb.split_once(' ').unwrap();
        let name =
            if name.is_empty() { String::new() } else { format!("/{}", percent_encode(name)) };
        let line = format!("{method} /v1/{path}{name}?{query}");
        let key = rand::random::<u128>().to_string();
        let headers = if method == "GET" { vec![] } else { vec![("Idempotency-Key", &*key)] };
        let deadline = Instant::now() + PATIENCE;
        loop {
            let at = self.current.get();
            let attempt = async {
                let mut web = Web::try_open(&self.nodes[at % self.nodes.len()]).await.ok()?;
                web.send_request(&line, &headers, body.as_bytes()).await;
                web.read_response().await
            };
            match timeout(Duration::from_secs(3), attempt).await {
                Ok(Some(answer)) if answer.status < 500 => return answer,
                failed => assert!(Instant::now() < deadline, "no node serves {line}: {failed:?}"),
            }
            self.current.set(at + 1);
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Sends a POST request that must succeed, and returns the JSON reply.
    pub(crate) async fn post(&self, path: &str, name: &str, query: &str) -> Value {
        self.ask(&format!("POST {path}"), name, query, "").await.expect(200)
    }

    /// Acquires `lock` as soon as it is free, and returns the token.
    pub(crate) async fn acquire(&self, lock: &str) -> String {
        self.acquire_as("observer", lock).await
    }

    pub(crate) async fn acquire_as(&self, owner: &str, lock: &str) -> String {
        let query = format!("ttl=10m&owner={owner}");
        let ask = async || self.ask("POST lock/acquire", lock, &query, "").await.json();
        let grant =
            poll_until(&format!("{lock} to be free"), ask, |said| said["token"].is_string()).await;
        string_or_empty(&grant["token"])
    }

    pub(crate) async fn release(&self, lock: &str, token: &str) {
        self.post("lock/release", lock, &format!("token={token}")).await;
    }

    pub(crate) async fn force_release(&self, lock: &str) {
        let query = format!("token={}&reason=test", self.token(lock).await);
        self.post("lock/force-release", lock, &query).await;
    }

    pub(crate) async fn lock(&self, lock: &str) -> Value {
        self.ask("GET lock/show", lock, "", "").await.json()
    }

    /// Returns the holder's token, or an empty string if the lock is free.
    pub(crate) async fn token(&self, lock: &str) -> String {
        string_or_empty(&self.lock(lock).await["holders"][0]["token"])
    }

    /// Waits until `owner` holds `lock`, and returns the token.
    pub(crate) async fn wait_until_held_by(&self, owner: &str, lock: &str) -> String {
        let holder = async || self.lock(lock).await["holders"][0].clone();
        let what = format!("{owner} to hold {lock}");
        string_or_empty(
            &poll_until(&what, holder, |holder| holder["owner"] == owner).await["token"],
        )
    }

    /// Returns the owners that wait for `lock`, in queue order.
    pub(crate) async fn waiters(&self, lock: &str) -> Vec<String> {
        let lock = self.lock(lock).await;
        lock["waiters"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|one| string_or_empty(&one["owner"]))
            .collect()
    }

    pub(crate) async fn await_waiters(&self, lock: &str, owners: &[&str]) {
        let what = format!("the waiters of {lock} to be {owners:?}");
        poll_until(&what, async || self.waiters(lock).await, |waiters| waiters == owners).await;
    }

    /// Waits until the observer's node is serving in a group of three cache nodes.
    pub(crate) async fn await_whole_cache(&self) {
        let view = async || self.ask("GET cache/view", "", "", "").await.json();
        let is_whole = |view: &Value| view["serving"] == true && view["items"][2].is_object();
        poll_until("all nodes to form the cache", view, is_whole).await;
    }

    /// Returns the value of a cache key, if it exists.
    pub(crate) async fn value(&self, key: &str) -> Option<String> {
        let answer = self.ask("GET cache/key", key, "", "").await;
        assert!(matches!(answer.status, 200 | 404), "{}", answer.text());
        (answer.status == 200).then(|| answer.text())
    }

    pub(crate) async fn set(&self, key: &str, value: &str) {
        let answer = self.ask("PUT cache/key", key, "ttl=10m", value).await;
        assert!(answer.status < 300, "{}", answer.text());
    }

    pub(crate) async fn delete(&self, key: &str) {
        let answer = self.ask("DELETE cache/key", key, "", "").await;
        assert!(answer.status < 300, "{}", answer.text());
    }

    /// Pushes a job that has one attempt, so that a counted failure shows as a dead letter.
    pub(crate) async fn push(&self, queue: &str, payload: &str) {
        self.push_with(queue, payload, "max_attempts=1").await;
    }

    pub(crate) async fn push_with(&self, queue: &str, payload: &str, query: &str) {
        let answer = self.ask("POST queue/push", queue, query, payload).await;
        assert!(answer.status < 300, "{}", answer.text());
    }

    /// Returns the current value of each of the named counts and totals of `queue`.
    async fn counts(&self, queue: &str, names: &[(&'static str, u64)]) -> Vec<(&'static str, u64)> {
        let stats = self.ask("GET queue/stats", queue, "", "").await.json();
        let count = |name: &str| {
            let count = stats[name].as_u64().or(stats["totals"][name].as_u64());
            assert!(count.is_some() || stats["status"] == 404, "no {name} in {stats}");
            count.unwrap_or(0)
        };
        names.iter().map(|(name, _)| (*name, count(name))).collect()
    }

    pub(crate) async fn expect_counts(&self, queue: &str, wanted: &[(&'static str, u64)]) {
        assert_eq!(self.counts(queue, wanted).await, wanted, "the counts of {queue}");
    }

    pub(crate) async fn await_counts(&self, queue: &str, wanted: &[(&'static str, u64)]) {
        let what = format!("the counts of {queue} to be {wanted:?}");
        poll_until(&what, async || self.counts(queue, wanted).await, |counts| counts == wanted)
            .await;
    }

    /// Returns the first job of `queue` that is in `state`.
    pub(crate) async fn first_job_in_state(&self, queue: &str, state: &str) -> Value {
        let jobs = self.ask("GET queue/peek", queue, &format!("state={state}"), "").await;
        jobs.expect(200)["items"][0].clone()
    }
}

/// Calls `look` until its result satisfies `is_wanted`, and returns that result. Panics on timeout.
pub(crate) async fn poll_until<T: Debug>(
    what: &str,
    look: impl AsyncFn() -> T,
    is_wanted: impl Fn(&T) -> bool,
) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let seen = look().await;
        if is_wanted(&seen) {
            return seen;
        }
        assert!(Instant::now() < deadline, "waited {PATIENCE:?} for {what}, and saw {seen:?}");
        sleep(Duration::from_millis(150)).await;
    }
}

pub(crate) fn string_or_empty(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

pub(crate) fn percent_encode(name: impl AsRef<[u8]>) -> String {
    name.as_ref().iter().fold(String::new(), |mut all, byte| {
        write!(all, "%{byte:02X}").unwrap();
        all
    })
}
