//! Uses the public API for TLS, tokens, networks and backups.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dsync::Role;
use dsync::backup::{FORMAT, HEADER_MAX, Header};
use dsync::net::{Io, Listener, NameError, Net, Network, Stream, TcpNetwork, split_address};
use dsync::secure::{
    Acceptor, CertificateDer, ClusterSecret, Credentials, Fingerprint, Member, PrivateKeyDer,
    Right, SecureNetwork, TlsError, Token, Trust, authorities_in, cluster_in, member_in, member_of,
};

use super::any;

/// Builds the network with which a client connects to a cluster that requires TLS and a token.
fn secure_client_network(authority: &str, token: &str) -> Result<Net, String> {
    let trust = Trust { keys: vec![Fingerprint::parse(authority)?], ..Trust::default() };
    let net = SecureNetwork::for_client(Arc::new(TcpNetwork), trust, Token::parse(token)?);
    Ok(Arc::new(net))
}

fn use_cluster_secret(text: &str) -> Result<Token, String> {
    let secret = ClusterSecret::parse(text)?;
    let texts = [secret.print(), secret.redis_password(), secret.redis_password_hash()];
    drop::<[String; 3]>(texts);
    let (_, _): ([u8; 32], String) = (secret.authority_key(), secret.authority().short());
    let token = Token::new(Right::Reader, [7; 32]);
    let (_, _): (&str, [u8; 32]) = (token.expose(), token.hash());
    Ok(ClusterSecret::new([7; 32]).token(Right::Admin))
}

/// Runs a custom server that accepts TLS connections from the nodes of the cluster.
async fn serve(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    trust: Trust,
) -> io::Result<Option<Member>> {
    trust.accepts(&chain).map_err(io::Error::other)?;
    let chain = trust.complete(chain);
    drop::<Option<Member>>(chain.first().and_then(member_in));
    let me = Credentials::new(chain, key).map_err(io::Error::other)?;
    me.renew(any::<Credentials>());
    let me = Arc::new(me);
    let plain: Net = Arc::new(TcpNetwork);
    let net = SecureNetwork::new(plain, trust.clone(), Some(Arc::clone(&me)));
    let listener: Box<dyn Listener> = net.listen("127.0.0.1:0").await?;
    let (stream, _): (Stream, SocketAddr) = listener.accept().await?;
    let _: SocketAddr = listener.local_addr()?;
    drop(Acceptor::for_http(Arc::clone(&me)).accept_either(any::<Stream>()).await?);
    let stream: Stream = Acceptor::new(trust, me).accept(bytes::BytesMut::new(), stream).await?;
    Ok(member_of(&stream))
}

fn parse_certificates(pem: &[u8]) -> Result<(Vec<Fingerprint>, String), String> {
    Ok((authorities_in(pem)?, cluster_in(pem)?))
}

fn explain_tls_error(error: &io::Error) -> (String, Option<&'static str>) {
    (TlsError::explain(error), TlsError::of(error).map(TlsError::as_str))
}

/// A user-defined network that wraps another one, as a program that counts connections would.
#[derive(Debug)]
struct Counted(Net);

#[async_trait]
impl Network for Counted {
    async fn connect(&self, address: &str, timeout: Duration) -> io::Result<Stream> {
        let (_, _): (&str, u16) = split_address(address)?;
        let stream = self.0.connect(address, timeout).await?;
        Ok(boxed(stream))
    }

    async fn addresses(&self, address: &str) -> io::Result<Vec<String>> {
        self.0.addresses(address).await
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        self.0.listen(address).await
    }

    fn token(&self) -> Option<&Token> {
        self.0.token()
    }

    fn is_everywhere(&self) -> bool {
        self.0.is_everywhere()
    }

    fn boot_time(&self) -> Duration {
        self.0.boot_time()
    }
}

fn boxed(stream: impl Io) -> Stream {
    Box::new(stream)
}

struct Never;

#[async_trait]
impl Listener for Never {
    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        std::future::pending().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::AddrNotAvailable.into())
    }
}

/// Returns the role that a backup file belongs to, and the state in it.
fn parse_backup(file: &[u8]) -> Result<(Role, &[u8]), String> {
    let (header, state): (Header, &[u8]) = Header::read(file)?;
    let role = header.role;
    let written: Option<Vec<u8>> = Header { format: FORMAT, ..header }.write();
    match written {
        Some(bytes) if bytes.len() <= HEADER_MAX => Ok((role, state)),
        _ => Err("it cannot be written again".to_owned()),
    }
}

fn parse_member_and_right(uri: &str) -> Option<(Member, Right)> {
    let right = Right::ALL.into_iter().find(|right| Right::parse(right.as_str()) == Some(*right));
    Member::parse(uri).zip(right)
}

fn trust() -> Trust {
    Trust {
        keys: any::<Vec<Fingerprint>>(),
        roots: any::<Vec<CertificateDer<'static>>>(),
        cluster: any::<Option<String>>(),
    }
}

fn name_error() -> NameError {
    NameError { host: any::<String>(), why: any::<String>() }
}

fn header() -> Header {
    Header { format: any::<u32>(), role: any::<Role>(), index: any::<u64>(), t_ms: any::<u64>() }
}

fn member() -> Member {
    Member { cluster: any::<String>(), role: any::<Role>(), node: any::<String>() }
}
