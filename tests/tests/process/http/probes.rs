//! `/livez` and `/readyz`, as load balancers ask for them: without a token, and under any name.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use dsync_core::access::Right;
use dsync_tests::process::Cluster;
use dsync_tests::process::local::wait_until;
use dsync_tests::process::web::{Answer, Web};

use super::closed::{closed_plan, secret};

async fn probe(mut web: Web, line: &str, headers: &str) -> Answer {
    web.send(format!("{line} HTTP/1.0\r\n{headers}\r\n").as_bytes()).await;
    web.answer().await.unwrap()
}

#[tokio::test]
async fn an_open_node_answers_probes_under_any_name() {
    let cluster = Cluster::start(1).await;
    let address = &cluster.nodes[0].listen;
    for line in ["GET /livez", "GET /readyz", "OPTIONS /", "OPTIONS *"] {
        let answer = probe(Web::open(address).await, line, "Host: locks.example.org\r\n").await;
        assert_eq!((answer.status, answer.header("dsync-served-by")), (200, ""), "{line}");
    }
}

#[tokio::test]
async fn a_closed_node_tells_everybody_whether_it_is_ready_but_not_why() {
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
