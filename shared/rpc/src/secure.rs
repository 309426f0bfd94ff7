//! Encrypted and authenticated connections, based on one shared secret.
//!
//! - All nodes derive the same CA from the **cluster secret**, 32 random bytes. At each start, a
//!   node creates its own certificate; it is never stored in a file.
//! - The connecting side verifies that the other side is a node of the cluster: its certificate
//!   must be signed by a CA with a known [`Fingerprint`].
//! - A connecting node presents its own certificate; a client sends a [`Token`] after the
//!   handshake.
//!
//! `dsctl token create` prints the values that a program needs: the authorities, the token and, if
//! you use your own CA, the name of the cluster. Pass all authorities, because there are two while
//! the secret is being rotated. [`Client::from_env`](crate::Client::from_env) reads these values
//! from the environment. To supply them yourself:
//!
//! ```no_run
//! # fn example(authorities: &[&str], token: &str, config: dsync::ClientConfig) -> Result<(), String> {
//! use std::sync::Arc;
//!
//! use dsync::Client;
//! use dsync::net::TcpNetwork;
//! use dsync::secure::{Fingerprint, SecureNetwork, Token, Trust};
//!
//! let keys = authorities.iter().map(|one| Fingerprint::parse(one)).collect::<Result<_, _>>()?;
//! let trust = Trust { keys, ..Trust::default() };
//! let net = SecureNetwork::for_client(Arc::new(TcpNetwork), trust, Token::parse(token)?);
//! let client = Client::new(config, Arc::new(net));
//! # Ok(()) }
//! ```
//!
//! This protocol uses only TLS 1.3, without session resumption. Host names are not checked: a
//! certificate identifies the node ([`Member`]).

pub(crate) mod network;
mod prefixed;
mod secret;
pub(crate) mod trust;

pub use dsync_core::public_api::{Member, Right};
pub use network::{Acceptor, Credentials, SecureNetwork, member_of};
pub(crate) use network::{NoHandshake, stream_under_tls};
pub use rustls::pki_types::{CertificateDer, PrivateKeyDer};
pub use secret::{ClusterSecret, Fingerprint, Token};
pub use trust::{TlsError, Trust, authorities_in, cluster_in, member_in};
