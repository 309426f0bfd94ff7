//! Tests of the HTTP server with real sockets.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{HttpServer, Recent, Telemetry};

async fn server() -> (HttpServer, Telemetry) {
    let telemetry = Telemetry::new(Recent::default());
    let server =
        HttpServer::start("127.0.0.1:0", telemetry.clone(), None, Vec::new()).await.unwrap();
    (server, telemetry)
}

/// Sends a GET request, and returns the status code and the whole response.
async fn get(server: &HttpServer, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    (answer[9..12].parse().unwrap(), answer)
}

#[tokio::test]
async fn livez_readyz_and_metrics_are_served() {
    let (server, telemetry) = server().await;
    assert_eq!(get(&server, "/livez").await.0, 200);
    let (status, answer) = get(&server, "/readyz").await;
    assert_eq!(status, 503);
    assert!(answer.ends_with("\r\n\r\nstarting\n"), "{answer}");
    telemetry.readiness.set_ready();
    assert_eq!(get(&server, "/readyz").await.0, 200);
    telemetry.readiness.set_not_ready("no leader for 3 s");
    assert!(get(&server, "/readyz").await.1.ends_with("\r\n\r\nno leader for 3 s\n"));
    telemetry.metrics.grants.inc();
    let (status, answer) = get(&server, "/metrics").await;
    assert_eq!(status, 200);
    assert!(answer.contains("content-type: application/openmetrics-text"), "{answer}");
    assert!(answer.contains("\ndsync_lock_grants_total 1\n"), "{answer}");
    assert_eq!(get(&server, "/").await.0, 404);
    server.stop().await;
}

#[tokio::test]
async fn malformed_and_idle_connections_do_not_block_serving_or_stopping() {
    let (server, _telemetry) = server().await;
    let mut open = Vec::new();
    for bytes in [
        &b""[..],
        b"GET /metr",
        b"\xff\x00\xff",
        b"*1\r\n$4\r\nPING\r\n",
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\nGET",
    ] {
        let mut stream = TcpStream::connect(server.address()).await.unwrap();
        // The server may close the connection during the write.
        stream.write_all(bytes).await.unwrap_or_default();
        open.push(stream);
    }
    assert_eq!(get(&server, "/livez").await.0, 200);
    let address = server.address();
    server.stop().await;
    TcpListener::bind(address).await.unwrap();
    drop(open);
}

/// Opens more connections than the limits allow: silent ones, ones with a partial request, and ones
/// that stay open after a request.
#[tokio::test]
async fn silent_connections_do_not_lock_out_new_clients() {
    let (server, _telemetry) = server().await;
    let mut silent = Vec::new();
    for bytes in [&b""[..], b"GET /li", b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n"] {
        for _ in 0..100 {
            let mut stream = TcpStream::connect(server.address()).await.unwrap();
            // The server may already have evicted this connection.
            stream.write_all(bytes).await.unwrap_or_default();
            silent.push(stream);
        }
    }
    // The timeout is below the maximum connection lifetime, so the request must not wait for
    // another connection to expire.
    let asked = tokio::time::timeout(Duration::from_secs(30), get(&server, "/livez"));
    assert_eq!(asked.await.unwrap().0, 200);
    server.stop().await;
    drop(silent);
}

#[tokio::test]
async fn listen_error_names_the_address_and_the_fix() {
    let holder = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = holder.local_addr().unwrap().to_string();
    let error = HttpServer::start(&address, Telemetry::new(Recent::default()), None, Vec::new())
        .await
        .unwrap_err();
    let text = error.to_string();
    assert!(text.starts_with(&format!("METRICS_ADDR={address}: cannot listen: ")), "{text}");
    assert!(text.ends_with("set another port, or stop the process that uses that one"), "{text}");
    let nowhere = "no-such-host.invalid:1";
    let error = HttpServer::start(nowhere, Telemetry::new(Recent::default()), None, Vec::new())
        .await
        .unwrap_err();
    assert!(error.to_string().contains(nowhere), "{error}");
}
