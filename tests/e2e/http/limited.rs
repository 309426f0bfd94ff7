//! Calls every route with a prefix token, while other clients use names both inside and outside the
//! prefix.
//!
//! No response may reveal anything outside the prefix, and nothing outside may change. The requests
//! are in `limited.txt`.

use std::collections::{BTreeMap, BTreeSet};

use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::{Answer, Web};
use dsync_harness::process::{Background, Cluster, Plan, Redis, RedisPlan, dsctl};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::closed::{closed_plan, secret};
use super::verbs::find_openapi_route;

/// A marker that appears in every name, owner, note, payload and setting outside the prefix.
const MARK: &str = "PAYROLL";
/// The routes that together show all state outside the prefix.
const OUTSIDE: [&str; 9] = [
    "lock/list?prefix=PAYROLL",
    "lock/show/PAYROLL/a",
    "lock/show/PAYROLL/s",
    "lock/show/PAYROLL/b",
    "queue/list?prefix=PAYROLL",
    "queue/show/PAYROLL/q",
    "queue/dlq-list/PAYROLL/q",
    "cache/keys?prefix=PAYROLL",
    "cache/get/PAYROLL/k",
];

#[derive(Clone)]
struct Caller {
    node: String,
    token: String,
}

impl Caller {
    async fn send(&self, request: &str) -> Web {
        let (line, body) = request.split_once(" < ").unwrap_or((request, ""));
        let mut web = Web::open_tls(&self.node).await;
        let token = format!("Bearer {}", self.token);
        web.send_request(line, &[("Authorization", &token)], body.as_bytes()).await;
        web
    }

    async fn ask(&self, request: &str) -> Answer {
        self.send(request).await.read_response().await.unwrap()
    }

    async fn ok(&self, request: &str) -> Value {
        let answer = self.ask(request).await;
        assert!(answer.status < 300, "{request}: {}", answer.text());
        answer.json()
    }
}

/// Creates the prefix token. Returns the path of the token file, and the token.
async fn create_token(folder: &TempDir) -> (String, String) {
    let tokens = folder.path().join(format!("{MARK}-tokens")).display().to_string();
    let make = "token create web --role admin --prefix web/ --prefix www/ -o json --file";
    let made = dsctl::run("", &make.split(' ').chain([&*tokens]).collect::<Vec<_>>()).await.ok();
    (tokens, made["token"].as_str().unwrap().to_owned())
}

/// Starts a closed node of each role, the lock node last. Also returns the prefix token.
async fn start_nodes(folder: &TempDir) -> (Vec<Cluster>, String) {
    let (tokens, token) = create_token(folder).await;
    let mut clusters: Vec<Cluster> = Vec::new();
    for role in [Role::Queue, Role::Cache, Role::Lock] {
        let others: Vec<_> = clusters.iter().map(Cluster::endpoints).collect();
        let lines = format!("TOKENS_FILE={tokens}\nCLUSTER_ADDRESSES={}", others.join(","));
        clusters.push(
            Cluster::start_plan(Plan { size: 1, role: Some(role), ..closed_plan(&lines) }).await,
        );
    }
    (clusters, token)
}

fn text_field(document: &Value, field: &str) -> String {
    document[field].as_str().or(document["items"][0][field].as_str()).unwrap().to_owned()
}

/// Creates the locks, jobs and keys of other clients, and returns the values for the placeholders
/// in `limited.txt`.
async fn create_neighbor_data(admin: &Caller) -> BTreeMap<&'static str, String> {
    let acquire = async |rest: &str| admin.ok(&format!("POST /v1/lock/acquire{rest}&ttl=1h")).await;
    let other = acquire("?names=web/a&names=PAYROLL/a").await;
    let shared = acquire("?names=web/s&names=PAYROLL/s&shared").await;
    acquire("/web/s?shared").await;
    let secret = acquire("/PAYROLL/b?owner=PAYROLL&note=PAYROLL").await;
    let ticket =
        text_field(&acquire("?names=web/a&names=PAYROLL/w&wait=1h&poll=0s").await, "session");
    let waiter = admin.clone();
    let poll = format!("POST /v1/lock/ticket/{ticket}?wait=20s");
    tokio::spawn(async move {
        while waiter
            .send(&poll)
            .await
            .read_response()
            .await
            .is_some_and(|answer| answer.status == 202)
        {}
    });
    // A forced release puts a warning with the marker in the node's log.
    let taken = text_field(&acquire("/PAYROLL/taken?owner=PAYROLL").await, "token");
    admin
        .ok(&format!("POST /v1/lock/force-release/PAYROLL/taken?token={taken}&reason=PAYROLL"))
        .await;

    let mut receipts = Vec::new();
    for id in ["dead", "leased"] {
        admin
            .ok(&format!("POST /v1/queue/push/PAYROLL/q?id={id}&header.a=PAYROLL < PAYROLL"))
            .await;
        let pop = "POST /v1/queue/pop/PAYROLL/q?wait=20s&lease=1h&owner=PAYROLL";
        receipts.push(text_field(&admin.ok(pop).await, "receipt"));
    }
    admin
        .ok(&format!("POST /v1/queue/reject/PAYROLL/q?receipt={}&error=PAYROLL", receipts[0]))
        .await;
    admin.ok("POST /v1/queue/push/PAYROLL/q < PAYROLL").await;
    admin.ok("PUT /v1/cache/key/PAYROLL/k?tag=both&tag=PAYROLL < PAYROLL").await;
    BTreeMap::from([
        ("other_token", text_field(&other, "token")),
        ("other_session", text_field(&other, "session")),
        ("shared_token", text_field(&shared, "token")),
        ("secret_token", text_field(&secret, "token")),
        ("secret_receipt", receipts[1].clone()),
        ("ticket", ticket),
    ])
}

/// Makes two other clients deadlock on `web/d` and a lock outside the prefix. Returns the client
/// that keeps waiting.
async fn cause_deadlock(admin: &Caller) -> Background {
    let acquire = |lock, id| {
        ["lock", "acquire", lock, "--owner", id, "--id", id, "--ttl", "1h", "--wait", "1h"]
    };
    dsctl::run(&admin.node, &acquire("web/d", "first")).await.expect(0);
    dsctl::run(&admin.node, &acquire("PAYROLL/d", "second")).await.expect(0);
    let waiter = Background::start(&admin.node, &acquire("PAYROLL/d", "first"));
    wait_until("a neighbour to wait", async || {
        admin.ok("GET /v1/lock/show/PAYROLL/d").await["waiters"].get(0).map(drop)
    })
    .await;
    dsctl::run(&admin.node, &acquire("web/d", "second")).await.expect(81);
    waiter
}

/// Returns a document without the fields that change over time.
fn without_volatile_fields(value: &Value) -> Value {
    let stays = |name: &String| {
        !name.contains("_ms") && !["state", "summary", "fix"].contains(&name.as_str())
    };
    match (value.as_object(), value.as_array()) {
        (Some(fields), _) => fields
            .iter()
            .filter(|(name, _)| stays(name))
            .map(|(name, one)| (name, without_volatile_fields(one)))
            .collect(),
        (_, Some(items)) => items.iter().map(without_volatile_fields).collect(),
        _ => value.clone(),
    }
}

/// Returns the state outside the prefix, and the remaining lease times of its locks.
async fn read_outside_state(admin: &Caller) -> (Vec<Value>, Vec<u64>) {
    let (mut documents, mut leases) = (Vec::new(), Vec::new());
    for route in OUTSIDE {
        let document = admin.ok(&format!("GET /v1/{route}")).await;
        leases.extend(document["holders"][0]["expires_in_ms"].as_u64());
        documents.push(without_volatile_fields(&document));
    }
    (documents, leases)
}

/// Sends the requests of `limited.txt`, and returns what is wrong with their answers.
async fn call_every_route(limited: &Caller, mut values: BTreeMap<&str, String>) -> Vec<String> {
    let contract = limited.ok("GET /v1/openapi.json").await;
    let mut called = BTreeSet::new();
    let mut wrong = Vec::new();
    let lines = include_str!("limited.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (status, request) = line.split_once(' ').unwrap();
        called.insert(find_openapi_route(&contract, request.split(" < ").next().unwrap()));
        let fill =
            |text: String, (name, value): (_, &String)| text.replace(&format!("${name}"), value);
        let answer = limited.ask(&values.iter().fold(request.to_owned(), fill)).await;
        let whole = format!("{:?} {}", answer.headers, answer.text());
        if answer.status.to_string() != status || whole.contains(MARK) {
            wrong.push(format!("{line}: {} {}", answer.status, answer.text()));
        }
        let document: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        for name in ["token", "session", "receipt"] {
            let value = document[name].as_str().or(document["items"][0][name].as_str());
            values.extend(value.map(|value| (name, value.to_owned())));
        }
    }
    for (path, methods) in contract["paths"].as_object().unwrap() {
        let routes =
            methods.as_object().unwrap().keys().map(|method| (path.clone(), method.clone()));
        let missing = routes.filter(|route| !called.contains(route));
        wrong.extend(missing.map(|route| format!("limited.txt has no request for {route:?}")));
    }
    wrong
}

/// Fetches a listing two items at a time, and returns the names on each page.
async fn fetch_pages(limited: &Caller, route: &str, field: &str) -> Value {
    let mut all = Vec::new();
    let mut after = String::new();
    loop {
        let page = limited.ok(&format!("GET /v1/{route}?limit=2{after}")).await;
        let names: Vec<_> =
            page["items"].as_array().unwrap().iter().map(|one| text_field(one, field)).collect();
        after = format!("&after={}", names.last().unwrap());
        all.push(names);
        if page["more"] == false {
            return json!(all);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_changes_or_reveals_anything_outside_the_prefix() {
    let folder = TempDir::new().unwrap();
    let (clusters, token) = start_nodes(&folder).await;
    let limited = Caller { node: clusters[2].endpoints(), token };
    let admin =
        Caller { token: secret().token(Right::Admin).expose().to_owned(), ..limited.clone() };
    let mut events = limited.send("GET /v1/lock/events").await;
    events.read_until("events of locks").await;
    let values = create_neighbor_data(&admin).await;
    let _waiter = cause_deadlock(&admin).await;
    for route in ["lock/show/web/a", "node/info", "node/config?node=node-cache-1"] {
        let shown = admin.ok(&format!("GET /v1/{route}")).await;
        assert!(shown.to_string().contains(MARK), "{route} has nothing to hide: {shown}");
    }
    wait_until("the lock delay to end", async || {
        (admin.ask("GET /v1/lock/show/PAYROLL/taken").await.status == 404).then_some(())
    })
    .await;

    let (before, leases) = read_outside_state(&admin).await;
    let wrong = call_every_route(&limited, values).await;
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let (after, leases_after) = read_outside_state(&admin).await;
    assert_eq!(before, after);
    assert_eq!(leases.len(), 3);
    for (before, after) in leases.into_iter().zip(leases_after) {
        assert!((before / 2..=before).contains(&after), "a lease of {before} ms is {after} ms now");
    }

    admin.ok("POST /v1/lock/acquire/www/last").await;
    let heard = events.read_until("www/last").await;
    assert!(heard.contains("event: deadlock") && !heard.contains(MARK), "{heard}");
    let keys = fetch_pages(&limited, "cache/keys", "key").await;
    assert_eq!(keys, json!([["web/k", "web/l"], ["www/k"]]));
    assert_eq!(fetch_pages(&limited, "queue/list", "queue").await, json!([["web/q", "www/q"]]));
}

mod long {
    use super::*;

    /// Kills the Redis of a queue node, and checks that errors reveal its address only to a token
    /// without a prefix.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn errors_hide_the_redis_address_from_prefix_tokens() {
        let push = "POST /v1/queue/push/web/q < job";
        let requests = [push, "GET /v1/queue/list", "GET /v1/queue/overview"];
        let folder = TempDir::new().unwrap();
        let (tokens, token) = create_token(&folder).await;
        let mut redis = Redis::start(RedisPlan::default()).await;
        let port = redis.port();
        let lines =
            format!("TOKENS_FILE={tokens}\nSTORE=redis\nREDIS_HOST=127.0.0.1\nREDIS_PORT={port}");
        let mut node =
            Cluster::prepare(Plan { size: 1, role: Some(Role::Queue), ..closed_plan(&lines) });
        node.spawn_all().await;
        let limited = Caller { node: node.endpoints(), token };
        let admin =
            Caller { token: secret().token(Right::Admin).expose().to_owned(), ..limited.clone() };
        wait_until("the node to serve", async || {
            tokio::net::TcpStream::connect(&limited.node).await.ok()?;
            (limited.ask(push).await.status < 300).then_some(())
        })
        .await;
        redis.kill9();

        let address = format!("127.0.0.1:{port}");
        let hides = async |request: &&str| {
            wait_until("an error with the address", async || {
                let (told, hidden) = tokio::join!(admin.ask(request), limited.ask(request));
                assert!(!hidden.text().contains(&address), "{request}: {}", hidden.text());
                (told.text().contains(&address) && hidden.status == told.status).then_some(())
            })
            .await;
        };
        futures::future::join_all(requests.iter().map(hides)).await;
    }
}
