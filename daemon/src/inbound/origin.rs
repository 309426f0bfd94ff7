//! Protection against cross-site requests and DNS rebinding.
//!
//! A browser sends requests to any address on behalf of the page that it shows, so `Origin` and
//! `Sec-Fetch-Site` must indicate this node. The latter is also sent for images and frames, where a
//! successful load would reveal which names exist. In addition, `Host` must be a name that an
//! outsider cannot register. Otherwise a site could point its own name at the node's address, and
//! pass as the same origin.

use std::net::IpAddr;

use http::{HeaderMap, HeaderValue, header};

/// Domain suffixes that only exist in private networks.
const PRIVATE_SUFFIXES: [&str; 12] = [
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
pub(crate) enum OriginError {
    /// The request comes from a page of another site.
    Page(String),
    /// The request's `Host` is not a known name of this node.
    Name(String),
}

impl std::fmt::Display for OriginError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Page(page) => write!(f, "web pages from {page} may not use this node"),
            Self::Name(name) => write!(f, "{name} is not a known host name of this node"),
        }
    }
}

fn header_text(headers: &HeaderMap, name: impl header::AsHeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Rejects a request whose `Host` is a public domain name that is not among this node's names in
/// `own`. Requests that require a token can skip this check, because other sites have no token.
pub(crate) fn check_host<'a>(
    headers: &HeaderMap,
    own: impl IntoIterator<Item = &'a String>,
) -> Result<(), OriginError> {
    // Browsers always send `Host`, so a request without it is safe.
    match header_text(headers, header::HOST) {
        Some(host) if !is_trusted_host(strip_port(host), own.into_iter().map(String::as_str)) => {
            Err(OriginError::Name(host.to_owned()))
        }
        Some(_) | None => Ok(()),
    }
}

/// Rejects cross-site requests. If `is_public`, the response reveals nothing about the cluster, so
/// other sites may link to it.
pub(crate) fn check_cross_site(headers: &HeaderMap, is_public: bool) -> Result<(), OriginError> {
    if let Some(origin) = header_text(headers, header::ORIGIN) {
        let site = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        if site
            .zip(header_text(headers, header::HOST))
            .is_none_or(|(a, b)| !a.eq_ignore_ascii_case(b))
        {
            return Err(OriginError::Page(origin.to_owned()));
        }
    }
    match header_text(headers, "sec-fetch-site") {
        // Over plain HTTP, a browser does not indicate whether the request comes from its user or
        // from a frame on another site.
        None if !is_public && headers.contains_key(header::UPGRADE_INSECURE_REQUESTS) => {
            Err(OriginError::Page("unknown sites".to_owned()))
        }
        None | Some("none" | "same-origin") => Ok(()),
        Some(_) if is_public && header_text(headers, "sec-fetch-dest") == Some("document") => {
            Ok(())
        }
        Some(_) => Err(OriginError::Page("other sites".to_owned())),
    }
}

/// Returns whether the request appears to come from a browser.
pub(crate) fn is_from_browser(headers: &HeaderMap) -> bool {
    header_text(headers, header::USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"))
        || header_text(headers, header::ACCEPT_LANGUAGE).is_some_and(|languages| languages != "*")
}

/// Adds headers that forbid other sites to embed the response. They are needed because browsers
/// send no `Sec-Fetch-Site` to another machine over plain HTTP.
pub(crate) fn forbid_cross_site_embedding(response: &mut HeaderMap) {
    response.insert(header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    response.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
}

/// Returns the host part of `host:port`, without the brackets of an IPv6 address.
fn strip_port(host: &str) -> &str {
    if host.starts_with('[') {
        return host.split(']').next().unwrap_or_default().trim_start_matches('[');
    }
    host.rsplit_once(':').map_or(host, |(name, _)| name)
}

fn is_trusted_host<'a>(name: &str, own: impl IntoIterator<Item = &'a str>) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    // An outsider can register neither an IP address nor a name without a dot.
    name.parse::<IpAddr>().is_ok()
        || !name.contains('.')
        || PRIVATE_SUFFIXES.iter().any(|ending| name.ends_with(ending))
        || name.rsplit('.').next().is_some_and(cannot_be_top_level_domain)
        || own.into_iter().any(|own| strip_port(own).eq_ignore_ascii_case(&name))
}

/// Returns whether `label` cannot be a top-level domain, which has only letters or begins with
/// `xn--`. Many Kubernetes namespaces and all Swarm stack services contain other characters.
fn cannot_be_top_level_domain(label: &str) -> bool {
    !label.starts_with("xn--") && label.contains(|c: char| c.is_ascii_digit() || "-_".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(all: &[(&'static str, &str)]) -> HeaderMap {
        let one = |(name, value): &(&'static str, &str)| {
            (header::HeaderName::from_static(name), value.parse().unwrap())
        };
        all.iter().map(one).collect()
    }

    #[test]
    fn host_check_accepts_only_private_or_configured_names() {
        let own = ["locks.example.org:8001".to_owned()];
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
            assert_eq!(check_host(&headers(&[("host", host)]), &own), Ok(()), "{host}");
        }
        for host in [
            "evil.example:8001",
            "127.0.0.1.evil.example",
            "x.example.org",
            "evil-1.xn--p1ai",
            "dsync.prod",
            "tasks.com",
        ] {
            let refused = check_host(&headers(&[("host", host)]), &own);
            assert_eq!(refused, Err(OriginError::Name(host.to_owned())), "{host}");
        }
        assert_eq!(check_host(&HeaderMap::new(), &own), Ok(()), "no browser sends that");
    }

    #[test]
    fn requests_with_a_foreign_origin_are_rejected() {
        let from = |origin| {
            check_cross_site(&headers(&[("host", "localhost:8001"), ("origin", origin)]), true)
        };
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
        assert!(check_cross_site(&headers(&[("origin", "http://a")]), true).is_err());
        assert_eq!(check_cross_site(&headers(&[("host", "anything.example")]), false), Ok(()));
    }

    #[test]
    fn cross_site_navigation_is_allowed_only_to_public_routes() {
        let is_let_in = |site, target, is_public| {
            let all = [("sec-fetch-site", site), ("sec-fetch-dest", target)];
            check_cross_site(&headers(&all), is_public).is_ok()
        };
        assert!(is_let_in("none", "document", false) && is_let_in("same-origin", "empty", false));
        assert!(is_let_in("cross-site", "document", true));
        let frame = headers(&[("upgrade-insecure-requests", "1")]);
        assert!(check_cross_site(&frame, true).is_ok() && check_cross_site(&frame, false).is_err());
        assert!(
            !is_let_in("cross-site", "document", false) && !is_let_in("same-site", "object", true)
        );
    }
}
