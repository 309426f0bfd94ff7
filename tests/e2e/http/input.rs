//! Unusual, invalid, slow and endless HTTP requests. The node must answer or close each one, and
//! then serve the next valid request.

use dsync_core::node::Role;
use dsync_harness::process::web::{Web, ask, ask_with};
use dsync_harness::process::{Cluster, Dev, Plan};
use dsync_harness::source::root;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

async fn start_node(lines: &str) -> Cluster {
    let lines = lines.to_owned();
    Cluster::start_plan(Plan { size: 1, lines, ..Plan::default() }).await
}

/// Sends `bytes` on a new connection, and returns everything received until it is closed.
async fn send_raw(address: &str, bytes: &[u8]) -> String {
    let mut web = Web::open(address).await;
    web.send(bytes).await;
    web.end().await
}

#[tokio::test]
async fn invalid_requests_get_an_error_that_names_the_problem() {
    let cluster = start_node("").await;
    let address = &cluster.nodes[0].listen;
    for (line, body, status, words) in [
        ("POST /v1/lock/acquire/a?tll=30s", "", 400, "unknown parameter \\\"tll\\\""),
        (
            "POST /v1/lock/acquire/a",
            r#"{"tll": "30s"}"#,
            400,
            "this route takes shared, permits, ttl",
        ),
        ("POST /v1/lock/acquire/a?ttl=30", "", 400, "write 500ms, 30s"),
        ("POST /v1/lock/acquire/a?ttl=1s", r#"{"ttl": "2s"}"#, 400, "ttl is given twice"),
        ("POST /v1/lock/acquire/a?ttl=1us", "", 400, "a lease of 0 ms"),
        ("POST /v1/lock/acquire/a?field=tokn", "", 400, "no field"),
        ("POST /v1/lock/acquire/a?permits=5/2", "", 400, "K/N"),
        ("POST /v1/lock/acquire/a", "ttl=30s", 400, "not JSON"),
        ("POST /v1/lock/acquire/%00", "", 400, "control character"),
        ("POST /v1/lock/acquire/%ff", "", 400, "not UTF-8"),
        ("POST /v1/lock/acquire?names=%E9", "", 400, "not UTF-8"),
        ("POST /v1/lock/release/a", "", 400, "token is missing"),
        ("POST /v1/lock/acquire", "", 400, "names is missing"),
        (&format!("POST /v1/lock/acquire?names=a{}", "&names=b".repeat(64)), "", 400, "at most 64"),
        ("POST /v1/lock/aquire/a", "", 404, "openapi.json"),
        ("GET /v1/cache/kee/a", "", 404, "\"code\":\"no_route\""),
        ("GET /v1/lock/acquire/a", "", 405, "this route accepts POST"),
        ("POST /v1/queue/push/q", "x", 421, "no address of a queue node"),
    ] {
        let answer = ask(address, line, body.as_bytes()).await;
        assert_eq!(answer.status, status, "{line}: {}", answer.text());
        assert!(answer.text().contains(words), "{line}: {}", answer.text());
    }
    assert_eq!(ask(address, "GET /v1/lock/acquire/a", b"").await.header("allow"), "POST");
    // The request with the misspelled `field` must not have left the lock held.
    ask(address, "POST /v1/lock/acquire/a?wait=20s", b"").await.expect(200);
}

#[tokio::test]
async fn names_keep_their_slashes() {
    let cluster = start_node("").await;
    let address = &cluster.nodes[0].listen;
    let held = ask(address, "POST /v1/lock/acquire/a//b/", b"").await.expect(200);
    assert_eq!(held["name"], "a//b/");
    let same = ask(address, "POST /v1/lock/acquire/a%2F%2Fb%2F", b"").await.expect(423);
    assert!(same["detail"].as_str().unwrap().starts_with("a//b/ is held by"), "{same}");
    let odd = ask(address, "POST /v1/lock/acquire/%C3%A9%20%3F%23", b"").await.expect(200);
    assert_eq!(odd["name"], "é ?#");
}

#[tokio::test]
async fn http_1_0_expect_continue_chunking_and_pipelining_are_supported() {
    let plan = Plan { size: 1, role: Some(Role::Cache), ..Plan::default() };
    let cluster = Cluster::start_plan(plan).await;
    let address = &cluster.nodes[0].listen;
    let old = send_raw(address, b"GET /livez HTTP/1.0\r\n\r\n").await;
    assert!(old.starts_with("HTTP/1.0 200 OK\r\n") && old.ends_with("\r\n\r\nok\n"), "{old}");
    let mut careful = Web::open(address).await;
    let head = "PUT /v1/cache/key/a HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n";
    careful.send(head.as_bytes()).await;
    careful.read_until("HTTP/1.1 100 Continue\r\n\r\n").await;
    careful.send(b"ada").await;
    careful.read_response().await.unwrap().expect(200);
    // Send a chunked body on the same connection.
    let head = "PUT /v1/cache/key/b HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    careful.send(head.as_bytes()).await;
    careful.send(b"3\r\nbob\r\n4\r\nand \r\n0\r\n\r\n").await;
    careful.read_response().await.unwrap().expect(200);
    // Two pipelined requests are answered in order.
    careful.send(b"GET /v1/cache/key/a HTTP/1.1\r\nHost: a\r\n\r\nGET /v1/cache/key/b HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(careful.read_response().await.unwrap().text(), "ada");
    assert_eq!(careful.read_response().await.unwrap().text(), "boband ");
}

#[tokio::test]
async fn a_leading_blank_line_and_common_boolean_spellings_are_accepted() {
    let cluster = start_node("").await;
    let address = &cluster.nodes[0].listen;
    let said = send_raw(address, b"\r\nGET /v1/lock/list HTTP/1.0\r\n\r\n").await;
    assert!(said.starts_with("HTTP/1.0 200 "), "{said}");
    for (flag, mode) in [("True", "shared"), ("1", "shared"), ("False", "exclusive")] {
        let line = format!("POST /v1/lock/acquire/{flag}?shared={flag}");
        assert_eq!(ask(address, &line, b"").await.expect(200)["mode"], mode);
    }
}

#[tokio::test]
async fn a_client_that_half_closes_is_told_that_its_request_was_abandoned() {
    let cluster = start_node("").await;
    let address = &cluster.nodes[0].listen;
    ask(address, "POST /v1/lock/acquire/a?ttl=10m", b"").await.expect(200);
    for body in ["", r#"{"ttl": "1m"}"#] {
        let mut web = Web::open(address).await;
        web.send_request("POST /v1/lock/acquire/a?wait=20s", &[], body.as_bytes()).await;
        web.half_close().await;
        assert_eq!(web.read_response().await.unwrap().expect(400)["code"], "connection_closed");
        assert_eq!(web.end().await, "");
    }
}

#[tokio::test]
async fn http_can_be_turned_off() {
    let cluster = start_node("HTTP=false").await;
    let address = &cluster.nodes[0].listen;
    let refused = ask(address, "GET /v1/lock/list", b"").await;
    assert!(refused.status == 403 && refused.text().contains("HTTP=false"), "{}", refused.text());
    assert_eq!(refused.header("retry-after"), "", "it stays closed");
    cluster.dsctl(&["lock", "list"]).await.expect(0);
}

#[tokio::test]
async fn a_node_rejects_requests_for_unknown_host_names() {
    let cluster = start_node("TLS_NAMES=locks.example.org").await;
    let address = &cluster.nodes[0].listen;
    for (host, status) in [
        ("locks.example.org", "200"),
        ("dsync.default", "200"),
        ("dsync.default.svc:8001", "200"),
        ("dsync.service.consul", "200"),
        ("tasks.dsync", "200"),
        ("tasks.shop_dsync", "200"),
        ("evil.example.org", "421"),
        ("tasks.com", "421"),
    ] {
        let request =
            format!("GET /v1/lock/list HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        let said = send_raw(address, request.as_bytes()).await;
        assert!(said.starts_with(&format!("HTTP/1.1 {status} ")), "{said}");
    }
}

/// A web page open in a developer's browser must not be able to control a node on the same machine.
#[tokio::test]
async fn cross_origin_and_dns_rebinding_requests_are_rejected() {
    let cluster = start_node("").await;
    let address = &cluster.nodes[0].listen;
    let line = "POST /v1/lock/acquire/a";
    for origin in ["https://evil.example", "http://localhost:3000", "null"] {
        let refused = ask_with(address, line, &[("Origin", origin)], b"").await.expect(403);
        assert_eq!(refused["code"], "denied");
    }
    // DNS rebinding: the attacker's host name resolves to this machine.
    let renamed =
        b"POST /v1/lock/acquire/a HTTP/1.1\r\nHost: evil.example:8001\r\nConnection: close\r\n\r\n";
    assert!(send_raw(address, renamed).await.starts_with("HTTP/1.1 421 "));
    ask(address, "GET /v1/lock/show/a", b"").await.expect(404);
    let own = format!("http://{address}");
    ask_with(address, line, &[("Origin", &own)], b"").await.expect(200);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn slow_and_idle_connections_are_closed() {
        let limits = "GREET_TIMEOUT_MS=500\nIDLE_TIMEOUT_MS=2000\nWRITE_STALL_MS=500";
        let cluster = start_node(limits).await;
        let address = &cluster.nodes[0].listen;
        let half_a_head = send_raw(address, b"GET /livez HTTP/1.1\r\nHost");
        let silent = async {
            let mut web = Web::open(address).await;
            web.send_request("GET /livez", &[], b"").await;
            web.read_response().await.unwrap();
            web.end().await
        };
        // This request waits for longer than the handshake and write timeouts.
        let patient = async {
            ask(address, "POST /v1/lock/acquire/held?ttl=1m", b"").await.expect(200);
            let mut web = Web::open(address).await;
            web.send_request("POST /v1/lock/acquire/held?wait=1s", &[], b"").await;
            web.read_response().await.unwrap().expect(423);
            web.end().await
        };
        let second_half = async {
            let mut web = Web::open(address).await;
            web.send_request("GET /livez", &[], b"").await;
            web.read_response().await.unwrap();
            web.send(b"GET /livez HTTP/1.1\r\nHost").await;
            web.end().await
        };
        let half_a_body = async {
            let head = "POST /v1/lock/acquire/a HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n{";
            send_raw(address, head.as_bytes()).await
        };
        let (first, silent, patient, second, body) =
            tokio::join!(half_a_head, silent, patient, second_half, half_a_body);
        assert_eq!([first, silent, patient, second], [const { String::new() }; 4]);
        assert!(!body.contains("200 OK"), "{body}");
        ask(address, "POST /v1/lock/acquire/a", b"").await.expect(200);
    }

    #[tokio::test]
    async fn too_much_header_or_body_data_and_too_many_clients_are_refused() {
        let cluster = start_node("MAX_CLIENTS=3").await;
        let address = &cluster.nodes[0].listen;
        let head =
            |more: String| format!("POST /v1/lock/acquire/a HTTP/1.1\r\nHost: a\r\n{more}\r\n");
        let many = "x: 1\r\n".repeat(101);
        let long = format!("x: {}\r\n", "x".repeat(20_000));
        for more in [many, long] {
            let said = send_raw(address, head(more).as_bytes()).await;
            assert!(said.starts_with("HTTP/1.1 431 "), "{said}");
        }
        let said =
            send_raw(address, head("Content-Length: 2000000\r\n".to_owned()).as_bytes()).await;
        assert!(said.starts_with("HTTP/1.1 413 "), "{said}");
        let endless = head("Transfer-Encoding: chunked\r\n".to_owned())
            + &format!("10000\r\n{}\r\n", "x".repeat(0x10000)).repeat(40);
        let said = send_raw(address, endless.as_bytes()).await;
        assert!(said.starts_with("HTTP/1.1 413 "), "{said}");
        // Most clients send the whole body before they read the response.
        let mut patient = TcpStream::connect(address).await.unwrap();
        let long = head("Content-Length: 20000000\r\n".to_owned()) + &"x".repeat(20_000_000);
        patient.write_all(long.as_bytes()).await.unwrap();
        let mut said = String::new();
        patient.read_to_string(&mut said).await.unwrap();
        assert!(said.starts_with("HTTP/1.1 413 "), "{said}");
        // Each connection takes a client slot. When none is left, the node answers with an error.
        let mut all = Vec::new();
        let refused = loop {
            let mut one = Web::open(address).await;
            one.send_request("GET /v1/openapi.json", &[], b"").await;
            match one.read_response().await.unwrap() {
                answer if answer.status == 200 => all.push(one),
                answer => break answer,
            }
        };
        assert_eq!(refused.header("retry-after"), "1");
        assert_eq!(refused.header("content-type"), "application/problem+json");
        assert_eq!(refused.expect(503)["outcome"], "none");
        assert!(all.len() <= 3 && refused.text().contains("MAX_CLIENTS"), "{}", refused.text());
        // The Python client fails over to another node for lock, cache and queue requests.
        let dev = Dev::start();
        let program = "import sys; from dsync_client import Client; c = Client(*sys.argv[1:])
with c.lock('x'): c.cache.set('x', '1')
c.queue('x').pop(wait=3); print('done')";
        let mut python = std::process::Command::new("python3");
        python.args(["-B", "-c", program, address, &dev.lock]);
        python.env("PYTHONPATH", root().join("shared/python/src"));
        let run = tokio::task::spawn_blocking(move || python.output().unwrap()).await.unwrap();
        let said = String::from_utf8_lossy(&run.stderr);
        assert!(run.stdout == b"done\n", "{said}");
        drop(all);
    }
}
