//! Runs every verb through `dsctl` and HTTP, with valid and invalid input. The answers must match
//! each other and `openapi.json`. The steps are in `verbs.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::ask;
use dsync_harness::process::{Dev, dsctl};
use dsync_harness::source::root;
use serde_json::{Value, json};

/// Operations that need no step, because they do not return an ordinary JSON document.
const NO_DOCUMENT: [&str; 7] =
    ["welcome", "livez", "readyz", "openapi", "node_ca", "lock_events", "cache_get"];
/// Operations that succeed only on a node that has lost its data or has peers, so only their
/// failures are tested.
const NEED_OTHER_NODES: [&str; 3] = ["raft_replace", "cluster_init", "cluster_remove"];
/// Fields that differ between clusters or over time, so only their types are compared. The same
/// applies to times, whose names end in `_ms`, `_ms_ago` or `_us`.
const VARYING: &str = "token last_token session receipt version incarnation epoch address listen pid \
                       cluster index last_log_index flushed committed applied summary total_bytes";

/// One line of `verbs.txt`.
struct Step {
    dsctl: &'static str,
    request: &'static str,
    body: &'static str,
    /// `ok`, `ok except FIELD…`, or the code of the error.
    outcome: &'static str,
}

fn steps() -> impl Iterator<Item = Step> {
    let lines = include_str!("verbs.txt").lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| {
        let cells: Vec<_> = line.split(" | ").map(str::trim).collect();
        let [dsctl, request, outcome] = cells[..] else { panic!("not three cells: {line}") };
        let (request, body) = request.split_once(" < ").unwrap_or((request, ""));
        Step { dsctl, request, body, outcome }
    })
}

/// A cluster, and the latest values that its answers had for the placeholders.
struct Side {
    dev: Dev,
    latest: BTreeMap<&'static str, String>,
}

impl Side {
    fn fill_placeholders(&self, text: &str) -> String {
        let fill =
            |text: String, (name, value): (_, &String)| text.replace(&format!("${name}"), value);
        self.latest.iter().fold(text.to_owned(), fill)
    }

    fn record_placeholders(&mut self, document: &Value) {
        for name in ["token", "session", "receipt", "version", "ticket"] {
            if let Some(value) = document[name].as_str().or(document["items"][0][name].as_str()) {
                self.latest.insert(name, value.to_owned());
            }
        }
    }

    /// Runs a `dsctl` command, and returns its document or its error code.
    async fn dsctl(&mut self, line: &str) -> Result<Value, String> {
        let line = format!("-o json {}", self.fill_placeholders(line));
        let mut command = dsctl::command(&self.dev.lock, &line.split(' ').collect::<Vec<_>>());
        // Use the owner name that a node gives to an HTTP caller without a token, so that the
        // answers match.
        command.env("DSCTL_OWNER", "http@127.0.0.1");
        let run = dsctl::run_command(command).await;
        let document = run.json();
        self.record_placeholders(&document);
        let error = document["error"]["code"].as_str().map(str::to_owned);
        assert_eq!(error.is_none(), run.code == 0, "{run}");
        error.map_or(Ok(document), Err)
    }

    /// Sends the step's HTTP request. Returns its document or error code, and the response in the
    /// format that `validate.py` reads.
    async fn http(&mut self, step: &Step) -> (Result<Value, String>, Value) {
        let line = self.fill_placeholders(step.request);
        let body = self.fill_placeholders(step.body);
        let answer = ask(&self.dev.lock, &line, body.as_bytes()).await;
        let document = answer.json();
        if answer.status < 400 {
            self.record_placeholders(&document);
        }
        let response = json!({"status": answer.status, "type": answer.header("content-type"), "body": document});
        let error = (answer.status >= 400).then(|| document["code"].as_str().unwrap().to_owned());
        (error.map_or(Ok(document), Err), response)
    }
}

/// Replaces the values that vary by the names of their types, and removes the fields in `except`.
fn mask_varying_fields(value: &Value, except: &[&str]) -> Value {
    let field = |(name, value): (&String, &Value)| {
        let is_time = ["_ms", "_ms_ago", "_us"].iter().any(|unit| name.ends_with(unit));
        let varies = is_time || VARYING.split_whitespace().any(|one| one == name)
            // A numeric id belongs to a Raft member and varies, unlike the id of a job.
            || name == "id" && value.as_str().is_some_and(|id| id.parse::<u64>().is_ok());
        let value = match (value.is_string(), value.is_number()) {
            (true, _) if varies => json!("a string"),
            (_, true) if varies => json!("a number"),
            _ => mask_varying_fields(value, except),
        };
        (!except.contains(&name.as_str())).then(|| (name.clone(), value))
    };
    match (value.as_object(), value.as_array()) {
        (Some(fields), _) => fields.iter().filter_map(field).collect(),
        (_, Some(items)) => items.iter().map(|item| mask_varying_fields(item, except)).collect(),
        _ => value.clone(),
    }
}

/// Returns the path and method under which `contract` lists the operation that `request` calls.
pub(crate) fn find_openapi_route(contract: &Value, request: &str) -> (String, String) {
    let (method, target) = request.split_once(' ').unwrap();
    let method = method.to_lowercase();
    let path = target.split('?').next().unwrap();
    let matches =
        |own: &str| own.strip_suffix("{name}").map_or(own == path, |own| path.starts_with(own));
    let mut paths = contract["paths"].as_object().unwrap().iter();
    let found = paths.find(|(own, methods)| matches(own) && methods[&method].is_object());
    (found.unwrap_or_else(|| panic!("openapi.json has no {request}")).0.clone(), method)
}

async fn start_side() -> Side {
    let dev = Dev::start();
    wait_until("all nodes serve", async || {
        let status = ask(&dev.lock, "GET /v1/cluster/status", b"").await.json();
        let nodes = status["items"].as_array()?.iter();
        (nodes.filter(|node| node["state"] == "serving").count() == 3).then_some(())
    })
    .await;
    Side { dev, latest: BTreeMap::new() }
}

#[tokio::test]
async fn every_verb_answers_the_same_through_dsctl_and_http() {
    // Start the clusters sequentially: starting one blocks the thread, and the other cluster would
    // close a connection that stays silent for that long.
    let (mut by_dsctl, mut by_http) = (start_side().await, start_side().await);
    let contract = ask(&by_http.dev.lock, "GET /v1/openapi.json", b"").await.expect(200);
    let (mut responses, mut differences) = (Vec::new(), Vec::new());
    for step in steps() {
        let (http, mut response) = by_http.http(&step).await;
        // HTTP-only steps run on both clusters, so that their states stay equal.
        let dsctl = match step.dsctl {
            "-" => by_dsctl.http(&step).await.0,
            line => by_dsctl.dsctl(line).await,
        };
        let except: Vec<_> = step.outcome.split(' ').skip(2).collect();
        let [dsctl, http] =
            [dsctl, http].map(|answer| answer.map(|one| mask_varying_fields(&one, &except)));
        let outcome = http.as_ref().err().map_or("ok", String::as_str);
        if dsctl != http || step.outcome.split(' ').next() != Some(outcome) {
            let request = step.request;
            let wanted = step.outcome;
            let [dsctl, http] =
                [dsctl, http].map(|answer| answer.map_or_else(|code| code, |one| one.to_string()));
            differences
                .push(format!("{request}: expected {wanted}\n  dsctl: {dsctl}\n  HTTP:  {http}"));
        }
        let (path, method) = find_openapi_route(&contract, step.request);
        (response["path"], response["method"]) = (path.into(), method.into());
        responses.push(response);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("openapi.json"), contract.to_string()).unwrap();
    fs::write(folder.path().join("answers.json"), json!(responses).to_string()).unwrap();
    let script = root().join("tests/suites/openapi/validate.py");
    let printed = super::generated::run(folder.path(), "python", &[script.as_os_str()]);
    assert_eq!(printed.trim(), responses.len().to_string());
    assert_complete(&contract, &responses);
}

/// Checks that every operation has a step that succeeds and, if it has parameters, one that fails.
fn assert_complete(contract: &Value, responses: &[Value]) {
    let key = |one: &Value| {
        let operation =
            &contract["paths"][one["path"].as_str().unwrap()][one["method"].as_str().unwrap()];
        (operation["operationId"].to_string(), one["status"].as_u64() < Some(400))
    };
    let sent: BTreeSet<_> = responses.iter().map(key).collect();
    let paths = contract["paths"].as_object().unwrap().values();
    let mut missing = Vec::new();
    for operation in paths.flat_map(|methods| methods.as_object().unwrap().values()) {
        let id = &operation["operationId"];
        let mut parameters = operation["parameters"].as_array().unwrap().iter();
        let has_parameters = parameters.any(|one| one["in"] != "header");
        for (is_good, what) in [(true, "good"), (false, "bad")] {
            let is_needed = (if is_good {
                NEED_OTHER_NODES.iter().all(|one| id != one)
            } else {
                has_parameters
            }) && !NO_DOCUMENT.iter().any(|one| id == one);
            if is_needed && !sent.contains(&(id.to_string(), is_good)) {
                missing.push(format!("{id} with {what} input"));
            }
        }
    }
    assert!(missing.is_empty(), "verbs.txt has no step for {}", missing.join(", "));
}
