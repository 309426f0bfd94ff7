//! Tests that repeatedly rejected client requests become a finding, in every protocol.

use dsync_core::node::Role;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::node::http_get;
use dsync_harness::process::{Cluster, Plan};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

async fn send(cluster: &Cluster, request: &str, times: usize) {
    for _ in 0..times {
        let mut stream = TcpStream::connect(&cluster.nodes[0].listen).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_u8().await.unwrap();
    }
}

#[tokio::test]
async fn repeatedly_rejected_requests_are_reported_without_secrets() {
    let lines = "STORE=raft\nSQS=false\n".to_owned();
    let cluster =
        Cluster::start_plan(Plan { size: 1, role: Some(Role::Cache), lines, ..Plan::default() })
            .await;
    let stream = "*4\r\n$4\r\nXADD\r\n$1\r\nk\r\n$1\r\nf\r\n$7\r\nhunter2\r\n";
    send(&cluster, stream, 2).await;
    assert!(!Diagnosis::of(&cluster.endpoints()).await.run.stdout.contains("XADD"));
    let sqs = "POST / HTTP/1.1\r\nHost: localhost\r\nX-Amz-Target: AmazonSQS.SendMessage\r\n\r\n";
    for (request, asked, why) in [
        (stream, "the Redis command XADD from 127.0.0.1", "dsync does not support this command"),
        (
            "GET /healthz?key=hunter2 HTTP/1.1\r\nHost: localhost\r\n\r\n",
            "GET /healthz from",
            "there is no /healthz",
        ),
        (
            "GET /dsync-writer-hunter2hunter2hunter2hunter2 HTTP/1.1\r\nHost: localhost\r\n\r\n",
            "GET /****",
            "there is no",
        ),
        (sqs, "AmazonSQS.SendMessage from", "SQS=false"),
        ("\x16\x03\x01\x00\x05hello", "TLS from", "no secret"),
    ] {
        send(&cluster, request, 20).await;
        let (summary, _) = Diagnosis::wait_for_finding(&cluster, asked).await;
        assert!(summary.contains(why), "{summary}");
    }
    assert!(!Diagnosis::of(&cluster.endpoints()).await.run.stdout.contains("hunter2"));
    let series = "dsync_refusals_total{protocol=\"resp\",reason=\"invalid_argument\"} 22";
    let counted = async || {
        http_get(&cluster.nodes[0].metrics, "/metrics").await.contains(series).then_some(())
    };
    cluster.wait_until(series, counted).await;
}

#[tokio::test]
async fn use_of_a_disabled_protocol_and_renewals_of_a_lost_lock_are_reported() {
    let cluster =
        Cluster::start_plan(Plan { size: 1, lines: "RESP=false\n".to_owned(), ..Plan::default() })
            .await;
    send(&cluster, "*1\r\n$4\r\nPING\r\n", 20).await;
    assert!(Diagnosis::wait_for_finding(&cluster, "RESP=false").await.1.contains("RESP=true"));
    for _ in 0..20 {
        assert_ne!(
            cluster.dsctl(&["lock", "renew", "l", "--token", "7", "--ttl", "10s"]).await.code,
            0
        );
    }
    Diagnosis::wait_for_finding(&cluster, "does not hold the lock any more").await;
}
