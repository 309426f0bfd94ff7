//! Sends every operation of every protocol as every kind of caller.
//!
//! The operations are listed in `operations.txt`, except for those of the native protocol, whose
//! required roles are in the snapshot of `wire/basic/rights.rs`.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use dsync::NodeConnection;
use dsync::api::{NodeRequest, RequestHeader, ServiceRequest};
use dsync::preamble::Plane;
use dsync::secure::Token;
use dsync_core::Code;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::process::web::{Web, ask_with};
use dsync_harness::process::{Access, dsctl};
use dsync_harness::source::root;
use dsync_harness::wire::test_client_hello;
use tempfile::TempDir;

use super::{Nodes, secret, send_on, token_with_right};
use crate::http::find_openapi_route;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Unauthenticated,
    Denied,
    Allowed,
}

/// One line of `operations.txt`.
#[derive(Debug, Clone, Copy)]
struct Operation<'a> {
    /// The lowest role that may run the operation, or `None` if it needs no token.
    needs: Option<Right>,
    is_for_prefixes: bool,
    request: &'a str,
}

fn operations() -> impl Iterator<Item = Operation<'static>> {
    let lines = include_str!("operations.txt").lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| {
        let (needs, rest) = line.split_once(' ').unwrap();
        let (prefix, request) = rest.trim_start().split_once(' ').unwrap();
        Operation { needs: Right::parse(needs), is_for_prefixes: prefix == "+", request }
    })
}

impl Nodes {
    async fn access_verdict(
        &self,
        token: &str,
        request: &str,
        headers: &[(&str, &str)],
    ) -> Verdict {
        if let Some(command) = request.strip_prefix("REDIS ") {
            let reply = self
                .redis_client(token)
                .await
                .call(command.split(' ').map(expand_script_placeholder))
                .await;
            return match reply.split(' ').next() {
                Some("-NOAUTH") => Verdict::Unauthenticated,
                Some("-NOPERM") => Verdict::Denied,
                _ => Verdict::Allowed,
            };
        }
        if let Some(path) = request.strip_prefix("METRICS GET ") {
            return match scrape(&self.node_with_role(Role::Lock).metrics, path, token, headers).0 {
                401 => Verdict::Unauthenticated,
                403 => Verdict::Denied,
                200 | 503 => Verdict::Allowed,
                status => panic!("{request}: {status}"),
            };
        }
        let web = Web::open_tls(self.entry_address()).await;
        let answer = send_on(web, token, request, headers).await.read_response().await.unwrap();
        match (answer.status, answer.header("x-amzn-query-error")) {
            (401, _) | (403, "InvalidClientTokenId;Sender") => Verdict::Unauthenticated,
            (403, _) => Verdict::Denied,
            _ => Verdict::Allowed,
        }
    }

    fn count_audit_lines(&self) -> usize {
        self.node_with_role(Role::Lock).logged().matches("admin action: ").count()
    }
}

/// Returns the status and the text of a page on the metrics port. The status is 0 if the node does
/// not answer. That port refuses the protocol that the tests' own TLS client offers.
fn scrape(address: &str, path: &str, token: &str, headers: &[(&str, &str)]) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--insecure", "--noproxy", "*", "--write-out", "%{http_code}"]);
    let bearer = format!("Bearer {token}");
    let authorization = (!token.is_empty()).then_some(("Authorization", bearer.as_str()));
    for (name, value) in headers.iter().copied().chain(authorization) {
        curl.arg("--header").arg(format!("{name}: {value}"));
    }
    let output = curl.arg(format!("https://{address}{path}")).output().unwrap();
    let mut text = String::from_utf8(output.stdout).unwrap();
    (text.split_off(text.len() - 3).parse().unwrap(), text)
}

fn expand_script_placeholder(word: &str) -> &str {
    match word {
        "$clear" => {
            "for i, name in ipairs(redis.call('KEYS', '*')) do redis.call('DEL', name); end"
        }
        "$clear_some" => {
            "for i, name in ipairs(redis.call('KEYS', 'out/*')) do redis.call('DEL', name); end"
        }
        word => word,
    }
}

/// Sends `operation` as each kind of caller, and returns the results that contradict the table.
async fn find_access_mismatches(
    nodes: &Nodes,
    operation: Operation<'_>,
    [revoked, limited]: [&str; 2],
) -> Vec<String> {
    use Verdict::{Allowed, Denied, Unauthenticated};
    let Operation { needs, is_for_prefixes, request } = operation;
    let stranger = if needs.is_some() { Unauthenticated } else { Allowed };
    let mut callers = vec![
        ("nobody", String::new(), vec![], stranger),
        ("a revoked token", revoked.to_owned(), vec![], stranger),
        ("a prefix", limited.to_owned(), vec![], if is_for_prefixes { Allowed } else { Denied }),
    ];
    if !request.starts_with("REDIS ") {
        for header in [("Origin", "https://other.example"), ("Sec-Fetch-Site", "cross-site")] {
            callers.push((header.0, token_with_right(Right::Admin), vec![header], Denied));
        }
    }
    let lower = Right::ALL.into_iter().filter(|right| Some(*right) <= needs);
    let verdict = |right| if Some(right) == needs { Allowed } else { Denied };
    callers.extend(
        lower.map(|right| (right.as_str(), token_with_right(right), vec![], verdict(right))),
    );
    let mut wrong = Vec::new();
    let mut audited = 0;
    for (who, token, headers, wanted) in callers {
        audited = nodes.count_audit_lines();
        let got = nodes.access_verdict(&token, request, &headers).await;
        wrong.extend((got != wanted).then(|| format!("{request}: {who}: {got:?}")));
    }
    // The creation of a queue is audited even if a writer has asked for it.
    let is_audited = needs == Some(Right::Admin) || request.starts_with("SQS CreateQueue");
    if (nodes.count_audit_lines() > audited) != is_audited {
        wrong.push(format!("{request}: the audit log is for admins' actions, and has all"));
    }
    wrong
}

/// Returns a message for each operation that the node offers but `operations.txt` does not list.
async fn find_unlisted_operations(nodes: &Nodes) -> Vec<String> {
    let contract = nodes.ask_as_admin("GET /v1/openapi.json").await;
    let mut all = BTreeSet::new();
    for (path, methods) in contract["paths"].as_object().unwrap() {
        all.extend(methods.as_object().unwrap().keys().map(|method| format!("{method} {path}")));
    }
    let commands =
        nodes.redis_client(&token_with_right(Right::Reader)).await.ask("COMMAND LIST").await;
    let commands = commands.split(' ').filter(|word| !word.starts_with(['$', '*']));
    all.extend(commands.map(|name| format!("REDIS {name}")));
    let source =
        std::fs::read_to_string(root().join("daemon/src/gateways/http/sqs/mod.rs")).unwrap();
    let actions =
        source.split_once("async fn dispatch_action(").unwrap().1.split('"').skip(1).step_by(2);
    let actions = actions.filter(|word| word.chars().all(char::is_alphabetic));
    all.extend(actions.map(|action| format!("SQS {action}")));
    assert!(["SQS PurgeQueue", "REDIS get", "get /v1/logs"].iter().all(|one| all.contains(*one)));
    for Operation { request, .. } in operations() {
        let words: Vec<_> = request.split(' ').take(2).collect();
        if ["REDIS", "SQS", "METRICS"].contains(&words[0]) {
            all.remove(&words.join(" "));
        } else {
            let (path, method) = find_openapi_route(&contract, &words.join(" "));
            all.remove(&format!("{method} {path}"));
        }
    }
    all.into_iter().map(|name| format!("operations.txt lacks {name}")).collect()
}

/// Checks that `request` is denied on each connection whose role is too low for it.
async fn assert_denied(
    connections: &[NodeConnection],
    request: impl ServiceRequest + std::fmt::Debug,
) {
    let lower = Right::ALL.into_iter().take_while(|right| *right < request.rules().needs);
    for (right, connection) in lower.zip(connections) {
        let sent =
            connection.send(RequestHeader::default(), request.clone(), Duration::from_secs(30));
        let code = sent.await.unwrap().result.err().map(|fault| fault.code);
        assert_eq!(code, Some(Code::Denied), "{right}: {request:?}");
    }
}

async fn check_native_protocol_access(nodes: &Nodes, refused: [&str; 2]) {
    let open = async |token: &str| {
        let access =
            Access { token: Token::parse(token).unwrap(), ..Access::of(&[secret()], Right::Admin) };
        NodeConnection::open(
            &access.net(),
            nodes.entry_address(),
            &test_client_hello(Plane::Client),
            Duration::from_secs(30),
        )
        .await
    };
    for token in refused {
        assert!(open(token).await.is_err());
    }
    let lower = [
        open(&token_with_right(Right::Monitor)).await.unwrap(),
        open(&token_with_right(Right::Reader)).await.unwrap(),
        open(&token_with_right(Right::Writer)).await.unwrap(),
    ];
    // The fuzzer's corpus has one request of each kind.
    let files = std::fs::read_dir(dsync_harness::fuzz::corpus().join("requests")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let files =
        files.filter(|path| path.file_name().unwrap().to_string_lossy().contains("requests"));
    let requests =
        files.filter_map(|path| postcard::from_bytes(&std::fs::read(path).unwrap()).ok());
    let requests: Vec<NodeRequest> = requests.collect();
    assert!(requests.len() > 40, "{}", requests.len());
    for request in requests {
        match request {
            NodeRequest::Lock { request, .. } => assert_denied(&lower, request).await,
            NodeRequest::Admin { request, .. } => assert_denied(&lower, request).await,
            NodeRequest::Queue { request, .. } => assert_denied(&lower, request).await,
            NodeRequest::Cache { request, .. } => assert_denied(&lower, request).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_checks_origin_token_role_and_prefix_and_is_audited() {
    let nodes = Nodes::start_closed().await;
    let revoked = nodes.create_token("gone --role admin").await;
    let limited = nodes.create_token("web --role admin --prefix web/").await;
    nodes.revoke_token("gone", &revoked).await;
    let mut wrong = find_unlisted_operations(&nodes).await;
    for operation in operations() {
        // Push a job, because some verbs read first and request no change if they find nothing.
        nodes.ask_as_admin("POST /v1/queue/push/out-q?id=a < x").await;
        wrong.extend(find_access_mismatches(&nodes, operation, [&revoked, &limited]).await);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    check_native_protocol_access(&nodes, [&revoked, &limited]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_cannot_purge_or_redrive_dead_letters_even_if_there_are_none() {
    let nodes = Nodes::start_closed().await;
    nodes.ask_as_admin("POST /v1/queue/push/q < x").await;
    for verb in ["purge", "redrive"] {
        for selection in ["--all", "--error=none"] {
            let arguments = ["queue", "dlq", verb, "q", selection, "--yes"];
            dsctl::run(nodes.entry_address(), &arguments).await.expect(0);
            let mut as_reader = dsctl::command(nodes.entry_address(), &arguments);
            as_reader.env("DSCTL_TOKEN", token_with_right(Right::Reader));
            dsctl::run_command(as_reader).await.expect(77);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_port_hides_readiness_details_from_prefix_tokens() {
    let mut nodes = Nodes::start_closed().await;
    let limited = nodes.create_token("web --role reader --prefix web/").await;
    // Point the node at a Redis that does not exist, so that it never becomes ready.
    let port = nodes.clusters[0].spare_port();
    let node = nodes.clusters[0].node(0);
    node.kill();
    node.wipe();
    let file = std::fs::read_to_string(&node.env_file).unwrap().replace("STORE=raft", "");
    std::fs::write(
        &node.env_file,
        format!("{file}\nSTORE=redis\nREDIS_HOST=127.0.0.1\nREDIS_PORT={port}\n"),
    )
    .unwrap();
    node.spawn();
    let reason = |token: &str| scrape(&node.metrics, "/readyz", token, &[]).1;
    let tells =
        async || reason(&token_with_right(Right::Reader)).contains(&port.to_string()).then_some(());
    super::wait_until("the reason", tells).await;
    assert_eq!(reason(&limited), "not ready\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_secret_rejects_cross_site_browser_requests() {
    let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
    let node = nodes.node_with_role(Role::Lock);
    let from_elsewhere = |target| {
        [("Sec-Fetch-Site", "same-site"), ("Sec-Fetch-Dest", target), ("Accept", "text/html")]
    };
    for (line, target, status) in [
        ("GET /v1/lock/show/payroll", "object", 403),
        ("GET /v1/lock/show/payroll", "document", 403),
        ("GET /", "iframe", 403),
        ("GET /", "document", 200),
    ] {
        assert_eq!(
            ask_with(&node.listen, line, &from_elsewhere(target), b"").await.status,
            status,
            "{line} {target}"
        );
    }
    for (header, status) in [("User-Agent: Mozilla/5.0\r\n", 421), ("Accept-Language: *\r\n", 200)]
    {
        let mut web = Web::open(&node.metrics).await;
        web.send(
            format!("GET /metrics HTTP/1.1\r\nHost: other.example\r\n{header}\r\n").as_bytes(),
        )
        .await;
        assert_eq!(web.read_response().await.unwrap().status, status);
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn wound_wait_by_a_prefix_token_cancels_no_wait_outside_its_prefix() {
        let nodes = Nodes::start_closed().await;
        let web = nodes.create_token("web --role writer --prefix web/").await;
        let acquire = async |token: &str, rest: &str| {
            nodes.ask(token, &format!("POST /v1/lock/acquire/{rest}&ttl=1h")).await
        };
        acquire(&web, "web/first?id=old").await.expect(200);
        nodes.ask_as_admin("POST /v1/lock/acquire/out/busy?ttl=1h").await;
        let mut waits = Vec::new();
        acquire(&web, "web/busy?id=other").await.expect(200);
        for (token, held, wanted) in [
            (token_with_right(Right::Writer), "web/h", "out/busy"),
            (web.clone(), "web/own", "web/busy"),
        ] {
            acquire(&token, &format!("{held}?id=young&policy=wound-wait")).await.expect(200);
            let ticket =
                acquire(&token, &format!("{wanted}?id=young&wait=1h&poll=0s")).await.expect(202);
            acquire(&web, &format!("{held}?id=old&policy=wound-wait&wait=100ms")).await;
            let poll =
                format!("POST /v1/lock/ticket/{}?wait=0s", ticket["session"].as_str().unwrap());
            waits.push(nodes.ask(&token, &poll).await.status);
        }
        assert_eq!(waits, [202, 409]);
    }
}
