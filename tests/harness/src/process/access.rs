//! The credentials that the test harness presents to secured clusters.

use std::sync::Arc;

use dsync::net::{Net, TcpNetwork};
use dsync::secure::{ClusterSecret, Fingerprint, SecureNetwork, Token, Trust};
use dsync_core::access::Right;
use parking_lot::Mutex;
use serde_json::Value;

/// Credentials for a secured cluster.
#[derive(Debug, Clone)]
pub struct Access {
    /// Fingerprints of the authorities that sign the nodes' certificates.
    pub authorities: Vec<Fingerprint>,
    /// The token that grants the caller's rights.
    pub token: Token,
}

static USED: Mutex<Option<Access>> = Mutex::new(None);

impl Access {
    /// Derives credentials that trust all of `secrets`, with a token from the first.
    ///
    /// # Panics
    /// If `secrets` is empty.
    pub fn of(secrets: &[ClusterSecret], right: Right) -> Self {
        let token = secrets.first().expect("a secret").token(right);
        Self { authorities: secrets.iter().map(ClusterSecret::authority).collect(), token }
    }

    /// Parses the `access` object of an exported context. Returns `None` if it is malformed.
    pub fn read(access: &Value) -> Option<Self> {
        let authorities = access.get("authorities")?.as_array()?.iter();
        let authorities =
            authorities.map(|one| Fingerprint::parse(one.as_str()?).ok()).collect::<Option<_>>()?;
        Some(Self { authorities, token: Token::parse(access.get("token")?.as_str()?).ok()? })
    }

    /// Makes every client and `dsctl` that this process starts from now on use these credentials.
    /// Other tests are unaffected, because each runs in its own process.
    pub fn enter(&self) {
        *USED.lock() = Some(self.clone());
    }

    /// Returns the environment variables that pass these credentials to `dsctl`.
    pub fn variables(&self) -> [(&'static str, String); 2] {
        let all: Vec<String> = self.authorities.iter().map(ToString::to_string).collect();
        [("DSCTL_AUTHORITY", all.join(",")), ("DSCTL_TOKEN", self.token.expose().to_owned())]
    }

    /// Returns a TLS network that uses these credentials.
    pub fn net(&self) -> Net {
        let trust = Trust { keys: self.authorities.clone(), ..Trust::default() };
        Arc::new(SecureNetwork::for_client(Arc::new(TcpNetwork), trust, self.token.clone()))
    }
}

/// Returns the credentials that this process currently uses.
pub fn current_access() -> Option<Access> {
    USED.lock().clone()
}
