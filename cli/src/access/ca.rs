//! `dsctl ca`: prints the CA certificates that HTTP clients need to verify the nodes.

use std::time::Duration;

use dsync_core::access::{Right, token_creation_hint};
use dsync_core::{Code, Fault};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;

/// Timeout for fetching the certificates from one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The HTTP request for the certificates. It is sent over a regular `dsctl` connection, which
/// verifies the node and also accepts HTTP.
const REQUEST: &[u8] = b"GET /v1/node/ca HTTP/1.0\r\n\r\n";

/// Prints the cluster's CA certificates, fetched from the first node that responds.
pub(crate) async fn run(ctx: &Ctx) -> Result<Exit> {
    let mut failure = Failure::usage("no endpoint was specified");
    for endpoint in &ctx.settings.endpoints {
        let asked = tokio::time::timeout(
            NODE_TIMEOUT.min(ctx.time_left()),
            fetch_ca_response(ctx, endpoint),
        )
        .await;
        let said = asked.unwrap_or_else(|_| Err("the node does not answer".to_owned()));
        match said.as_deref().map(|said| said.split_once("\r\n\r\n")) {
            Ok(Some((head, pem))) if head.split(' ').nth(1) == Some("200") => {
                ctx.out.print_raw(pem)?;
                return Ok(Exit::Done);
            }
            Ok(Some((head, body))) => return Err(http_error(ctx, endpoint, head, body)),
            Ok(None) => {
                failure = Failure::new(Code::Incompatible, format!("{endpoint}: no answer"));
            }
            Err(why) => failure = Fault::unavailable(format!("{endpoint}: {why}")).into(),
        }
    }
    Err(failure)
}

/// Converts a node's HTTP error response into a failure.
fn http_error(ctx: &Ctx, endpoint: &str, head: &str, body: &str) -> Failure {
    let problem: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    // A node that rejects the connection itself replies in plain text instead of JSON.
    let is_text = head.to_ascii_lowercase().contains("content-type: text/plain");
    let line = body.lines().next().filter(|_| is_text);
    let why = problem.get("detail").and_then(|why| why.as_str()).or(line);
    let why = format!("{endpoint}: {}", why.unwrap_or("the reply has no certificate"));
    if is_text && ctx.settings.access.is_none() && head.split(' ').nth(1) == Some("400") {
        return Failure::new(Code::Denied, why).hint(token_creation_hint(Right::Reader, &[]));
    }
    Failure::new(Code::NotFound, why)
}

async fn fetch_ca_response(ctx: &Ctx, endpoint: &str) -> std::result::Result<String, String> {
    let words = |error: std::io::Error| dsync::secure::TlsError::explain(&error);
    let mut stream = ctx.net().connect(endpoint, NODE_TIMEOUT).await.map_err(words)?;
    stream.write_all(REQUEST).await.map_err(words)?;
    stream.flush().await.map_err(words)?;
    let mut said = Vec::new();
    let read = stream.read_to_end(&mut said).await;
    // A server may close the connection without a TLS close_notify; its response still counts.
    if said.is_empty() {
        read.map_err(words)?;
    }
    Ok(String::from_utf8_lossy(&said).into_owned())
}
