//! Security of a node: its certificate, authentication of callers, and their rights.
//!
//! - One secret replaces certificate files: the CA of the cluster is derived from it
//!   ([`dsync::secure`]), and each node creates its own certificate at every start. Operators with
//!   their own CA can use that instead.
//! - A certificate contains the name of a node, `dsync://CLUSTER/ROLE/NODE_ID`. Host names would
//!   have to match DNS, published ports and containers, and would prove less.
//! - A node can only act in its own name, and uses Raft only with nodes of its type. As a client,
//!   it has read access only.
//! - Anyone who has the secret has full access. There is no revocation list for nodes: if one is
//!   compromised, change the secret, in two rounds of restarts during which all nodes accept both
//!   secrets.

mod admission;
mod cluster_tokens;
mod https_cert;
mod node_cert;
mod reload;
mod tokens;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::Setting;
use dsync::net::Net;
use dsync::preamble::{ClientHello, Refusal};
use dsync::secure::{Acceptor, ClusterSecret, Credentials, SecureNetwork, Trust};
use dsync_core::access::{Member, TOKENS_FAILURE, TOKENS_LISTED, TOKENS_NAMED};
use dsync_core::config::{NodeConfig, Secret, TlsFiles};
use dsync_core::node::Role;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

pub use admission::Admission;

use self::admission::PresentedToken;
use self::reload::Reloaded;
use self::tokens::Tokens;
use crate::task::disk_probe::DiskProbe;

/// Interval at which the clock is checked for the renewal of certificates.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The security state of a node with a secret.
#[derive(Debug)]
pub struct Security {
    secret: ClusterSecret,
    /// A second secret that is accepted during a rotation, because other nodes may be using it.
    previous: Option<ClusterSecret>,
    trust: Trust,
    me: Arc<Credentials>,
    /// The certificate presented to HTTP clients.
    web: Arc<Credentials>,
    /// The host names and addresses in the certificate for HTTP clients.
    names: Vec<String>,
    member: Member,
    /// The roles for which the node's certificate is valid.
    roles: Vec<Role>,
    /// When the node's certificate was generated, or `None` if it was loaded from the operator's
    /// files.
    made: Option<OffsetDateTime>,
    /// The operator's own files, if there are any.
    files: Option<Reloaded>,
    tokens: Tokens,
}

impl Security {
    /// Generates or loads the node's certificates. Returns `None` if no cluster secret is
    /// configured.
    ///
    /// # Errors
    /// Names the invalid setting or file, without revealing any secret.
    pub fn open(config: &NodeConfig) -> Result<Option<Arc<Self>>, String> {
        let given = &config.security;
        let Some(secret) = &given.secret else { return Ok(None) };
        let secret = parse("CLUSTER_SECRET", secret)?;
        let previous = given.previous.as_ref().map(|it| parse("CLUSTER_SECRET_PREVIOUS", it));
        let previous = previous.transpose()?;
        let secrets: Vec<ClusterSecret> =
            [Some(secret.clone()), previous.clone()].into_iter().flatten().collect();
        let tokens = Tokens::open(&secrets, given.tokens_file.as_deref())?;
        let now = OffsetDateTime::now_utc();
        let cluster = secret.authority().short();
        let member = Member { cluster, role: config.role, node: config.node_id.clone() };
        let roles: Vec<Role> = config.roles().iter().map(|one| one.role).collect();
        // Hash the files before loading them, so that a change in between is not missed.
        let files = given.tls.clone().map(Reloaded::new);
        let (trust, me, member) = match &given.tls {
            None => {
                let keys = secrets.iter().map(ClusterSecret::authority).collect();
                let me = node_cert::issue_node_certificate(&secret, &member, &roles, now);
                let me = me.map_err(|error| certificate_creation_error(&error))?;
                (Trust { keys, ..Trust::default() }, me, member)
            }
            Some(files) => read_tls_files(files, &member, &roles)?,
        };
        let made = given.tls.is_none().then_some(now);
        let me = Arc::new(me);
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let names = https_cert::certificate_host_names(config, &machine);
        let web = match made {
            Some(now) => Arc::new(
                https_cert::issue_https_certificate(&secret, &names, now)
                    .map_err(|error| certificate_creation_error(&error))?,
            ),
            // An operator-provided certificate is presented to HTTP clients too.
            None => Arc::clone(&me),
        };
        Ok(Some(Arc::new(Self {
            secret,
            previous,
            trust,
            me,
            web,
            names,
            member,
            roles,
            made,
            files,
            tokens,
        })))
    }

    /// Returns, in PEM, the CA certificates with which HTTP clients verify the nodes, for both
    /// secrets during a rotation. Returns `None` if the operator provides the certificates.
    pub fn ca_certificates_pem(&self) -> Option<String> {
        self.made?;
        [Some(&self.secret), self.previous.as_ref()]
            .into_iter()
            .flatten()
            .map(|secret| https_cert::ca_certificates_pem(secret).ok())
            .collect()
    }

    /// Returns the TLS acceptor for incoming connections.
    pub fn acceptor(&self) -> Acceptor {
        Acceptor::new(self.trust.clone(), Arc::clone(&self.me)).with_web(Arc::clone(&self.web))
    }

    /// Returns a TLS acceptor for HTTPS clients.
    pub fn http_acceptor(&self) -> Acceptor {
        Acceptor::for_http(Arc::clone(&self.me))
    }

    /// Wraps `net` in TLS, so that it connects only to nodes of this cluster.
    pub fn wrap_network_in_tls(&self, net: Net) -> Net {
        Arc::new(SecureNetwork::new(net, self.trust.clone(), Some(Arc::clone(&self.me))))
    }

    /// Accepts or rejects a caller.
    ///
    /// # Errors
    /// Returns the refusal to send to the caller.
    pub fn admit(&self, member: Option<Member>, hello: &ClientHello) -> Result<Admission, Refusal> {
        let token = self.look_up_token(hello.auth.as_deref());
        admission::admit(hello.plane, &hello.id, member, token)
    }

    /// Accepts or rejects an HTTP client.
    ///
    /// # Errors
    /// Returns the refusal to send to the client.
    pub fn admit_http_client(&self, token: Option<&str>) -> Result<Admission, Refusal> {
        if token.is_none() {
            return Err(Refusal::new("denied", "a token is required in the header Authorization"));
        }
        admission::admit_client(self.look_up_token(token))
    }

    fn look_up_token(&self, token: Option<&str>) -> PresentedToken {
        let Some(token) = token else { return PresentedToken::Nothing };
        self.tokens.find(token).map_or(PresentedToken::Unknown, PresentedToken::ValidToken)
    }

    /// Waits until the caller's token is revoked or expires, after which the caller must be
    /// disconnected.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_token_invalidation(&self, caller: &Admission) {
        match &caller.token {
            Some(known) => self.tokens.wait_until_invalid(known).await,
            None => std::future::pending().await,
        }
    }

    /// Renews or reloads the certificate, and reloads the list of tokens, until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let renewing = async {
            let Some(mut made) = self.made else { return self.watch_certificate_files().await };
            loop {
                // Poll at short intervals instead of sleeping until the renewal is due, because the
                // clock may be changed or the machine suspended.
                tokio::time::sleep(POLL_INTERVAL).await;
                let now = OffsetDateTime::now_utc();
                if !node_cert::is_renewal_due(made, now) {
                    continue;
                }
                let newer =
                    node_cert::issue_node_certificate(&self.secret, &self.member, &self.roles, now);
                match newer.and_then(|me| {
                    Ok((me, https_cert::issue_https_certificate(&self.secret, &self.names, now)?))
                }) {
                    Ok((me, web)) => {
                        self.me.renew(me);
                        self.web.renew(web);
                        made = now;
                    }
                    Err(error) => tracing::error!(%error, "cannot make a new certificate"),
                }
            }
        };
        tokio::select! {
            () = renewing => {}
            () = self.keep_storing_tokens() => {}
            () = self.keep_reloading_tokens_file() => {}
            () = stop.cancelled() => {}
        }
    }
}

fn certificate_creation_error(error: &node_cert::Failure) -> String {
    format!("cannot make a certificate: {error}")
}

/// Returns the node's settings together with the current state of its token list, because the token
/// file may have changed or become invalid since startup.
pub async fn settings_with_token_status(
    settings: &[Setting],
    security: Option<&Security>,
) -> Vec<Setting> {
    static MODE: DiskProbe<u32> = DiskProbe::new();
    let (marks, failure) = security.and_then(|security| security.tokens.status()).unzip();
    let one = |key: &str, value: String| Setting {
        key: key.to_owned(),
        value,
        source: "file system".to_owned(),
    };
    let told = [
        marks.clone().map(|(marks, _)| one(TOKENS_LISTED, marks)),
        marks.map(|(_, names)| one(TOKENS_NAMED, names)),
        failure.flatten().map(|why| one(TOKENS_FAILURE, why)),
    ];
    // Read file modes again, so that an operator who has just run chmod is not told to repeat it.
    let mut current = Vec::new();
    for old in settings {
        let file =
            old.key.strip_suffix(" mode").and_then(|key| settings.iter().find(|it| it.key == key));
        let mode = match file {
            Some(file) => {
                MODE.fresh_or_last_result(Path::new(&file.value), |path| file_mode(path)).await
            }
            None => None,
        };
        current.push(mode.map_or_else(|| old.clone(), |mode| one(&old.key, format!("{mode:o}"))));
    }
    current.extend(told.into_iter().flatten());
    current
}

/// Returns the Unix permission bits of `file`.
pub(crate) fn file_mode(file: impl AsRef<Path>) -> Option<u32> {
    use std::os::unix::fs::PermissionsExt as _;
    Some(std::fs::metadata(file).ok()?.permissions().mode() & 0o777)
}

/// Returns the name of the outdated secret from which the Redis password was derived, or `None` if
/// it was not derived from one.
pub fn outdated_redis_password_source(config: &NodeConfig) -> Option<&'static str> {
    let redis = config.redis.as_ref()?;
    let password = redis.password.as_ref()?.expose();
    let secret = |given: Option<&Secret>| ClusterSecret::parse(given?.expose()).ok();
    let present = secret(config.security.secret.as_ref())?;
    if password == present.redis_password() {
        return None;
    }
    let previous = secret(config.security.previous.as_ref());
    if previous.is_some_and(|previous| password == previous.redis_password()) {
        return Some("CLUSTER_SECRET_PREVIOUS");
    }
    // A password chosen by the user has another format, or belongs to another user.
    let is_ours = redis.username.as_deref() == Some(ClusterSecret::REDIS_USER);
    let is_made = is_ours && ClusterSecret::is_redis_password(password);
    is_made.then_some("another CLUSTER_SECRET")
}

/// Parses a secret in the configuration.
///
/// # Errors
/// Describes what is wrong, without revealing the secret.
pub fn parse(key: &str, secret: &Secret) -> Result<ClusterSecret, String> {
    ClusterSecret::parse(secret.expose())
        .map_err(|why| format!("{key} is not a cluster secret: {why}"))
}

/// Reads the certificates of the operator's CA; the node's certificate must contain its configured
/// name.
fn read_tls_files(
    files: &TlsFiles,
    member: &Member,
    roles: &[Role],
) -> Result<(Trust, Credentials, Member), String> {
    let roots = read_certificates("TLS_CA", &files.ca)?;
    let chain = read_certificates("TLS_CERT", &files.cert)?;
    let key = read_pem(&files.key)
        .map_err(pem::Error::Io)
        .and_then(|text| PrivateKeyDer::from_pem_slice(&text))
        .map_err(|error| format!("TLS_KEY: {} cannot be read: {error}", files.key))?;
    let all = chain.first().map_or_default(dsync::dial::members_in);
    let is_good = |named: &&Member| {
        let has = |role: &Role| all.contains(&Member { role: *role, ..(*named).clone() });
        named.role == member.role && named.node == member.node && roles.iter().all(has)
    };
    let Some(named) = all.first().filter(is_good).cloned() else {
        let uris = roles.iter().map(|role| format!("dsync://CLUSTER/{role}/{}", member.node));
        return Err(format!(
            "TLS_CERT: {} does not name this node: it needs the URI {} among its alternative names",
            files.cert,
            uris.collect::<Vec<_>>().join(", then ")
        ));
    };
    let trust = Trust { roots, cluster: Some(named.cluster.clone()), ..Trust::default() };
    let chain = trust.complete(chain);
    trust.accepts(&chain).map_err(|why| format!("TLS_CERT: {}: {why}", files.cert))?;
    let me = Credentials::new(chain, key)
        .map_err(|error| format!("TLS_KEY: {} cannot be used: {error}", files.key))?;
    Ok((trust, me, named))
}

/// Reads the PEM certificates in `file`, which is the value of the setting `key`.
///
/// # Errors
/// Fails if the file cannot be read or has no certificate. The message names the setting and the
/// file.
pub fn read_certificates(key: &str, file: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = read_pem(file)
        .map_err(pem::Error::Io)
        .and_then(|text| CertificateDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>());
    match read {
        Ok(all) if !all.is_empty() => Ok(all),
        Ok(_) => Err(format!("{key}: {file} contains no PEM certificate")),
        Err(error) => Err(format!("{key}: {file} cannot be read: {error}")),
    }
}

/// Reads a PEM file.
///
/// # Errors
/// Fails if the file cannot be read, or is not text.
pub fn read_pem(file: &str) -> std::io::Result<Vec<u8>> {
    dsync_core::text::decode_pem(&std::fs::read(file)?).map_err(std::io::Error::other)
}

#[cfg(test)]
mod tests;
