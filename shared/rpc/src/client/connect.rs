//! Creates a client from a list of endpoints, or from the environment variables that `dsctl` reads.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::access::any_token_hint;
use dsync_core::{Code, Fault};

use super::{Client, ClientConfig, GivesUp};
use crate::net::{Net, TcpNetwork, split_address};
use crate::secure::{Fingerprint, SecureNetwork, Token, Trust};

/// The connect timeout. It is much shorter than a call's timeout, to leave time for other
/// endpoints.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum length of the program's name, which is sent in the size-limited handshake.
const PROGRAM_CHARS_MAX: usize = 32;

impl Client {
    /// Creates a client for a cluster without a secret. `endpoints` is `host:port` of one or more
    /// nodes of any role, separated by commas. The first call opens the connection. A call fails
    /// immediately if every endpoint refuses the connection.
    ///
    /// ```
    /// let client = dsync::Client::connect("10.0.0.1:8001,10.0.0.2:8001")?;
    /// # Ok::<(), dsync::Fault>(())
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument`: the list is empty, or a part of it is not `host:port`.
    pub fn connect(endpoints: &str) -> Result<Self, Fault> {
        Ok(Self::for_application(
            config(endpoints).map_err(invalid_argument)?,
            Arc::new(TcpNetwork),
        ))
    }

    /// Creates a client from the environment variables that `dsctl` reads. An empty variable counts
    /// as unset. The first call opens the connection.
    ///
    /// | variable | value |
    /// |---|---|
    /// | `DSCTL_ENDPOINTS` | as for [`Self::connect`]; required |
    /// | `DSCTL_TOKEN` | the access token, for a cluster with a secret |
    /// | `DSCTL_AUTHORITY` | with the token: the fingerprints of the cluster's CAs, separated by commas |
    /// | `DSCTL_CLUSTER` | with a CA of your own: the name of the cluster in the nodes' certificates |
    ///
    /// `dsctl token create` prints the last three variables. Unlike `dsctl`, the client does not
    /// read contexts or fall back to localhost, because a program must not take its locks from a
    /// cluster that happens to run there.
    ///
    /// # Errors
    /// `InvalidArgument`, with the name of the variable that is missing or invalid.
    pub fn from_env() -> Result<Self, Fault> {
        // Text that is not UTF-8 must fail below, and not count as unset.
        Self::from_vars(&|name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
    }

    /// Like [`Self::from_env`], but reads the variables through `vars`.
    ///
    /// # Errors
    /// Same as [`Self::from_env`].
    #[doc(hidden)]
    pub fn from_vars(vars: &dyn Fn(&str) -> Option<String>) -> Result<Self, Fault> {
        let vars = |name: &str| vars(name).filter(|value| !value.trim().is_empty());
        let endpoints = vars("DSCTL_ENDPOINTS").ok_or_else(|| {
            invalid_argument("DSCTL_ENDPOINTS is not set")
                .hint("set it to HOST:PORT of some nodes, such as 127.0.0.1:8001,127.0.0.1:8002")
        })?;
        let config = config(&endpoints).map_err(invalid_variable_mapper("DSCTL_ENDPOINTS"))?;
        Ok(Self::for_application(config, network_from_vars(&vars)?))
    }

    fn for_application(config: ClientConfig, net: Net) -> Self {
        Self { gives_up: GivesUp::IfAllRefuse, ..Self::new(config, net) }
    }
}

fn config(text: &str) -> Result<ClientConfig, String> {
    let endpoints = endpoints(text)?;
    if endpoints.is_empty() {
        return Err("no endpoint is given; write HOST:PORT, such as 127.0.0.1:8001".to_owned());
    }
    Ok(ClientConfig { endpoints, connect_timeout: CONNECT_TIMEOUT, name: default_client_name() })
}

/// Returns the client's name, `PROGRAM[PID]`. The name selects the first endpoint to try, so the
/// process id spreads the instances of one program over the nodes.
fn default_client_name() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    let program = Path::new(&path).file_name().unwrap_or_default().to_string_lossy();
    let program: String = program.chars().take(PROGRAM_CHARS_MAX).collect();
    format!("{program}[{}]", std::process::id())
}

fn network_from_vars(vars: &dyn Fn(&str) -> Option<String>) -> Result<Net, Fault> {
    let plain: Net = Arc::new(TcpNetwork);
    let (authorities, token) = match (vars("DSCTL_AUTHORITY"), vars("DSCTL_TOKEN")) {
        (None, None) => return Ok(plain),
        (Some(authorities), Some(token)) => (authorities, token),
        _ => {
            return Err(invalid_argument("DSCTL_AUTHORITY and DSCTL_TOKEN must be set together")
                .hint(any_token_hint()));
        }
    };
    let keys = authorities.split(',').map(|one| Fingerprint::parse(one.trim()));
    let keys =
        keys.collect::<Result<_, _>>().map_err(invalid_variable_mapper("DSCTL_AUTHORITY"))?;
    let token = Token::parse(&token).map_err(invalid_variable_mapper("DSCTL_TOKEN"))?;
    let trust = Trust { keys, cluster: vars("DSCTL_CLUSTER"), ..Trust::default() };
    Ok(Arc::new(SecureNetwork::for_client(plain, trust, token)))
}

fn invalid_argument(why: impl Into<String>) -> Fault {
    Fault::new(Code::InvalidArgument, why)
}

fn invalid_variable_mapper(variable: &str) -> impl Fn(String) -> Fault {
    move |why| invalid_argument(format!("{variable}: {why}"))
}

/// Parses `host:port` addresses that are separated by commas, semicolons or spaces. A leading
/// `http://` and a trailing slash are ignored.
///
/// # Errors
/// Returns a message about the first part that is not a valid endpoint.
pub fn endpoints(text: &str) -> Result<Vec<String>, String> {
    text.split(|c: char| matches!(c, ',' | ';') || c.is_whitespace())
        .filter(|part| !part.is_empty())
        .map(endpoint)
        .collect()
}

/// Parses one `host:port` address.
///
/// # Errors
/// Returns a message that shows the expected form.
pub fn endpoint(text: &str) -> Result<String, String> {
    let bare = text.trim();
    let bare = bare.strip_prefix("http://").or_else(|| bare.strip_prefix("tcp://")).unwrap_or(bare);
    let bare = bare.strip_suffix('/').unwrap_or(bare);
    let is_stray = |c: char| c == '/' || c.is_control() || c.is_whitespace();
    match split_address(bare) {
        // Rust's parser of numbers accepts a plus sign.
        Ok((host, 1..)) if !host.contains(is_stray) && !bare.contains(":+") => Ok(bare.to_owned()),
        _ => Err(format!("{text:?} is not an endpoint; write HOST:PORT, such as 127.0.0.1:8001")),
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::access::Right;

    use super::*;
    use crate::secure::ClusterSecret;

    #[test]
    fn endpoint_parser_accepts_urls_and_rejects_malformed_addresses() {
        assert_eq!(
            endpoints("a:1, http://b:2/ ,c:3 [::1]:4,"),
            Ok(vec!["a:1".into(), "b:2".into(), "c:3".into(), "[::1]:4".into()])
        );
        for bad in
            ["a", "a:", ":1", "a:0", "a:65536", "::1:8001", "https://a:1", "a:b:1", "a:+1", "a/b:1"]
        {
            assert!(endpoint(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn connect_accepts_a_list_and_reports_the_invalid_endpoint() {
        let client = Client::connect("a:1, b:2").unwrap();
        assert_eq!(client.config().endpoints, ["a:1", "b:2"]);
        for (text, says) in [("", "no endpoint"), (" , ", "no endpoint"), ("a:1,b", "\"b\" is not")]
        {
            let fault = Client::connect(text).unwrap_err();
            assert_eq!(fault.code, Code::InvalidArgument);
            assert!(fault.message.contains(says), "{text:?}: {fault}");
        }
    }

    #[test]
    fn env_errors_name_the_variable_without_revealing_the_token() {
        let secret = ClusterSecret::new([1; 32]);
        let authority = secret.authority().to_string();
        let token = secret.token(Right::Writer);
        let authority = authority.as_str();
        let token = token.expose();
        let from = |values: [&str; 3]| {
            let names = ["DSCTL_ENDPOINTS", "DSCTL_AUTHORITY", "DSCTL_TOKEN"];
            let at = |name: &str| names.iter().position(|known| *known == name);
            Client::from_vars(&|name| Some(values[at(name)?].to_owned()))
        };
        from(["a:1", "", ""]).unwrap();
        from(["a:1", &format!("{authority}, {authority}"), token]).unwrap();
        for (values, says) in [
            (["", "", ""], "DSCTL_ENDPOINTS is not set"),
            (["a", "", ""], "DSCTL_ENDPOINTS: \"a\" is not an endpoint"),
            (["a:1", authority, ""], "must be set together"),
            (["a:1", "", token], "must be set together"),
            (["a:1", token, token], "DSCTL_AUTHORITY: a fingerprint must be"),
            (["a:1", authority, &format!("x{token}")], "DSCTL_TOKEN: a token must begin"),
        ] {
            let fault = from(values).unwrap_err();
            assert!(fault.message.contains(says), "{fault}");
            assert!(!format!("{fault:?}").contains(token), "{fault}");
        }
    }
}
