//! `/metrics`, `/livez` and `/readyz` on `METRICS_ADDR`.
//!
//! This server has its own listener and limits, so that it answers while the main port is full or
//! not yet open.

use dsync_core::access::{Right, token_creation_hint};
use dsync_core::problem::{Explanation, Fix};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dsync::net::Stream;
use dsync::protocol_sniff::begins_tls;
use dsync::secure::Acceptor;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::Telemetry;
use crate::inbound::handshake_slots::{HandshakeSlots, Slot};
use crate::inbound::origin;
use crate::inbound::web_token::token;
use crate::security::Security;

/// Maximum number of connections that have sent nothing yet. Active connections have a separate
/// limit of the same size.
const CONNECTIONS_MAX: usize = 32;
/// Maximum number of connections of each kind from one address. This machine is exempt.
const PER_ADDRESS: usize = 16;
/// How long a new, silent connection is protected from eviction. Its first bytes usually arrive
/// immediately.
const SILENT_GRACE: Duration = Duration::from_millis(20);
/// How long an active connection is protected from eviction, which is enough for a request and its
/// response.
const GRACE: Duration = Duration::from_millis(250);
/// Timeout for the first bytes, including the TLS handshake.
const BEGIN_MAX: Duration = Duration::from_secs(3);
/// Maximum duration of a connection: clients can reconnect.
const LIFE_MAX: Duration = Duration::from_secs(60);
/// How long open connections may take to finish when the server stops.
const STOP_MAX: Duration = Duration::from_secs(1);
/// The content type of the `OpenMetrics` text format.
const OPEN_METRICS: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// Listening on `METRICS_ADDR` failed.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.explanation())]
pub struct CannotListen {
    /// The configured address.
    pub address: String,
    /// The system error.
    #[source]
    pub error: io::Error,
    /// How to fix it.
    pub fix: &'static str,
}

impl CannotListen {
    /// Returns the startup error together with advice on how to fix it.
    pub fn explanation(&self) -> Explanation {
        let Self { address, error, fix } = self;
        Explanation::new(format!("METRICS_ADDR={address}: cannot listen: {error}"))
            .with_fix_in_message(Fix::start(*fix))
    }
}

/// The HTTP server for metrics and health checks.
///
/// # Limits
/// 64 connections of at most 60 s each, half of them silent, and 16 of each kind per address. If
/// there are more, the oldest of that kind is closed, so that silent connections never block active
/// ones.
#[derive(Debug)]
pub struct HttpServer {
    address: SocketAddr,
    /// Stops the server, also if the handle is dropped.
    stop: DropGuard,
    task: JoinHandle<()>,
}

impl HttpServer {
    /// Listens on `address` and runs in its own task. With a secret, metrics require a token, but
    /// health checks do not. HTTPS is supported on the same port. `names` are the node's host names.
    ///
    /// # Errors
    /// The address cannot be used.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn start(
        address: &str,
        telemetry: Telemetry,
        security: Option<Arc<Security>>,
        names: Vec<String>,
    ) -> Result<Self, CannotListen> {
        let cannot = |error: io::Error| CannotListen {
            address: address.to_owned(),
            fix: listen_error_fix(error.kind()),
            error,
        };
        let listener = TcpListener::bind(address).await.map_err(cannot)?;
        let address = listener.local_addr().map_err(cannot)?;
        let listener = Limited {
            listener,
            silent: HandshakeSlots::new(CONNECTIONS_MAX, PER_ADDRESS, SILENT_GRACE),
            speaking: HandshakeSlots::new(CONNECTIONS_MAX, PER_ADDRESS, GRACE),
            acceptor: security.as_ref().map(|it| it.http_acceptor()),
            beginning: FuturesUnordered::new(),
        };
        let stop = CancellationToken::new();
        let task =
            tokio::spawn(serve(listener, Pages { telemetry, security, names }, stop.clone()));
        Ok(Self { address, stop: stop.drop_guard(), task })
    }

    /// Returns the address on which the server listens.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Finishes current requests and stops within a second.
    ///
    /// # Cancel safety
    /// Once started, it stops by itself; a cancelled call does not wait for it.
    pub async fn stop(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "metrics: the server panicked");
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the list of kinds is open")]
const fn listen_error_fix(kind: io::ErrorKind) -> &'static str {
    match kind {
        io::ErrorKind::AddrInUse => "set another port, or stop the process that uses that one",
        io::ErrorKind::AddrNotAvailable => "use an address of this machine",
        io::ErrorKind::PermissionDenied => "use a port above 1023",
        _ => "set METRICS_ADDR=127.0.0.1:9100, or leave it empty to disable metrics",
    }
}

/// Answers connections until the node stops, and then finishes those that are open.
async fn serve(mut listener: Limited, pages: Pages, stop: CancellationToken) {
    let pages = Arc::new(pages);
    let connections = TaskTracker::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        connections.spawn(serve_connection(accepted, Arc::clone(&pages), stop.clone()));
    }
    drop(listener);
    connections.close();
    connections.wait().await;
}

/// Serves a connection until it closes, is evicted, reaches [`LIFE_MAX`], or the server stops.
async fn serve_connection(accepted: Accepted, pages: Arc<Pages>, stop: CancellationToken) {
    let Accepted { stream, slot, is_tls } = accepted;
    let service = service_fn(move |request: Request<Incoming>| {
        let pages = Arc::clone(&pages);
        async move { Ok::<_, Infallible>(pages.answer(&request.map(drop), is_tls).await) }
    });
    let mut http = http1::Builder::new();
    http.header_read_timeout(None); // `LIFE_MAX` already limits the connection
    http.half_close(true); // some clients close their side after the request
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = slot.wait_for_eviction() => Ok(()),
        () = tokio::time::sleep(LIFE_MAX) => Ok(()),
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(STOP_MAX, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "metrics: a connection failed");
    }
}

type Page = Response<Full<Bytes>>;

/// The data behind the endpoints, and the settings that control access to it.
struct Pages {
    telemetry: Telemetry,
    security: Option<Arc<Security>>,
    names: Vec<String>,
}

impl Pages {
    async fn answer(&self, request: &Request<()>, is_tls: bool) -> Page {
        let path = request.uri().path();
        if !matches!(path, "/metrics" | "/livez" | "/readyz") {
            return page(StatusCode::NOT_FOUND, "");
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            let allow = (header::ALLOW, HeaderValue::from_static("GET,HEAD"));
            return with_header(page(StatusCode::METHOD_NOT_ALLOWED, ""), allow);
        }
        if let Err(why) = origin::check_cross_site(request.headers(), true) {
            return page(StatusCode::FORBIDDEN, format!("{why}\n"));
        }
        match (path, self.check_access(request.headers(), is_tls)) {
            ("/metrics", None) => self.metrics().await,
            ("/metrics", Some(refusal)) => refusal,
            ("/readyz", refusal) => self.readyz(refusal.is_none()),
            _ => page(StatusCode::OK, "ok\n"),
        }
    }

    /// Returns an error response if the caller may not see cluster details, or `None` if it may.
    fn check_access(&self, headers: &HeaderMap, is_tls: bool) -> Option<Page> {
        let Some(security) = &self.security else {
            // Only browsers have their `Host` header checked: a scraper may use any host name.
            origin::is_from_browser(headers).then_some(())?;
            let why = origin::check_host(headers, &self.names).err()?;
            return Some(page(StatusCode::MISDIRECTED_REQUEST, format!("{why}: see TLS_NAMES\n")));
        };
        let token = token(headers);
        // The mistake must show at the first scrape, or every later one would expose the token too.
        if token.is_some() && !is_tls {
            let why = "the token was sent unencrypted: use https, and replace the token\n";
            return Some(page(StatusCode::BAD_REQUEST, why));
        }
        match security.admit_http_client(token.as_deref()) {
            Ok(caller) if caller.has_no_prefix_limit() => None,
            Ok(_) => Some(page(
                StatusCode::FORBIDDEN,
                "metrics require a token that is not limited to a prefix\n",
            )),
            Err(_) => Some(unauthorized_page()),
        }
    }

    async fn metrics(&self) -> Page {
        self.telemetry.refresh().await;
        match self.telemetry.encode() {
            Ok(text) => {
                with_header(page(StatusCode::OK, text), (header::CONTENT_TYPE, OPEN_METRICS))
            }
            Err(error) => page(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        }
    }

    /// Answers `/readyz`. The reason is included only if `knows` is set, because it may contain the
    /// names of other machines.
    fn readyz(&self, knows: bool) -> Page {
        match self.telemetry.not_ready_reason() {
            None => match self.telemetry.degraded_reason().filter(|_| knows) {
                None => page(StatusCode::OK, "ok\n"),
                Some(but) => page(StatusCode::OK, format!("ok, but {but}\n")),
            },
            Some(reason) if knows => page(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
            Some(_) => page(StatusCode::SERVICE_UNAVAILABLE, "not ready\n"),
        }
    }
}

fn unauthorized_page() -> Page {
    let why = format!(
        "a token is required: send Authorization: Bearer TOKEN; {}\n",
        token_creation_hint(Right::Monitor, &[])
    );
    let how = (header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    with_header(page(StatusCode::UNAUTHORIZED, why), how)
}

fn page(status: StatusCode, text: impl Into<Bytes>) -> Page {
    let mut page = Response::new(Full::new(text.into()));
    *page.status_mut() = status;
    origin::forbid_cross_site_embedding(page.headers_mut());
    with_header(page, (header::CONTENT_TYPE, TEXT))
}

fn with_header(mut page: Page, (name, value): (HeaderName, HeaderValue)) -> Page {
    page.headers_mut().insert(name, value);
    page
}

/// A connection that has sent data, and has finished its TLS handshake if it began one.
struct Accepted {
    stream: Stream,
    slot: Slot,
    is_tls: bool,
}

/// A connection that is waiting for its first bytes or its TLS handshake.
type PendingConnection = Pin<Box<dyn Future<Output = Option<Accepted>> + Send>>;

/// A listener that limits the number of its connections.
struct Limited {
    listener: TcpListener,
    /// The slots for connections that have not sent any data yet.
    silent: Arc<HandshakeSlots>,
    /// The slots for connections that have sent data.
    speaking: Arc<HandshakeSlots>,
    /// Performs TLS handshakes if clients start them.
    acceptor: Option<Acceptor>,
    beginning: FuturesUnordered<PendingConnection>,
}

/// Waits for a connection's first bytes, and performs the TLS handshake if the client starts one.
/// Returns `None` after a timeout or an error, or if the connection is evicted for newer ones.
async fn prepare_connection(
    acceptor: Option<Acceptor>,
    stream: TcpStream,
    silent: Slot,
    speaking: Arc<HandshakeSlots>,
    from: SocketAddr,
) -> Option<Accepted> {
    let mut first = [0];
    let spoken = tokio::select! {
        spoken = tokio::time::timeout(BEGIN_MAX, stream.peek(&mut first)) => spoken,
        () = silent.wait_for_eviction() => return None,
    };
    if spoken.ok()?.ok()? == 0 {
        return None;
    }
    drop(silent);
    speaking.wait_for_free_slot().await;
    let slot = speaking.acquire_slot(from.ip()).ok()?;
    let Some(acceptor) = acceptor else {
        return Some(Accepted { stream: Box::new(stream), slot, is_tls: false });
    };
    let shaken = tokio::select! {
        shaken = tokio::time::timeout(BEGIN_MAX, acceptor.accept_either(Box::new(stream))) => shaken,
        () = slot.wait_for_eviction() => return None,
    };
    Some(Accepted { stream: shaken.ok()?.ok()?, slot, is_tls: begins_tls(&first) })
}

impl Limited {
    /// Returns the next connection that has sent data.
    async fn accept(&mut self) -> Accepted {
        loop {
            let accepted = tokio::select! {
                // Poll existing connections first, because active ones would otherwise wait behind
                // silent ones.
                biased;
                Some(begun) = self.beginning.next(), if !self.beginning.is_empty() => {
                    match begun {
                        Some(begun) => return begun,
                        None => continue,
                    }
                }
                accepted = self.listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, from)) => {
                    // An address with too many connections does not cause others to be closed.
                    if !self.silent.admit_or_evict_for_address(from.ip()) {
                        continue;
                    }
                    self.silent.wait_for_free_slot().await;
                    let Ok(slot) = self.silent.acquire_slot(from.ip()) else { continue };
                    let acceptor = self.acceptor.clone();
                    let speaking = Arc::clone(&self.speaking);
                    self.beginning
                        .push(Box::pin(prepare_connection(acceptor, stream, slot, speaking, from)));
                }
                Err(error) => {
                    tracing::debug!(%error, "metrics: accept failed");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }
}
