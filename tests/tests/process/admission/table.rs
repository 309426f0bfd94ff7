//! Every operation of every protocol, by every kind of caller. The operations are in `operations.txt`, but for those
//! of dsync's own protocol, whose roles are in the snapshot of `wire/rights.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync::NodeConnection;
use dsync::api::{NodeRequest, RequestHeader, ServiceRequest};
use dsync::preamble::Plane;
use dsync::secure::Token;
use dsync_core::Code;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_tests::process::web::{Web, ask_with};
use dsync_tests::process::{Access, dsctl};
use dsync_tests::source::root;
use dsync_tests::wire::hail;
use tempfile::TempDir;

use super::{Nodes, secret, send_on, token_of};
use crate::http::route;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Stranger,
    Denied,
    LetIn,
}

/// A line of the table.
#[derive(Debug, Clone, Copy)]
struct Operation<'a> {
    /// `None`: it needs no token.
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
    async fn verdict(&self, token: &str, request: &str, headers: &[(&str, &str)]) -> Verdict {
        if let Some(command) = request.strip_prefix("REDIS ") {
            let reply = self.redis(token).await.call(command.split(' ').map(script)).await;
            return match reply.split(' ').next() {
                Some("-NOAUTH") => Verdict::Stranger,
                Some("-NOPERM") => Verdict::Denied,
                _ => Verdict::LetIn,
            };
        }
        let (web, request) = match request.strip_prefix("METRICS ") {
            Some(request) => (Web::open(&self.of(Role::Lock).metrics).await, request),
            None => (Web::open_tls(self.entry()).await, request),
        };
        let answer = send_on(web, token, request, headers).await.answer().await.unwrap();
        match (answer.status, answer.header("x-amzn-query-error")) {
            (401, _) | (403, "InvalidClientTokenId;Sender") => Verdict::Stranger,
            (403, _) => Verdict::Denied,
            _ => Verdict::LetIn,
        }
    }

    fn audit_lines(&self) -> usize {
        self.of(Role::Lock).logged().matches("admin action: ").count()
    }
}

fn script(word: &str) -> &str {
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

/// What the callers get that the table does not say.
async fn surprises(
    nodes: &Nodes,
    operation: Operation<'_>,
    [revoked, limited]: [&str; 2],
) -> Vec<String> {
    use Verdict::{Denied, LetIn, Stranger};
    let Operation { needs, is_for_prefixes, request } = operation;
    let stranger = if needs.is_some() { Stranger } else { LetIn };
    let mut callers = vec![
        ("nobody", String::new(), vec![], stranger),
        ("a revoked token", revoked.to_owned(), vec![], stranger),
        ("a prefix", limited.to_owned(), vec![], if is_for_prefixes { LetIn } else { Denied }),
    ];
    if !request.starts_with("REDIS ") {
        for header in [("Origin", "https://other.example"), ("Sec-Fetch-Site", "cross-site")] {
            callers.push((header.0, token_of(Right::Admin), vec![header], Denied));
        }
    }
    let lower = Right::ALL.into_iter().filter(|right| Some(*right) <= needs);
    let verdict = |right| if Some(right) == needs { LetIn } else { Denied };
    callers.extend(lower.map(|right| (right.as_str(), token_of(right), vec![], verdict(right))));
    let mut wrong = Vec::new();
    let mut audited = 0;
    for (who, token, headers, wanted) in callers {
        audited = nodes.audit_lines();
        let got = nodes.verdict(&token, request, &headers).await;
        wrong.extend((got != wanted).then(|| format!("{request}: {who}: {got:?}")));
    }
    if (nodes.audit_lines() > audited) != (needs == Some(Right::Admin)) {
        wrong.push(format!("{request}: the audit log is for admins' actions, and has all"));
    }
    wrong
}

/// The operations that the node has, and the table has not.
async fn missing(nodes: &Nodes) -> Vec<String> {
    let contract = nodes.as_admin("GET /v1/openapi.json").await;
    let mut all = BTreeSet::new();
    for (path, methods) in contract["paths"].as_object().unwrap() {
        all.extend(methods.as_object().unwrap().keys().map(|method| format!("{method} {path}")));
    }
    let commands = nodes.redis(&token_of(Right::Reader)).await.ask("COMMAND LIST").await;
    let commands = commands.split(' ').filter(|word| !word.starts_with(['$', '*']));
    all.extend(commands.map(|name| format!("REDIS {name}")));
    let source =
        std::fs::read_to_string(root().join("daemon/src/gateways/http/sqs/mod.rs")).unwrap();
    let actions = source.split_once("async fn act(").unwrap().1.split('"').skip(1).step_by(2);
    let actions = actions.filter(|word| word.chars().all(char::is_alphabetic));
    all.extend(actions.map(|action| format!("SQS {action}")));
    assert!(["SQS PurgeQueue", "REDIS get", "get /v1/logs"].iter().all(|one| all.contains(*one)));
    for Operation { request, .. } in operations() {
        let words: Vec<_> = request.split(' ').take(2).collect();
        if ["REDIS", "SQS", "METRICS"].contains(&words[0]) {
            all.remove(&words.join(" "));
        } else {
            let (path, method) = route(&contract, &words.join(" "));
            all.remove(&format!("{method} {path}"));
        }
    }
    all.into_iter().map(|name| format!("operations.txt lacks {name}")).collect()
}

/// Sends a request that its caller's role does not allow.
async fn refuse(connections: &[NodeConnection], request: impl ServiceRequest + std::fmt::Debug) {
    let lower = Right::ALL.into_iter().take_while(|right| *right < request.rules().needs);
    for (right, connection) in lower.zip(connections) {
        let sent =
            connection.send(RequestHeader::default(), request.clone(), Duration::from_secs(30));
        let code = sent.await.unwrap().result.err().map(|fault| fault.code);
        assert_eq!(code, Some(Code::Denied), "{right}: {request:?}");
    }
}

async fn own_protocol(nodes: &Nodes, refused: [&str; 2]) {
    let open = async |token: &str| {
        let access =
            Access { token: Token::parse(token).unwrap(), ..Access::of(&[secret()], Right::Admin) };
        NodeConnection::open(
            &access.net(),
            nodes.entry(),
            &hail(Plane::Client),
            Duration::from_secs(30),
        )
        .await
    };
    for token in refused {
        assert!(open(token).await.is_err());
    }
    let lower = [
        open(&token_of(Right::Reader)).await.unwrap(),
        open(&token_of(Right::Writer)).await.unwrap(),
    ];
    // The seeds of the fuzzer have one of each kind.
    let files = std::fs::read_dir(dsync_tests::fuzz::corpus().join("requests")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let files =
        files.filter(|path| path.file_name().unwrap().to_string_lossy().contains("requests"));
    let requests =
        files.filter_map(|path| postcard::from_bytes(&std::fs::read(path).unwrap()).ok());
    let requests: Vec<NodeRequest> = requests.collect();
    assert!(requests.len() > 40, "{}", requests.len());
    for request in requests {
        match request {
            NodeRequest::Lock { request, .. } => refuse(&lower, request).await,
            NodeRequest::Admin { request, .. } => refuse(&lower, request).await,
            NodeRequest::Queue { request, .. } => refuse(&lower, request).await,
            NodeRequest::Cache { request, .. } => refuse(&lower, request).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_checks_origin_token_role_and_prefix_and_is_audited() {
    let nodes = Nodes::closed().await;
    let revoked = nodes.create("gone --role admin").await;
    let limited = nodes.create("web --role admin --prefix web/").await;
    nodes.revoke("gone", &revoked).await;
    let mut wrong = missing(&nodes).await;
    for operation in operations() {
        // Some verbs look first, and do not ask for a change of what is not there.
        nodes.as_admin("POST /v1/queue/push/out-q?id=a < x").await;
        wrong.extend(surprises(&nodes, operation, [&revoked, &limited]).await);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    own_protocol(&nodes, [&revoked, &limited]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dsctl_is_refused_a_change_of_dead_letters_even_if_there_are_none() {
    let nodes = Nodes::closed().await;
    nodes.as_admin("POST /v1/queue/push/q < x").await;
    for verb in ["purge", "redrive"] {
        for selection in ["--all", "--error=none"] {
            let arguments = ["queue", "dlq", verb, "q", selection, "--yes"];
            dsctl::run(nodes.entry(), &arguments).await.expect(0);
            let mut as_reader = dsctl::command(nodes.entry(), &arguments);
            as_reader.env("DSCTL_TOKEN", token_of(Right::Reader));
            dsctl::run_command(as_reader).await.expect(77);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_port_tells_a_prefix_no_reason() {
    let mut nodes = Nodes::closed().await;
    let limited = nodes.create("web --role reader --prefix web/").await;
    // Without its Redis it is not ready.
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
    let reason = async |token: &str| {
        let web = Web::try_open(&node.metrics).await.ok()?;
        Some(send_on(web, token, "GET /readyz", &[]).await.answer().await?.text())
    };
    let tells = async || {
        reason(&token_of(Right::Reader)).await.filter(|text| text.contains(&port.to_string()))
    };
    super::wait_until("the reason", tells).await;
    assert_eq!(reason(&limited).await.unwrap(), "not ready\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_node_answers_no_other_site() {
    let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
    let node = nodes.of(Role::Lock);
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
        assert_eq!(web.answer().await.unwrap().status, status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_wounds_only_its_own_holders() {
    let nodes = Nodes::closed().await;
    let web = nodes.create("web --role writer --prefix web/").await;
    let acquire = async |token: &str, rest: &str| {
        nodes.ask(token, &format!("POST /v1/lock/acquire/{rest}&ttl=1h")).await
    };
    acquire(&web, "web/first?id=old").await.expect(200);
    nodes.as_admin("POST /v1/lock/acquire/out/busy?ttl=1h").await;
    let mut waits = Vec::new();
    acquire(&web, "web/busy?id=other").await.expect(200);
    for (token, held, wanted) in
        [(token_of(Right::Writer), "web/h", "out/busy"), (web.clone(), "web/own", "web/busy")]
    {
        acquire(&token, &format!("{held}?id=young")).await.expect(200);
        let ticket =
            acquire(&token, &format!("{wanted}?id=young&wait=1h&poll=0s")).await.expect(202);
        acquire(&web, &format!("{held}?id=old&policy=wound-wait&wait=100ms")).await;
        let poll = format!("POST /v1/lock/ticket/{}?wait=0s", ticket["session"].as_str().unwrap());
        waits.push(nodes.ask(&token, &poll).await.status);
    }
    assert_eq!(waits, [202, 409]);
}
