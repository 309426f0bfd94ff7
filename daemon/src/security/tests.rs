//! Tests of authentication on nodes that have a cluster secret.

use dsync::net::{Network as _, TcpNetwork};
use dsync::preamble::Plane;
use dsync_core::access::Right;
use dsync_core::config::{Redis, Security as Given};
use dsync_core::node::Role;

use super::*;

const WITHIN: Duration = Duration::from_secs(5);

#[test]
fn certificate_is_renewed_at_half_its_validity_or_if_the_clock_goes_back() {
    let made = OffsetDateTime::UNIX_EPOCH + time::Duration::days(20_000);
    for (days, due) in [(0, false), (3, false), (4, true), (400, true), (-1, true)] {
        assert_eq!(
            node_cert::is_renewal_due(made, made + time::Duration::days(days)),
            due,
            "{days}"
        );
    }
}

fn secret(byte: u8) -> ClusterSecret {
    ClusterSecret::new([byte; 32])
}

fn security(node: &str, now: u8, before: Option<u8>) -> Arc<Security> {
    let text = |byte| Secret::new(secret(byte).print());
    let mut config = crate::app::dev::lock_node_config(0, &[1], Path::new("unused"));
    node.clone_into(&mut config.node_id);
    config.security =
        Given { secret: Some(text(now)), previous: before.map(text), ..Given::default() };
    Security::open(&config).unwrap().unwrap()
}

/// Runs a TLS handshake. Returns the member that the server sees, and the member or error that the
/// client sees.
async fn handshake(
    server: &Security,
    client: Net,
) -> (Option<Member>, Result<Option<Member>, String>) {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let acceptor = server.acceptor();
    let serving = async {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = acceptor.accept(bytes::BytesMut::new(), stream).await.ok()?;
        stream.write_all(b"!").await.ok()?;
        stream.flush().await.ok()?;
        let seen = dsync::secure::member_of(&stream);
        stream.shutdown().await.ok()?;
        seen
    };
    let dialing = async {
        let words = |error: std::io::Error| dsync::secure::TlsError::explain(&error);
        let mut stream = client.connect(&address, WITHIN).await.map_err(words)?;
        // A server that refuses a certificate says so only after the handshake.
        stream.read_u8().await.map_err(words)?;
        Ok(dsync::secure::member_of(&stream))
    };
    tokio::join!(serving, dialing)
}

fn plaintext_network() -> Net {
    Arc::new(TcpNetwork)
}

#[tokio::test]
async fn nodes_with_the_same_secret_authenticate_each_other_by_name() {
    let a = security("a", 1, None);
    let b = security("b", 1, None);
    let (seen, met) = handshake(&a, b.wrap_network_in_tls(plaintext_network())).await;
    assert_eq!(seen.map(|m| (m.role, m.node)), Some((Role::Lock, "b".to_owned())));
    assert_eq!(met.unwrap().map(|m| m.node), Some("a".to_owned()));
}

#[tokio::test]
async fn nodes_with_another_secret_are_refused_with_a_reason() {
    let a = security("a", 1, None);
    let stranger = security("b", 2, None);
    let (seen, met) = handshake(&a, stranger.wrap_network_in_tls(plaintext_network())).await;
    assert_eq!(seen, None);
    assert!(met.unwrap_err().contains("a different CLUSTER_SECRET"));
    // This node trusts the server's CA, but presents a certificate from a different CA.
    let trust = Trust { keys: vec![secret(1).authority()], ..Trust::default() };
    let forged =
        SecureNetwork::new(plaintext_network(), trust.clone(), Some(Arc::clone(&stranger.me)));
    let (seen, met) = handshake(&a, Arc::new(forged)).await;
    assert_eq!(seen, None);
    assert!(met.unwrap_err().contains("it rejected our certificate"));
    // A client has no certificate, and stays anonymous until it presents a token.
    let client = SecureNetwork::new(plaintext_network(), trust, None);
    let (seen, met) = handshake(&a, Arc::new(client)).await;
    assert_eq!(seen, None);
    assert!(met.is_ok());
}

#[tokio::test]
async fn nodes_can_connect_throughout_a_two_round_secret_rotation() {
    // Nodes first trust the new secret, and then switch to it. Nodes in adjacent stages must be
    // able to connect.
    let old = security("a", 1, None);
    let first = security("b", 1, Some(2));
    let second = security("c", 2, Some(1));
    let new = security("d", 2, None);
    for (one, other) in [(&old, &first), (&first, &second), (&second, &new)] {
        for (server, client) in [(one, other), (other, one)] {
            let (seen, met) =
                handshake(server, client.wrap_network_in_tls(plaintext_network())).await;
            assert!(seen.is_some() && met.is_ok(), "{seen:?} {met:?}");
        }
    }
    let (seen, met) = handshake(&old, new.wrap_network_in_tls(plaintext_network())).await;
    assert!(seen.is_none() && met.is_err());
}

#[tokio::test]
async fn expired_or_future_certificate_error_mentions_the_clock() {
    let a = security("a", 1, None);
    for (days, said) in [(-30, "by the clock here, it expired"), (30, "clock")] {
        let then = OffsetDateTime::now_utc() + time::Duration::days(days);
        let b = security("b", 1, None);
        b.me.renew(
            node_cert::issue_node_certificate(&secret(1), &b.member, &b.roles, then).unwrap(),
        );
        let (_, met) = handshake(&b, a.wrap_network_in_tls(plaintext_network())).await;
        assert!(met.unwrap_err().contains(said));
    }
}

#[test]
fn tokens_grant_their_own_right_and_only_on_the_client_plane() {
    let a = security("a", 1, Some(2));
    let hail = |plane, auth: Option<String>| ClientHello {
        plane,
        id: "someone".to_owned(),
        version: "1".to_owned(),
        auth,
    };
    let show = |byte, right| Some(secret(byte).token(right).expose().to_owned());
    for right in Right::ALL {
        for byte in [1, 2] {
            let admission = a.admit(None, &hail(Plane::Client, show(byte, right))).unwrap();
            assert_eq!(admission.right, right);
        }
        assert!(a.admit(None, &hail(Plane::Client, show(3, right))).is_err());
        for plane in [Plane::Peer, Plane::Bulk, Plane::Forward] {
            let refusal = a.admit(None, &hail(plane, show(1, right))).unwrap_err();
            assert!(refusal.text.contains("is only for nodes"), "{refusal}");
        }
    }
    assert!(a.admit(None, &hail(Plane::Client, None)).is_err());
    let member = Member { node: "b".to_owned(), ..a.member.clone() };
    // A node that connects as a client gets read access, whatever id it claims.
    let looks = a.admit(Some(member.clone()), &hail(Plane::Client, None)).unwrap();
    assert_eq!((looks.right, looks.who.as_ref()), (Right::Reader, &*member.to_string()));
    let refusal = a.admit(Some(member), &hail(Plane::Peer, None)).unwrap_err();
    assert!(refusal.text.contains("belongs to b, not to someone"), "{refusal}");
}

#[test]
fn redis_password_derived_from_an_old_secret_is_detected() {
    let whose = |username: Option<&str>, password: String| {
        let mut config = crate::app::dev::lock_node_config(0, &[1], Path::new("unused"));
        let text = |byte| Some(Secret::new(secret(byte).print()));
        config.security = Given { secret: text(1), previous: text(2), ..Given::default() };
        config.redis = Some(Redis {
            host: "redis".to_owned(),
            port: 6379,
            username: username.map(str::to_owned),
            password: Some(Secret::new(password)),
            db: 0,
            tls: false,
            tls_ca: None,
            sentinels: Vec::new(),
            sentinel_master: String::new(),
            cluster: Vec::new(),
            allow_unsafe: false,
            absolute_names: Vec::new(),
        });
        outdated_redis_password_source(&config)
    };
    let of = |byte| secret(byte).redis_password();
    assert_eq!(whose(Some(ClusterSecret::REDIS_USER), of(1)), None);
    assert_eq!(whose(Some(ClusterSecret::REDIS_USER), of(2)), Some("CLUSTER_SECRET_PREVIOUS"));
    assert_eq!(whose(Some(ClusterSecret::REDIS_USER), of(3)), Some("another CLUSTER_SECRET"));
    // These passwords were chosen by the operator.
    assert_eq!(whose(Some(ClusterSecret::REDIS_USER), "hunter2".to_owned()), None);
    assert_eq!(whose(None, of(3)), None);
}
