//! Protection against cross-site requests and DNS rebinding.
//!
//! A browser sends requests to any address on behalf of the page that it shows. So `Origin` must be this node.
//! And `Host` must be a name that an outsider cannot register: otherwise a site could point its own name at the
//! node's address, and pass as the same origin.

use std::net::IpAddr;

/// Endings of names that only exist inside a network.
const PRIVATE: [&str; 12] = [
    ".localhost",
    ".local",
    ".internal",
    ".home.arpa",
    ".lan",
    ".test",
    ".corp",
    ".home",
    ".svc",
    ".consul",
    ".default",
    ".dsync",
];

/// Why a request is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum OriginError {
    /// It comes from a page of another site.
    Page(String),
    /// It is for a name that is not known to be this node's.
    Name(String),
}

/// Checks the headers of a request to a node without authentication. `own` has its host names.
///
/// # Errors
/// The header that is not right.
pub(super) fn check<'a>(
    host: Option<&str>,
    origin: Option<&str>,
    own: impl IntoIterator<Item = &'a str>,
) -> Result<(), OriginError> {
    // Browsers always send it.
    if let Some(host) = host
        && !is_ours(name_of(host), own)
    {
        return Err(OriginError::Name(host.to_owned()));
    }
    check_page(host, origin)
}

/// Checks only `Origin`. That is enough if requests need a token, which other sites do not have.
///
/// # Errors
/// The header that is not right.
pub(super) fn check_page(host: Option<&str>, origin: Option<&str>) -> Result<(), OriginError> {
    let Some(origin) = origin else { return Ok(()) };
    let site = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
    if site.is_some_and(|site| host.is_some_and(|host| host.eq_ignore_ascii_case(site))) {
        return Ok(());
    }
    Err(OriginError::Page(origin.to_owned()))
}

/// The name in `name:port`.
fn name_of(host: &str) -> &str {
    if host.starts_with('[') {
        return host.split(']').next().unwrap_or_default().trim_start_matches('[');
    }
    host.rsplit_once(':').map_or(host, |(name, _)| name)
}

fn is_ours<'a>(name: &str, own: impl IntoIterator<Item = &'a str>) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    // Nobody can register a name without a dot, and an address is not a name.
    name.parse::<IpAddr>().is_ok()
        || !name.contains('.')
        || PRIVATE.iter().any(|ending| name.ends_with(ending))
        || name.rsplit('.').next().is_some_and(is_no_top_level_domain)
        || own.into_iter().any(|own| name_of(own).eq_ignore_ascii_case(&name))
}

/// Top-level domains have only letters, or begin with `xn--`. Many namespaces of Kubernetes and all
/// services of a Swarm stack have other characters.
fn is_no_top_level_domain(label: &str) -> bool {
    !label.starts_with("xn--") && label.contains(|c: char| c.is_ascii_digit() || "-_".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_names_that_strangers_cannot_have() {
        let own = ["locks.example.org:8001"];
        for host in [
            "127.0.0.1:8001",
            "10.0.0.7",
            "[::1]:8001",
            "localhost:8001",
            "LOCALHOST",
            "node_lock_1:8001",
            "dsync.default.svc.cluster.local:8001",
            "dsync.default.svc:8001",
            "dsync.service.consul",
            "dsync.default",
            "dsync.team-a:8001",
            "tasks.dsync",
            "tasks.shop_dsync",
            "locks.example.org:8001",
            "Locks.Example.org.",
        ] {
            assert_eq!(check(Some(host), None, own), Ok(()), "{host}");
        }
        for host in [
            "evil.example:8001",
            "127.0.0.1.evil.example",
            "x.example.org",
            "evil-1.xn--p1ai",
            "dsync.prod",
            "tasks.com",
        ] {
            let refused = check(Some(host), None, own);
            assert_eq!(refused, Err(OriginError::Name(host.to_owned())), "{host}");
        }
        assert_eq!(check(None, None, own), Ok(()), "no browser sends that");
    }

    #[test]
    fn no_page_of_another_site_gets_in() {
        let from = |origin| check(Some("localhost:8001"), Some(origin), []);
        assert_eq!(from("http://localhost:8001"), Ok(()));
        assert_eq!(from("https://LOCALHOST:8001"), Ok(()));
        for origin in [
            "http://localhost:3000",
            "http://localhost",
            "https://evil.example",
            "null",
            "",
            "file://",
        ] {
            assert_eq!(from(origin), Err(OriginError::Page(origin.to_owned())), "{origin}");
        }
        assert!(check_page(None, Some("http://a")).is_err());
        assert_eq!(check_page(Some("anything.example"), None), Ok(()));
    }
}
