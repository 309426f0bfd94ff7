//! What a token with a prefix learns from nodes with all roles.

use dsync_tests::process::machines;
use dsync_tests::process::web::Web;

use super::cluster_tokens::{closed, create};
use crate::raft::memory::fill;

#[tokio::test]
async fn a_prefix_token_gets_a_correct_diagnosis_and_no_name_of_another_queue() {
    let cluster = machines::start(3, &(closed() + "MAX_MEMORY_BYTES=48MiB")).await;
    let token = create(&cluster.endpoints(), "web", &["--prefix", "web/"]).await;
    let authorization = format!("Bearer {}", token.expose());
    let ask = async |line: &str, body: &[u8]| {
        let mut web = Web::open_tls(&cluster.nodes[0].listen).await;
        web.ask(line, &[("Authorization", &authorization)], body).await;
        web.answer().await.unwrap()
    };
    let report = ask("GET /v1/doctor/cluster/health", b"").await.json();
    let checks = report["checks"].as_array().unwrap();
    let has_wrong_peers =
        checks.iter().any(|it| it["id"] == "DS-NET-008" && it["status"] == "fail");
    assert!(!has_wrong_peers, "{report}");

    fill(&cluster).await;
    let push = async || {
        let answer = ask("POST /v1/queue/push/web/mails", &vec![b'x'; 200_000]).await;
        (answer.status == 429).then(|| answer.text())
    };
    let refusal = cluster.wait_until("a push to be refused", push).await;
    assert!(refusal.contains("is full") && !refusal.contains("backlog"), "{refusal}");
}
