//! What a token with a prefix learns from nodes with all roles.

use std::time::Duration;

use dsync_harness::process::machines;
use dsync_harness::process::web::Web;

use super::cluster_tokens::{create_admin_token, enable_cluster_secret};
use crate::raft::memory::fill_backlog;

mod long {
    use super::*;

    #[tokio::test]
    async fn a_prefix_token_sees_only_its_own_skipped_locks() {
        let cluster = machines::start(1, &enable_cluster_secret()).await;
        let token = create_admin_token(&cluster.endpoints(), "web", &["--prefix", "web/"]).await;
        // The doctor warns once a holder has blocked other clients for two minutes.
        for (owner, pause, code) in [("a", 0, 0), ("b", 41, 75), ("b", 41, 75), ("b", 41, 75)] {
            tokio::time::sleep(Duration::from_secs(pause)).await;
            for name in ["billing/report", "web/report"] {
                let acquire = ["lock", "acquire", name, "--ttl", "1h", "--owner", owner];
                cluster.dsctl(&acquire).await.expect(code);
            }
        }
        let authorization = format!("Bearer {}", token.expose());
        let mut web = Web::open_tls(&cluster.nodes[0].listen).await;
        web.send_request(
            "GET /v1/doctor/cluster/health",
            &[("Authorization", &authorization)],
            b"",
        )
        .await;
        let report = web.read_response().await.unwrap().text();
        assert!(report.contains("web/report") && !report.contains("billing"), "{report}");
    }

    #[tokio::test]
    async fn a_prefix_token_gets_a_correct_diagnosis_and_sees_no_other_queue_names() {
        let cluster =
            machines::start(3, &(enable_cluster_secret() + "MAX_MEMORY_BYTES=48MiB")).await;
        let token = create_admin_token(&cluster.endpoints(), "web", &["--prefix", "web/"]).await;
        let authorization = format!("Bearer {}", token.expose());
        let ask = async |line: &str, body: &[u8]| {
            let mut web = Web::open_tls(&cluster.nodes[0].listen).await;
            web.send_request(line, &[("Authorization", &authorization)], body).await;
            web.read_response().await.unwrap()
        };
        let report = ask("GET /v1/doctor/cluster/health", b"").await.json();
        let checks = report["checks"].as_array().unwrap();
        let has_wrong_peers =
            checks.iter().any(|it| it["id"] == "DS-NET-008" && it["status"] == "fail");
        assert!(!has_wrong_peers, "{report}");

        fill_backlog(&cluster).await;
        let push = async || {
            let answer = ask("POST /v1/queue/push/web/mails", &vec![b'x'; 200_000]).await;
            (answer.status == 429).then(|| answer.text())
        };
        let refusal = cluster.wait_until("a push to be refused", push).await;
        assert!(refusal.contains("is full") && !refusal.contains("backlog"), "{refusal}");
    }
}
