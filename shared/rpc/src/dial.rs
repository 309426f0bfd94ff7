//! Connects to a node, and classifies connection failures.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use dsync_core::compat::format::Format;
pub use dsync_core::problem::DialClass as Class;
use dsync_core::problem::LookUp;
use dsync_core::time::millis;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};

use crate::api::DialReport;
use crate::greet::{Line, read_line};
pub use crate::net::absolute::with_absolute_names;
pub use crate::net::resolver::{Query, Resolver};
pub use crate::net::role_network::of_role;
use crate::net::{NameError, Net, Stream, split_address};
use crate::preamble::{ClientHello, Greeting, Malformed, PROTO, format_of, parse_reply};
use crate::protocol_sniff::{Protocol, server_protocol};
pub use crate::secure::network::member_for_role;
pub use crate::secure::trust::members_in;
use crate::secure::{NoHandshake, TlsError};

/// The error message for a connection between a node with all roles and a single-role node.
#[doc(hidden)]
pub const MIXED: &str = "nodes with NODE_TYPE=all cannot form a cluster with single-role nodes";

/// Explains why the node or client `id`, which runs `version`, is refused in the handshake.
#[doc(hidden)]
pub fn too_old_message(id: &str, version: &str) -> String {
    let own = env!("CARGO_PKG_VERSION");
    format!("{id} runs dsync {version}, which is too old to work with dsync {own}: upgrade {id}")
}

/// A failed connection attempt. No request was sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{address}: {detail}")]
pub struct ConnectError {
    /// The address of the node that could not be reached.
    pub address: String,
    /// The kind of failure.
    pub class: Class,
    /// A human-readable description of the failure.
    pub detail: String,
    /// NODE_ID of the dsd that answered, if any.
    pub node: Option<String>,
    /// How long the connection attempt took.
    pub elapsed: Duration,
}

impl ConnectError {
    /// Converts the error to a `DialReport`.
    pub fn report(&self) -> DialReport {
        DialReport {
            class: self.class.as_str().to_owned(),
            detail: self.detail.clone(),
            node: self.node.clone(),
            elapsed_ms: millis(self.elapsed),
        }
    }
}

/// Formats a timeout for messages, rounded to whole milliseconds.
pub(crate) fn format_rounded_ms(time: Duration) -> String {
    format!("{} ms", (time + Duration::from_micros(500)).as_millis())
}

/// Connects to `address`, performs the handshake, disconnects, and reports the result, including
/// that of the DNS lookup. Never fails.
///
/// # Cancel safety
/// Cancel safe.
pub async fn check(net: &Net, address: &str, hello: &ClientHello, limit: Duration) -> DialReport {
    let started = Instant::now();
    let mut report = match dial(net, address, hello, limit).await {
        Ok(Greeted { greeting, .. }) => DialReport {
            class: Class::Ok.as_str().to_owned(),
            detail: format!("{} node {}, version {}", greeting.role, greeting.id, greeting.version),
            node: Some(greeting.id),
            elapsed_ms: millis(started.elapsed()),
        },
        Err(error) => error.report(),
    };
    // Connecting does not wait for a slow name server, so ask for the state of the lookup
    // separately.
    let within = (limit / 2).saturating_sub(started.elapsed());
    if report.class != Class::Dns.as_str()
        && let Some(look_up) = net.look_up(address, within).await
    {
        report.detail = format!("{}; {look_up}", report.detail);
    }
    report
}

/// A connection whose handshake has completed.
pub(crate) struct Greeted {
    pub(crate) stream: Stream,
    /// Bytes that were already read after the handshake line.
    pub(crate) leftover: BytesMut,
    pub(crate) greeting: Greeting,
    /// The latest format that the node supports.
    pub(crate) format: Format,
}

/// A failed dial: its class, a description, and the id of the node if one answered.
type DialError = (Class, String, Option<String>);

pub(crate) async fn dial(
    net: &Net,
    address: &str,
    hello: &ClientHello,
    limit: Duration,
) -> Result<Greeted, ConnectError> {
    let started = Instant::now();
    try_dial(net, address, hello, limit).await.map_err(|(class, detail, node)| ConnectError {
        address: address.to_owned(),
        class,
        detail,
        node,
        elapsed: started.elapsed(),
    })
}

async fn try_dial(
    net: &Net,
    address: &str,
    hello: &ClientHello,
    limit: Duration,
) -> Result<Greeted, DialError> {
    let started = Instant::now();
    let shown = hello.auth.clone().or_else(|| Some(net.token()?.expose().to_owned()));
    let line = ClientHello { auth: shown, ..hello.clone() };
    let line = line
        .encode_with_role(net.role())
        .map_err(|error| (Class::Parse, error.to_string(), None))?;
    let late = || (Class::Timeout, format!("no answer within {}", format_rounded_ms(limit)), None);
    let slow =
        |_| dns_failure(address, format!("DNS gave no answer in {}", format_rounded_ms(limit)));
    let found = timeout(limit, net.addresses(address)).await.map_err(slow)?;
    let found = found.map_err(|error| dial_failure(&error))?;
    let mut left = u32::try_from(found.len()).unwrap_or(u32::MAX);
    let mut failed = None::<DialError>;
    for one in &found {
        // Rounded down to milliseconds, so that messages show the configured limit.
        let spent = Duration::from_millis(millis(started.elapsed()));
        let share = limit.saturating_sub(spent) / left.max(1);
        left = left.saturating_sub(1);
        match connect_and_handshake(net, one, &line, share).await {
            Ok(greeted) => return Ok(greeted),
            // Prefer the error from an address that answered over one from an address that did not.
            Err(error)
                if failed.as_ref().is_none_or(|(class, ..)| !implies_peer_answered(*class)) =>
            {
                failed = Some(error);
            }
            Err(_) => {}
        }
    }
    let failed = failed.unwrap_or_else(late);
    // Nothing answers at the last known address and the lookup failed, so the node may have moved.
    // Report this as a DNS failure.
    if matches!(failed.0, Class::Timeout | Class::Unreachable)
        && let Some(LookUp::Failed(_, why)) = net.look_up(address, Duration::ZERO).await
    {
        return Err(dns_failure(
            address,
            format!("{why}; at its last known address: {}", failed.1),
        ));
    }
    Err(failed)
}

fn dns_failure(address: &str, why: String) -> DialError {
    let host = split_address(address).map_or(address, |(host, _)| host).to_owned();
    (Class::Dns, NameError { host, why }.to_string(), None)
}

/// Returns whether a failure of this class means that some process answered at the address.
fn implies_peer_answered(class: Class) -> bool {
    !matches!(
        class,
        Class::Dns | Class::Parse | Class::Refused | Class::Timeout | Class::Unreachable
    )
}

async fn connect_and_handshake(
    net: &Net,
    address: &str,
    line: &str,
    limit: Duration,
) -> Result<Greeted, DialError> {
    let started = Instant::now();
    let mut stream = net.connect(address, limit).await.map_err(|error| dial_failure(&error))?;
    let left = limit.saturating_sub(started.elapsed());
    let mut buffer = BytesMut::with_capacity(1_024);
    let exchange = async {
        stream.write_all(line.as_bytes()).await?;
        stream.flush().await?;
        read_line(&mut stream, &mut buffer).await
    };
    let silent = || {
        let limit = format_rounded_ms(limit);
        format!(
            "a process listens there but did not answer within {limit}: it is not a dsd, or it \
             hangs"
        )
    };
    match timeout(left, exchange).await {
        Err(_) => Err((Class::Silent, silent(), None)),
        Ok(Err(error)) => {
            Err(tls_failure(&error).unwrap_or_else(|| closed_without_reply(&error.to_string())))
        }
        Ok(Ok(Line::Closed)) => Err(closed_without_reply("end of stream")),
        Ok(Ok(Line::Foreign)) => Err(foreign_protocol_failure(&buffer)),
        Ok(Ok(Line::Ours(line))) => {
            let greeting = parse_handshake_reply(&line)?;
            verify_identity(&stream, &greeting)?;
            let format = format_of(&line).map_err(|error| invalid_handshake_reply(&error))?;
            if format < Format::OLDEST_SERVED {
                let text = too_old_message(&greeting.id, &greeting.version);
                return Err((Class::Version, text, Some(greeting.id)));
            }
            Ok(Greeted { stream, leftover: buffer, greeting, format })
        }
    }
}

/// Checks that the identity in the node's handshake reply matches its certificate.
fn verify_identity(stream: &Stream, greeting: &Greeting) -> Result<(), DialError> {
    let Some(member) = member_for_role(stream, Some(greeting.role)) else { return Ok(()) };
    if member.node == greeting.id && member.role == greeting.role {
        return Ok(());
    }
    let id = &greeting.id;
    let role = greeting.role;
    let text = format!(
        "the peer claims to be the {role} node {id}, but its certificate belongs to {member}"
    );
    Err((Class::Denied, text, Some(greeting.id.clone())))
}

/// Classifies a TLS error. This also applies to the first read, because a client certificate is
/// rejected only after the TLS handshake.
fn tls_failure(error: &io::Error) -> Option<DialError> {
    let tls_error = TlsError::of(error)?;
    let class = match tls_error {
        TlsError::Plain => Class::Plain,
        TlsError::Stranger | TlsError::Refused => Class::Secret,
        TlsError::Clock => Class::Clock,
    };
    Some((class, TlsError::explain(error), None))
}

fn dial_failure(error: &io::Error) -> DialError {
    if let Some(failed) = tls_failure(error) {
        return failed;
    }
    let cause = error.get_ref();
    let by_name = cause.is_some_and(<dyn std::error::Error + Send + Sync>::is::<NameError>);
    let is_mute = cause.is_some_and(<dyn std::error::Error + Send + Sync>::is::<NoHandshake>);
    #[expect(clippy::wildcard_enum_match_arm, reason = "io's kinds grow; the text tells the rest")]
    let class = match error.kind() {
        _ if by_name => Class::Dns,
        _ if is_mute => Class::Silent,
        io::ErrorKind::InvalidInput => Class::Parse,
        io::ErrorKind::ConnectionRefused => Class::Refused,
        io::ErrorKind::TimedOut => Class::Timeout,
        io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted => Class::Reset,
        _ => Class::Unreachable,
    };
    let detail = if class == Class::Refused {
        "connection refused: nothing listens there".to_owned()
    } else {
        error.to_string()
    };
    (class, detail, None)
}

fn closed_without_reply(why: &str) -> DialError {
    (
        Class::Reset,
        format!("the connection was accepted and closed without an answer ({why})"),
        None,
    )
}

fn foreign_protocol_failure(bytes: &[u8]) -> DialError {
    let (class, name) = match server_protocol(bytes) {
        Protocol::Redis => (Class::Redis, "Redis"),
        Protocol::Http => (Class::Http, "an HTTP server"),
        Protocol::Tls => (Class::Tls, "a TLS server"),
        Protocol::Ssh => (Class::Foreign, "an SSH server"),
        Protocol::Other => (Class::Foreign, "an unknown program"),
    };
    let begin = bytes.get(..bytes.len().min(48)).unwrap_or_default().escape_ascii();
    (class, format!("{name} answers at this address, not a dsd: \"{begin}\""), None)
}

fn parse_handshake_reply(line: &[u8]) -> Result<Greeting, DialError> {
    let version = |node, text: String| (Class::Version, text, node);
    match parse_reply(line) {
        Ok(Ok(greeting)) => {
            let (low, high) = greeting.proto;
            if (low..=high).contains(&PROTO) {
                return Ok(greeting);
            }
            let relation = if high < PROTO { "too old" } else { "too new" };
            let text = format!(
                "dsd {} (version {}) is {relation}: it supports protocols {low} to {high}, this \
                 program uses {PROTO}",
                greeting.id, greeting.version
            );
            Err(version(Some(greeting.id), text))
        }
        Ok(Err(refusal)) => {
            let class = match refusal.code.as_str() {
                "version" => Class::Version,
                "busy" | "stopping" => Class::Busy,
                "denied" => Class::Denied,
                "cluster" => Class::WrongCluster,
                _ => Class::Foreign,
            };
            Err((class, format!("the node refused the connection: {refusal}"), None))
        }
        Err(Malformed::Version(spoken)) => {
            Err(version(None, Malformed::Version(spoken).to_string()))
        }
        Err(error) => Err(invalid_handshake_reply(&error)),
    }
}

fn invalid_handshake_reply(error: &Malformed) -> DialError {
    (Class::Foreign, format!("invalid reply to the handshake: {error}"), None)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::net::{Network as _, TcpNetwork};
    use crate::preamble::Plane;
    use crate::secure::{SecureNetwork, Trust};

    /// The kernel accepts connections even if the listening process hangs.
    #[tokio::test]
    async fn hung_listener_is_classified_as_silent_with_and_without_tls() {
        let hung = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let address = hung.local_addr().unwrap().to_string();
        let id = "me".to_owned();
        let version = "1".to_owned();
        let hello = ClientHello { plane: Plane::Client, id, version, auth: None };
        let plain: Net = Arc::new(TcpNetwork);
        let closed: Net = Arc::new(SecureNetwork::new(Arc::clone(&plain), Trust::default(), None));
        for net in [plain, closed] {
            let report = check(&net, &address, &hello, Duration::from_secs(1)).await;
            assert_eq!(report.class, Class::Silent.as_str(), "{}", report.detail);
            assert!(report.detail.ends_with("or it hangs"), "{}", report.detail);
        }
    }
}
