//! Parsing of `host:port` addresses.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::problem::quote_value;

/// Maximum number of addresses in a list.
pub const ADDRESSES_MAX: usize = 64;

/// A host and a port in normalised form: names in lower case and without a final dot, IP addresses
/// in standard notation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// A host name or an IP address, IPv6 without brackets.
    pub host: String,
    /// The port, from 1 to 65535.
    pub port: u16,
}

impl Address {
    /// Parses `host:port`, `1.2.3.4:port` or `[::1]:port`. Surrounding spaces, a leading `http://`
    /// and a trailing `/` are ignored.
    ///
    /// # Errors
    /// A description of the problem, with the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let bare = strip_url_syntax(text)?;
        let (host, port) = split_host_port(bare).ok_or_else(|| {
            if bare.parse::<Ipv6Addr>().is_ok() {
                format!("{} is an IPv6 address without brackets and port", quote_value(bare))
            } else {
                format!("{} has no port", quote_value(bare))
            }
        })?;
        let named = |why: String| format!("{}: {why}", quote_value(bare));
        Ok(Self { host: parse_host(host).map_err(named)?, port: parse_port(port).map_err(named)? })
    }

    /// Returns whether both addresses certainly refer to the same endpoint.
    ///
    /// The ports must be equal, and the hosts must be equal or both be `localhost`, `127.0.0.1` or
    /// `::1`. Other loopback addresses, such as 127.0.0.2, count as different, because other nodes
    /// may listen there on the same port.
    pub fn is_same_endpoint(&self, other: &Self) -> bool {
        let is_usual = |host: &str| matches!(host, "localhost" | "127.0.0.1" | "::1");
        let same_host = self.host == other.host || (is_usual(&self.host) && is_usual(&other.host));
        self.port == other.port && same_host
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_host_port(&self.host, self.port))
    }
}

/// Removes spaces, `http://` and a trailing slash.
fn strip_url_syntax(text: &str) -> Result<&str, String> {
    let text = text.trim();
    let rest = match text.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
        Some((scheme, _)) => {
            return Err(format!(
                "{} begins with {}, which dsync does not support",
                quote_value(text),
                quote_value(&format!("{scheme}://"))
            ));
        }
        None => text,
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    if rest.contains('/') {
        return Err(format!("{} has a path", quote_value(text)));
    }
    Ok(rest)
}

/// Splits `host:port` or `[v6]:port`, and removes the brackets. Returns `None` if there is no port,
/// or an IPv6 address has no brackets. Neither part is validated.
pub fn split_host_port(text: &str) -> Option<(&str, &str)> {
    if text.starts_with('[') {
        let (host, port) = text.rsplit_once("]:")?;
        return Some((host.strip_prefix('[')?, port));
    }
    let (host, port) = text.rsplit_once(':')?;
    if host.contains(':') { None } else { Some((host, port)) }
}

/// Formats `host:port`, with brackets for IPv6 addresses.
pub fn format_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Parses a port from 1 to 65535.
pub(super) fn parse_port(text: &str) -> Result<u16, String> {
    if text.is_empty() {
        return Err("the port is missing after the colon".to_owned());
    }
    let digits = text.bytes().all(|b| b.is_ascii_digit());
    match text.parse::<u16>() {
        Ok(port) if port > 0 && digits => Ok(port),
        _ => Err(format!("{} is not a port, a number from 1 to 65535", quote_value(text))),
    }
}

/// Parses a host name or an IP address (IPv6 with or without brackets), and normalises it.
pub(super) fn parse_host(text: &str) -> Result<String, String> {
    let unbracketed =
        text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(ip) = unbracketed.parse::<IpAddr>() {
        return Ok(ip.to_string());
    }
    if text.contains('$') {
        return Err(format!(
            "{} is not a host name; variables with $ are not expanded here",
            quote_value(text)
        ));
    }
    if let Some(bad) = text.chars().find(|c| !is_host_name_char(*c)) {
        return Err(format!("{} is not a host name: it contains {:?}", quote_value(text), bad));
    }
    let label_ok = |label: &str| {
        (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-')
    };
    let name = text.strip_suffix('.').unwrap_or(text);
    if name.len() > 253 || !name.split('.').all(label_ok) {
        return Err(format!("{} is not a host name", quote_value(text)));
    }
    // A container may have a name of twelve digits, but an incomplete IPv4 address is not a name.
    let number = name.contains('.') || name.parse::<u32>().is_ok();
    if number && name.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return Err(format!("{} is not an IPv4 address", quote_value(text)));
    }
    Ok(name.to_ascii_lowercase())
}

fn is_host_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_')
}

/// True for `localhost` and loopback IP addresses.
pub(super) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// True for `0.0.0.0` and `::`, which are only addresses to listen on.
pub(super) fn is_unspecified(host: &str) -> bool {
    [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)]
        .iter()
        .any(|ip| host.parse::<IpAddr>().is_ok_and(|host| host == *ip))
}

fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let between = |c: char| matches!(c, ',' | ';') || c.is_whitespace();
    list.split(between).filter(|entry| !entry.is_empty())
}

/// Returns the normalised host names in an address list that are written with a trailing dot.
pub(super) fn absolute_hosts(list: &str) -> impl Iterator<Item = String> {
    split_list(list).filter_map(|entry| {
        let bare = strip_url_syntax(entry).ok()?;
        let host = split_host_port(bare).map_or(bare, |(host, _)| host);
        parse_host(host).ok().filter(|_| host.ends_with('.'))
    })
}

/// Returns `[host]:port` if `text` is an IPv6 address whose last group looks like a port.
pub(super) fn bracket_ipv6_with_port(text: &str, own_port: u16) -> Option<String> {
    let (host, last) = text.rsplit_once(':')?;
    let port = parse_port(last).ok().filter(|port| *port == own_port || *port >= 1_000)?;
    host.parse::<Ipv6Addr>().ok().map(|_| format_host_port(host, port))
}

/// Parses a list separated by commas, semicolons or spaces; empty entries are ignored.
///
/// # Errors
/// All invalid and duplicate entries, and a list that is too long.
pub(super) fn parse_list(text: &str) -> Result<Vec<Address>, Vec<String>> {
    let entries: Vec<&str> = split_list(text).collect();
    if entries.len() > ADDRESSES_MAX {
        return Err(vec![format!(
            "lists {} addresses, the limit is {ADDRESSES_MAX}",
            entries.len()
        )]);
    }
    let mut good: Vec<Address> = Vec::new();
    let mut bad = Vec::new();
    for entry in entries {
        match Address::parse(entry) {
            Err(why) => bad.push(why),
            Ok(address) if is_unspecified(&address.host) => {
                bad.push(format!(
                    "{} is an address to listen on, not one to connect to",
                    quote_value(entry)
                ));
            }
            Ok(address) if good.iter().any(|other| other.is_same_endpoint(&address)) => {
                bad.push(format!("{} is listed twice", quote_value(entry)));
            }
            Ok(address) => good.push(address),
        }
    }
    if bad.is_empty() { Ok(good) } else { Err(bad) }
}
