//! `/livez` and `/readyz` as load balancers request them: without a token, and with any host name.

use dsync_core::access::Right;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::{Answer, Web};
use dsync_harness::process::{Cluster, Plan};

use super::closed::{closed_plan, secret};

async fn probe(mut web: Web, line: &str, headers: &str) -> Answer {
    web.send(format!("{line} HTTP/1.0\r\n{headers}\r\n").as_bytes()).await;
    web.read_response().await.unwrap()
}

#[tokio::test]
async fn an_open_node_answers_probes_for_any_host_name() {
    let cluster = Cluster::start(1).await;
    let address = &cluster.nodes[0].listen;
    for line in ["GET /livez", "GET /readyz", "OPTIONS /", "OPTIONS *"] {
        let answer = probe(Web::open(address).await, line, "Host: locks.example.org\r\n").await;
        assert_eq!((answer.status, answer.header("dsync-served-by")), (200, ""), "{line}");
    }
}

#[tokio::test]
async fn a_closed_node_reports_readiness_without_a_token_but_hides_the_reason() {
    let mut cluster = Cluster::start_plan(closed_plan("")).await;
    let address = cluster.nodes[0].listen.clone();
    let ask = async |line, headers: &str| probe(Web::open_tls(&address).await, line, headers).await;
    let until = async |status| {
        wait_until("the probe to change", async || {
            Some(ask("GET /readyz", "").await).filter(|answer| answer.status == status)
        })
        .await
    };
    until(200).await;
    assert!(!ask("GET /v1/lock/list", "").await.expect(401).to_string().contains("DSCTL_TOKEN"));
    cluster.node(1).kill();
    cluster.node(2).kill();
    assert_eq!(until(503).await.json()["detail"], "not ready");
    let token = format!("Authorization: Bearer {}\r\n", secret().token(Right::Reader).expose());
    assert_eq!(ask("GET /readyz", &token).await.expect(503)["detail"], "node-lock-1 is no-leader");
    assert_eq!(ask("GET /livez", "").await.status, 200);
}

#[tokio::test]
async fn a_node_at_its_client_limit_answers_only_probes_on_new_connections() {
    let plan = Plan { size: 1, lines: "MAX_CLIENTS=3".to_owned(), ..Plan::default() };
    let cluster = Cluster::start_plan(plan).await;
    let address = &cluster.nodes[0].listen;
    let list = "GET /v1/lock/list";
    let mut clients = Vec::new();
    for _ in 0..3 {
        let client = wait_until("a free slot", async || {
            let mut web = Web::open(address).await;
            web.send_request(list, &[], b"").await;
            (web.read_response().await?.status == 200).then_some(web)
        });
        clients.push(client.await);
    }
    for line in ["GET /livez", "GET /readyz", "OPTIONS /"] {
        let mut web = Web::open(address).await;
        web.send_request(line, &[], b"").await;
        let answer = web.read_response().await.unwrap();
        assert_eq!((answer.status, answer.header("connection")), (200, "close"), "{line}");
        assert_eq!(web.end().await, "");
    }
    probe(Web::open(address).await, list, "").await.expect(503);
    for client in &mut clients {
        client.send_request(list, &[], b"").await;
        client.read_response().await.unwrap().expect(200);
    }
}
