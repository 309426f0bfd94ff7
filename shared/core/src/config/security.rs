//! Settings of access control.

use super::address::is_loopback;
use super::problem::quote_value;
use super::tuning::parse_bool;
use super::values::{Setting, Values};
use super::{Key, Secret};

/// The name of a setting that a node reports if its Redis password is not derived from the current
/// secret. Its value says which secret the password is derived from.
pub const OLD_REDIS_PASSWORD: &str = "REDIS_PASSWORD of";

/// Access control of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Security {
    /// `CLUSTER_SECRET`, or the content of `CLUSTER_SECRET_FILE`.
    pub secret: Option<Secret>,
    /// `CLUSTER_SECRET_PREVIOUS`, or the content of its file: nodes and clients with this secret
    /// are accepted too.
    pub previous: Option<Secret>,
    /// Certificates of your own CA, instead of those derived from the secret.
    pub tls: Option<TlsFiles>,
    /// `TLS_NAMES`: further host names and addresses by which HTTP clients know the node.
    pub names: Vec<String>,
    /// `TOKENS_FILE`: the file with individually created access tokens.
    pub tokens_file: Option<String>,
}

/// Paths of the PEM files for a node that uses certificates from the operator's own CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// `TLS_CA`: the CA certificates.
    pub ca: String,
    /// `TLS_CERT`: the certificate of this node, with intermediate certificates.
    pub cert: String,
    /// `TLS_KEY`: the private key.
    pub key: String,
}

impl Security {
    /// True if connections are encrypted and callers must authenticate.
    pub const fn requires_authentication(&self) -> bool {
        self.secret.is_some()
    }
}

/// Returns the paths of the files that contain secrets, each with its configuration key.
pub fn secret_files(settings: &[Setting]) -> Vec<(&'static str, &str)> {
    settings.iter().filter_map(secret_file).filter(|(_, file)| !file.is_empty()).collect()
}

fn secret_file(setting: &Setting) -> Option<(&'static str, &str)> {
    let key = Key::find(setting.key)?;
    if key.is_secret() {
        // The source has the form `file:line`, unless it is a flag or the environment.
        return Some((setting.key, setting.source.rsplit_once(':')?.0));
    }
    key.names_secret().then_some((setting.key, &*setting.value))
}

/// True for a file mode that lets other users read or change the file.
pub const fn is_accessible_to_others(mode: u32) -> bool {
    mode & 0o007 != 0
}

/// True for a file mode that lets other users change the file.
pub const fn is_writable_by_others(mode: u32) -> bool {
    mode & 0o022 != 0
}

pub(super) fn read_security_config(values: &mut Values, host: &str) -> Security {
    let secret = values.read_secret(Key::ClusterSecret, Key::ClusterSecretFile);
    let previous = values.read_secret(Key::ClusterSecretPrevious, Key::ClusterSecretPreviousFile);
    if let (None, Some(_)) = (&secret, &previous) {
        let place = values.location_of(Key::ClusterSecretPrevious);
        let message = "CLUSTER_SECRET_PREVIOUS is set, CLUSTER_SECRET is not";
        values.problem(&place, message, "set both, or neither");
    }
    if secret.is_some() && secret == previous {
        let given = [Key::ClusterSecretPrevious, Key::ClusterSecretPreviousFile];
        let key = given.into_iter().find(|key| values.get(*key).is_some());
        let place = values.location_of(key.unwrap_or(Key::ClusterSecretPrevious));
        let message =
            "CLUSTER_SECRET_PREVIOUS and CLUSTER_SECRET are the same: no second secret is accepted";
        values.warn(&place, message);
    }
    let tls = read_tls_files(values, secret.is_some());
    let names = read_tls_names(values);
    let tokens_file = values.get(Key::TokensFile).map(|given| given.value);
    values.record_effective(Key::TokensFile, tokens_file.clone().unwrap_or_default());
    if let (Some(_), None) = (&tokens_file, &secret) {
        let place = values.location_of(Key::TokensFile);
        let message = "TOKENS_FILE is set, but without CLUSTER_SECRET no token is required";
        values.problem(
            &place,
            message,
            "set CLUSTER_SECRET_FILE too; `dsctl init` creates the file",
        );
    }
    let fix = "DSYNC_INSECURE=true or DSYNC_INSECURE=false";
    let insecure = values.read(Key::DsyncInsecure, false, fix, parse_bool);
    values.record_effective(Key::DsyncInsecure, insecure.to_string());
    check_insecure_listener(values, Key::NodeHost, host, secret.is_some());
    Security { secret, previous, tls, names, tokens_file }
}

/// Reads `TLS_NAMES`: host names and addresses, separated by commas, semicolons or spaces.
fn read_tls_names(values: &mut Values) -> Vec<String> {
    let text = values.get(Key::TlsNames).map_or_default(|given| given.value);
    let separates = |c: char| matches!(c, ',' | ';') || c.is_whitespace();
    let names: Vec<String> =
        text.split(separates).filter(|name| !name.is_empty()).map(str::to_lowercase).collect();
    let is_host = |name: &&String| {
        let letter = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_' | b':');
        !name.bytes().all(letter) || name.len() > 253
    };
    if let Some(bad) = names.iter().find(is_host) {
        let place = values.location_of(Key::TlsNames);
        let shown = quote_value(bad);
        let message = format!("TLS_NAMES: {shown} is neither a host name nor an address");
        values.problem(&place, message, "TLS_NAMES=dsync.example.org,10.0.0.7");
    }
    values.record_effective(Key::TlsNames, names.join(","));
    names
}

fn read_tls_files(values: &mut Values, closed: bool) -> Option<TlsFiles> {
    let keys = [Key::TlsCa, Key::TlsCert, Key::TlsKey];
    let given = keys.map(|key| {
        let value = values.get(key).map(|given| given.value);
        values.record_effective(key, value.clone().unwrap_or_default());
        value
    });
    let set = given.iter().flatten().count();
    let missing = keys.into_iter().zip(&given).find(|(_, value)| value.is_none());
    if let (1.., Some((key, _))) = (set, missing) {
        let message = "TLS_CA, TLS_CERT and TLS_KEY must be set together";
        values.problem("not set", message, format!("set {} too", key.name()));
    }
    if set > 0 && !closed {
        let place = values.location_of(Key::TlsCa);
        let message = "TLS_CA is set, but CLUSTER_SECRET is still required for client tokens";
        values.problem(
            &place,
            message,
            "set CLUSTER_SECRET_FILE too; `dsctl init` creates the file",
        );
    }
    let [Some(ca), Some(cert), Some(key)] = given else { return None };
    Some(TlsFiles { ca, cert, key })
}

/// Rejects a non-loopback listen address on a node without a secret, because anyone who can reach
/// it would be served. With `DSYNC_INSECURE`, this is only a warning.
pub(super) fn check_insecure_listener(values: &mut Values, key: Key, host: &str, closed: bool) {
    if closed || is_loopback(host) {
        return;
    }
    let insecure =
        values.get(Key::DsyncInsecure).is_some_and(|it| parse_bool(&it.value) == Ok(true));
    let place = values.location_of(key);
    let name = key.name();
    if insecure {
        let may = if key == Key::MetricsAddr { "read its metrics" } else { "do everything" };
        let message = format!(
            "{name}={host} without CLUSTER_SECRET: anyone who can reach this port can {may}"
        );
        values.warn(&place, message);
        return;
    }
    let message = format!(
        "{name}={host} without CLUSTER_SECRET would give access to anyone who can reach this \
         machine"
    );
    let fix = "CLUSTER_SECRET_FILE=…, with the same secret on every node (`dsctl init` creates \
         it); or DSYNC_INSECURE=1 to allow it";
    values.problem(&place, message, fix);
}
