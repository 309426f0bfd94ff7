//! Performs the client and server sides of TLS handshakes.

use std::any::Any;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use dsync_core::access::Member;
use dsync_core::node::Role;
use dsync_core::problem::LookUp;
use parking_lot::RwLock;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SignatureScheme};
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector, client, server};

use super::Token;
use super::prefixed::Prefixed;
use super::trust::{Trust, Verifier, member_in, members_in};
use crate::dial::format_rounded_ms;
use crate::net::{Listener, Net, Network, Stream};
use crate::protocol_sniff::begins_tls;

/// Something accepted the connection, but did not answer the handshake.
#[derive(Debug, thiserror::Error)]
#[error(
    "a process listens there but made no TLS handshake within {0}: it is not a dsd, or it hangs"
)]
pub(crate) struct NoHandshake(String);

/// Protocol name for ALPN.
const PROTOCOL: &[u8] = b"dsync/1";

/// Returns a crypto provider that uses only X25519. By default, rustls prefers a key exchange with
/// P-384, which takes ten times as long.
pub(super) fn provider() -> Arc<CryptoProvider> {
    provider_with_kx_groups(vec![ring::kx_group::X25519])
}

#[expect(deprecated, reason = "the other provider wants cmake and minutes to build")]
fn provider_with_kx_groups(kx_groups: Vec<&'static dyn SupportedKxGroup>) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

/// The certificate and private key of a node. They can be renewed without closing connections.
#[derive(Debug)]
pub struct Credentials {
    current: RwLock<Arc<CertifiedKey>>,
    /// The CAs that this node trusts, if they have changed since its connectors and acceptors were
    /// created.
    pub(super) trust: RwLock<Option<Trust>>,
}

impl Credentials {
    /// Finds the certificate in the chain that expires first. Returns its validity period, in
    /// seconds since 1970, and its index in the chain.
    #[doc(hidden)]
    pub fn validity(&self) -> Option<((u64, u64), usize)> {
        let current = Arc::clone(&self.current.read());
        let all = current.cert.iter().enumerate();
        all.filter_map(|(at, one)| Some((super::trust::validity_period(one)?, at)))
            .min_by_key(|((_, until), _)| *until)
    }

    /// Creates credentials from a certificate, its intermediate certificates and its key.
    ///
    /// # Errors
    /// The key is not valid, or belongs to another certificate.
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, rustls::Error> {
        let current = RwLock::new(Arc::new(CertifiedKey::from_der(chain, key, &provider())?));
        Ok(Self { current, trust: RwLock::new(None) })
    }

    /// Uses new credentials for new connections; existing connections stay open.
    pub fn renew(&self, newer: Self) {
        *self.current.write() = newer.current.into_inner();
    }

    /// Replaces the trusted CAs for new connections that use these credentials.
    #[doc(hidden)]
    pub fn renew_trust(&self, trust: Trust) {
        *self.trust.write() = Some(trust);
    }
}

impl ResolvesServerCert for Credentials {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

impl ResolvesClientCert for Credentials {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A network on which each connection is encrypted and leads to a node of one cluster.
///
/// This is only for outgoing connections: a server performs handshakes with an [`Acceptor`], in a
/// separate task for each caller.
pub struct SecureNetwork {
    inner: Net,
    connector: TlsConnector,
    token: Option<Token>,
}

impl fmt::Debug for SecureNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecureNetwork").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl SecureNetwork {
    /// Clients should use [`Self::for_client`] instead, which also sends an access token.
    ///
    /// Connects to nodes with trusted certificates. A node presents its own certificate; a client
    /// has none.
    #[expect(clippy::expect_used, reason = "ring has cipher suites of TLS 1.3")]
    pub fn new(inner: Net, trust: Trust, me: Option<Arc<Credentials>>) -> Self {
        let provider = provider();
        let verifier =
            Arc::new(Verifier { trust, me: me.clone(), provider: Arc::clone(&provider) });
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match me {
            Some(me) => config.with_client_cert_resolver(me),
            None => config.with_no_client_auth(),
        };
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        Self { inner, connector: TlsConnector::from(Arc::new(config)), token: None }
    }

    /// Creates a client's network for a cluster with a secret. The token is sent on every
    /// connection, and only to nodes with trusted certificates. `dsctl token create` prints the
    /// required values.
    pub fn for_client(inner: Net, trust: Trust, token: Token) -> Self {
        Self { token: Some(token), ..Self::new(inner, trust, None) }
    }
}

#[async_trait]
impl Network for SecureNetwork {
    async fn connect(&self, address: &str, limit: Duration) -> io::Result<Stream> {
        let started = Instant::now();
        let stream = self.inner.connect(address, limit).await?;
        // The server name is not checked, because the certificate identifies the node.
        let name = ServerName::try_from("dsync").map_err(io::Error::other)?;
        let left = limit.saturating_sub(started.elapsed());
        let Ok(shaken) = timeout(left, self.connector.connect(name, stream)).await else {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                NoHandshake(format_rounded_ms(limit)),
            ));
        };
        Ok(Box::new(shaken?))
    }

    async fn addresses(&self, address: &str) -> io::Result<Vec<String>> {
        self.inner.addresses(address).await
    }

    async fn look_up(&self, address: &str, within: Duration) -> Option<LookUp> {
        self.inner.look_up(address, within).await
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        self.inner.listen(address).await
    }

    fn token(&self) -> Option<&Token> {
        self.token.as_ref()
    }

    fn is_everywhere(&self) -> bool {
        self.inner.is_everywhere()
    }

    fn boot_time(&self) -> Duration {
        self.inner.boot_time()
    }

    fn wall_time(&self) -> Option<Duration> {
        self.inner.wall_time()
    }
}

/// Clients should use [`SecureNetwork::for_client`] instead; this is the server side of TLS.
///
/// Performs the handshakes of incoming connections.
#[derive(Clone)]
pub struct Acceptor {
    tls: TlsAcceptor,
    /// The TLS configuration for callers that do not request dsync's protocol, if they are served
    /// separately.
    web: Option<Arc<ServerConfig>>,
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").finish_non_exhaustive()
    }
}

impl Acceptor {
    /// Creates an acceptor that presents the certificate `me`. Callers may present a trusted
    /// certificate or none.
    #[expect(clippy::expect_used, reason = "ring has cipher suites of TLS 1.3")]
    pub fn new(trust: Trust, me: Arc<Credentials>) -> Self {
        let provider = provider();
        let verifier = Arc::new(Verifier {
            trust,
            me: Some(Arc::clone(&me)),
            provider: Arc::clone(&provider),
        });
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("TLS 1.3")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(me);
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        // Callers must authenticate on every connection.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Self { tls: TlsAcceptor::from(Arc::new(config)), web: None }
    }

    /// Presents another certificate to callers that do not ask for dsync's own protocol, and requests none
    /// from them.
    #[must_use]
    #[doc(hidden)]
    pub fn with_web(mut self, web: Arc<Credentials>) -> Self {
        self.web = Some(Arc::new(http_server_config(web)));
        self
    }

    /// Creates an acceptor for HTTP clients, which presents the certificate `me` and requests no
    /// client certificate.
    pub fn for_http(me: Arc<Credentials>) -> Self {
        Self { tls: TlsAcceptor::from(Arc::new(http_server_config(me))), web: None }
    }

    /// Performs a handshake if the caller starts one, and otherwise continues without encryption.
    ///
    /// # Errors
    /// Any error of the connection.
    ///
    /// # Cancel safety
    /// The connection is closed.
    pub async fn accept_either(&self, mut stream: Stream) -> io::Result<Stream> {
        let mut head = BytesMut::with_capacity(1_024);
        stream.read_buf(&mut head).await?;
        if begins_tls(&head) {
            return self.accept(head, stream).await;
        }
        Ok(Box::new(Prefixed { head, stream }))
    }

    /// Performs a handshake with a caller whose first bytes, `head`, were already read.
    ///
    /// # Errors
    /// Any error of the connection; a caller with an untrusted certificate is informed.
    ///
    /// # Cancel safety
    /// The connection is closed.
    pub async fn accept(&self, head: BytesMut, stream: Stream) -> io::Result<Stream> {
        let stream = Prefixed { head, stream };
        let Some(web) = &self.web else { return Ok(Box::new(self.tls.accept(stream).await?)) };
        let begun = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
        let ours = begun
            .client_hello()
            .alpn()
            .is_some_and(|protocols| protocols.into_iter().any(|one| one == PROTOCOL));
        let config = if ours { Arc::clone(self.tls.config()) } else { Arc::clone(web) };
        match begun.into_stream(config).await {
            Ok(stream) => Ok(Box::new(stream)),
            // Node.js and asyncio send no alert when they reject a certificate.
            Err(error) if !ours && Self::is_hang_up(&error) => Err(io::Error::other(
                "the client hung up after receiving the certificate, which it may not trust",
            )),
            Err(error) => Err(error),
        }
    }

    /// Returns whether an error from [`Self::accept`] only means that the client disconnected.
    #[doc(hidden)]
    pub fn is_hang_up(error: &io::Error) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
    }
}

/// Builds the TLS configuration for HTTP clients.
#[expect(clippy::expect_used, reason = "ring has cipher suites of both versions")]
fn http_server_config(me: Arc<Credentials>) -> ServerConfig {
    let provider = provider_with_kx_groups(vec![ring::kx_group::X25519, ring::kx_group::SECP256R1]);
    // Programs on Windows Server 2019 support at most TLS 1.2.
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13, &TLS12])
        .expect("TLS 1.2 and 1.3")
        .with_no_client_auth()
        .with_cert_resolver(me);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // The ticket also acknowledges the client's last message of the handshake. A client without
    // `TCP_NODELAY` would otherwise hold its first request back for a delayed ACK, about 40 ms.
    config.send_tls13_tickets = 1;
    config
}

/// Returns the node at the other end of an encrypted connection, from its certificate.
///
/// Returns `None` if the connection is not encrypted or the caller is a client.
pub fn member_of(stream: &Stream) -> Option<Member> {
    member_in(peer_certificate(stream)?)
}

/// Returns the peer's identity for `role`, if its certificate includes that role. Otherwise behaves
/// like [`member_of`].
pub fn member_for_role(stream: &Stream, role: Option<Role>) -> Option<Member> {
    let all = members_in(peer_certificate(stream)?);
    let first = all.first()?.clone();
    let wanted = Member { role: role.unwrap_or(first.role), ..first.clone() };
    Some(if all.contains(&wanted) { wanted } else { first })
}

/// Returns the stream underneath an accepted TLS connection, or `None` if the connection is not
/// encrypted.
pub(crate) fn stream_under_tls(stream: &mut Stream) -> Option<&mut Stream> {
    let stream: &mut dyn Any = &mut **stream;
    Some(&mut stream.downcast_mut::<server::TlsStream<Prefixed>>()?.get_mut().0.stream)
}

fn peer_certificate(stream: &Stream) -> Option<&CertificateDer<'static>> {
    let stream: &dyn Any = &**stream;
    let dialed = stream.downcast_ref::<client::TlsStream<Stream>>();
    let accepted = stream.downcast_ref::<server::TlsStream<Prefixed>>();
    let shown = match (dialed, accepted) {
        (Some(stream), _) => stream.get_ref().1.peer_certificates(),
        (_, Some(stream)) => stream.get_ref().1.peer_certificates(),
        (None, None) => None,
    };
    shown?.first()
}
