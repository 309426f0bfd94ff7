//! Credentials for a cluster that has a secret: the client's token, and how to verify the nodes.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use dsync::net::{Net, TcpNetwork};
use dsync::secure::{
    ClusterSecret, Fingerprint, SecureNetwork, Token, Trust, authorities_in, cluster_in,
};
use dsync_core::Code;
use dsync_core::access::Right;
use dsync_core::access::any_token_hint;
use dsync_core::text;
use serde::{Deserialize, Serialize};

use crate::error::{Failure, Result};
use crate::exit::Exit;

use super::Vars;

/// The credentials for a cluster that has a secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Text", into = "Text")]
pub(crate) struct Access {
    /// Fingerprints of the certificate authorities of the nodes.
    pub(crate) authorities: Vec<Fingerprint>,
    /// The name of the cluster in the nodes' certificates; `None` if the authorities sign for this
    /// cluster only, as those derived from a secret do.
    pub(crate) cluster: Option<String>,
    /// The client's token.
    pub(crate) token: Token,
}

/// The serialized form of `Access`.
#[derive(Serialize, Deserialize)]
struct Text {
    authorities: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    token: String,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("authorities", &self.authorities).finish_non_exhaustive()
    }
}

impl From<Access> for Text {
    fn from(access: Access) -> Self {
        let authorities = access.authorities.iter().map(ToString::to_string).collect();
        Self { authorities, cluster: access.cluster, token: access.token.expose().to_owned() }
    }
}

impl TryFrom<Text> for Access {
    type Error = String;

    fn try_from(text: Text) -> std::result::Result<Self, String> {
        let authorities = text.authorities.iter().map(|one| Fingerprint::parse(one));
        let authorities = authorities.collect::<std::result::Result<Vec<_>, _>>()?;
        if authorities.is_empty() {
            return Err("no certificate authority is listed".to_owned());
        }
        Ok(Self { authorities, cluster: text.cluster, token: Token::parse(&text.token)? })
    }
}

impl Access {
    /// Derives admin credentials from the cluster secrets. Returns `None` if there are no secrets.
    pub(crate) fn from_secrets(secrets: &[ClusterSecret]) -> Option<Self> {
        let token = secrets.first()?.token(Right::Admin);
        let authorities = secrets.iter().map(ClusterSecret::authority).collect();
        Some(Self { authorities, cluster: None, token })
    }

    /// Reads credentials from `DSCTL_AUTHORITY` and `DSCTL_TOKEN`, and from `DSCTL_CLUSTER` if the
    /// authority also signs for other clusters.
    pub(super) fn from_client_variables(vars: Vars<'_>) -> Result<Option<Self>> {
        let authorities = |text: String| text.split(',').map(|one| one.trim().to_owned()).collect();
        match (vars("DSCTL_AUTHORITY").map(authorities), vars("DSCTL_TOKEN")) {
            (None, None) => Ok(None),
            (Some(authorities), Some(token)) => {
                Self::try_from(Text { authorities, cluster: vars("DSCTL_CLUSTER"), token })
                    .map(Some)
                    .map_err(|why| Failure::usage(format!("DSCTL_AUTHORITY, DSCTL_TOKEN: {why}")))
            }
            _ => Err(Failure::usage("DSCTL_AUTHORITY and DSCTL_TOKEN must be set together")
                .hint("set both to the values that `dsctl token create` printed")),
        }
    }

    /// Derives credentials from a node's variables: `CLUSTER_SECRET` or `CLUSTER_SECRET_FILE`,
    /// `TLS_CA` and `TLS_CERT`.
    pub(crate) fn from_node_variables(vars: Vars<'_>) -> Result<Option<Self>> {
        let Some(access) = Self::from_secrets(&read_node_secrets(vars)?) else { return Ok(None) };
        let Some(file) = vars("TLS_CA") else { return Ok(Some(access)) };
        let own = vars("TLS_CERT").ok_or_else(|| {
            Failure::usage("TLS_CA is set without TLS_CERT, which contains the name of the cluster")
                .hint(
                    "copy both files from a node, or run \
                       `dsctl init --authority FILE --cluster NAME`",
                )
                .with_exit_code(Exit::Config)
        })?;
        let cluster = read_pem(Path::new(&own), "no cluster", cluster_in)?;
        access.with_trusted_authorities(Path::new(&file), cluster).map(Some)
    }

    /// Trusts only nodes whose certificates are signed by the authorities in `file` and name
    /// `cluster`. The authorities may sign for other clusters too, which must not see the token.
    pub(crate) fn with_trusted_authorities(self, file: &Path, cluster: String) -> Result<Self> {
        let authorities = read_pem(file, "no authority", authorities_in)?;
        Ok(Self { authorities, cluster: Some(cluster), ..self })
    }

    /// Returns a network that uses TLS with these credentials, or plain TCP if there are none.
    pub(crate) fn network(access: Option<&Self>) -> Net {
        let plain: Net = Arc::new(TcpNetwork);
        let Some(access) = access else { return plain };
        let keys = access.authorities.clone();
        let cluster = access.cluster.clone();
        let trust = Trust { keys, cluster, ..Trust::default() };
        Arc::new(SecureNetwork::for_client(plain, trust, access.token.clone()))
    }
}

/// Reads a PEM file.
fn read_pem<T>(
    file: &Path,
    lacks: &str,
    parse: impl FnOnce(&[u8]) -> std::result::Result<T, String>,
) -> Result<T> {
    let read = std::fs::read(file).map_err(|error| format!("the file cannot be read: {error}"));
    read.and_then(|bytes| parse(&text::decode_pem(&bytes)?)).map_err(|why| {
        let text = format!("{} contains {lacks}: {why}", file.display());
        Failure::usage(text)
            .hint("use the nodes' TLS_CA and TLS_CERT files, in PEM format")
            .with_exit_code(Exit::Config)
    })
}

/// Returns the secrets in a node's environment, the current one first.
pub(crate) fn read_node_secrets(vars: Vars<'_>) -> Result<Vec<ClusterSecret>> {
    let mut found = Vec::new();
    for key in ["CLUSTER_SECRET", "CLUSTER_SECRET_PREVIOUS"] {
        let text = match (vars(key), vars(&format!("{key}_FILE"))) {
            (Some(text), _) => text,
            (None, Some(file)) => read_secret(Path::new(&file))?,
            (None, None) => continue,
        };
        // The file of the previous secret is empty unless a rotation is in progress.
        if key == "CLUSTER_SECRET_PREVIOUS" && text.trim().is_empty() {
            continue;
        }
        let secret = ClusterSecret::parse(&text);
        found.push(
            secret.map_err(|why| {
                Failure::usage(format!("{key}: {why}")).with_exit_code(Exit::Config)
            })?,
        );
    }
    Ok(found)
}

fn read_secret(file: &Path) -> Result<String> {
    let unreadable = |why: String| {
        let text = format!("the cluster's secret {} cannot be read: {why}", file.display());
        Failure::new(Code::Denied, text).with_exit_code(Exit::Config)
    };
    let bytes = std::fs::read(file).map_err(|error| {
        unreadable(error.to_string())
            .hint(format!("run dsctl as a user that can read it; or, {}", any_token_hint()))
    })?;
    text::decode(&bytes).map_err(|why| unreadable(why.to_string()))
}
