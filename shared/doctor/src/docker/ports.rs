//! Checks for conflicts between services that run together: duplicate host ports and duplicate
//! node ids.

use std::net::IpAddr;

use dsync_core::problem::CheckId;

use super::Check;
use super::compose::{Compose, Port, Service, is_fully_expanded};

/// Ports of the host that a service publishes.
struct Published<'a> {
    service: &'a Service,
    /// The address of the host; `None`: all of them.
    host: Option<IpAddr>,
    first: u16,
    last: u16,
    protocol: &'a str,
}

impl<'a> Published<'a> {
    /// Parses a published port or range. Returns `None` if the engine chooses the port or the value
    /// is unknown.
    fn parse(service: &'a Service, port: &'a Port) -> Option<Self> {
        let published = port.published.as_deref().filter(|text| is_fully_expanded(text))?;
        let (host, ports) = published.rsplit_once(':').unwrap_or(("", published));
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let host = if host.is_empty() { None } else { Some(host.parse().ok()?) };
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        let first = first.parse().ok()?;
        let last = last.parse().ok()?;
        // If a host range maps to a single container port, the engine picks any free port in the
        // range.
        let is_fixed = first == last || port.target.contains('-');
        is_fixed.then_some(Self { service, host, first, last, protocol: &port.protocol })
    }

    /// Returns the first host port that both entries need, if they conflict.
    fn first_conflict(&self, other: &Self) -> Option<u16> {
        let is_same_host = match (self.host, other.host) {
            (Some(one), Some(another)) => {
                let is_any = one.is_unspecified() || another.is_unspecified();
                one == another || is_any && one.is_ipv4() == another.is_ipv4()
            }
            (None, _) | (_, None) => true,
        };
        let first = self.first.max(other.first);
        let is_shared = is_same_host
            && self.protocol == other.protocol
            && first <= self.last.min(other.last)
            && self.service.can_run_with(other.service);
        is_shared.then_some(first)
    }
}

/// Reports host ports that are published twice.
pub(super) fn check_duplicate_ports(compose: &Compose) -> Vec<Check> {
    let published = compose.services.iter().flat_map(|service| {
        service.ports.iter().filter_map(move |port| Published::parse(service, port))
    });
    let published: Vec<Published<'_>> = published.collect();
    let mut found = Vec::new();
    for (at, port) in published.iter().enumerate() {
        let mut earlier = published.iter().take(at);
        let double = earlier.find_map(|one| Some((&one.service.name, one.first_conflict(port)?)));
        let Some((other, number)) = double else { continue };
        let name = &port.service.name;
        let text = if other == name {
            format!("{name} publishes port {number} twice")
        } else {
            format!("two services publish port {number}")
        };
        found.push(
            Check::fail(CheckId::PublishedPorts, text)
                .at(name)
                .with_evidence(format!("{other} and {name}"))
                .with_fix(format!("publish {name} on another port")),
        );
    }
    found
}

/// Reports services that share a NODE_ID, and replicated services that have none.
pub(super) fn check_node_ids(compose: &Compose) -> Vec<Check> {
    let nodes: Vec<&Service> = compose.services.iter().filter(|one| one.is_node()).collect();
    let mut found = Vec::new();
    for (at, service) in nodes.iter().enumerate() {
        let id = service.environment_value("NODE_ID");
        let name = &service.name;
        if id.is_empty() || id == "auto" {
            let is_set = service.environment.get("NODE_ID").is_some_and(|id| !id.is_empty());
            if service.replicas > 1 && !is_set {
                found.push(
                    Check::fail(
                        CheckId::ComposeNodeIds,
                        format!("replicas of {name} would have no NODE_ID"),
                    )
                    .at(name)
                    .with_evidence("NODE_ID is not set")
                    .with_fix(format!("NODE_ID: auto for {name}")),
                );
            }
            continue;
        }
        let mut earlier = nodes.iter().take(at);
        let is_double = |other: &&&Service| {
            other.environment_value("NODE_ID") == id && other.can_run_with(service)
        };
        if let Some(other) = earlier.find(is_double) {
            found.push(
                Check::fail(CheckId::ComposeNodeIds, format!("two services have NODE_ID {id}"))
                    .at(name)
                    .with_evidence(format!("{} and {name}", other.name))
                    .with_fix(format!("give {name} another NODE_ID")),
            );
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the port conflicts between services that are given as `HOST:CONTAINER PROFILE…`.
    fn port_conflicts(services: &[&str]) -> Vec<String> {
        let service = |(at, text): (usize, &&str)| {
            let mut words = text.split_whitespace();
            let (published, target) = words.next().unwrap().rsplit_once(':').unwrap();
            let published = Some(published.to_owned());
            let target = target.to_owned();
            Service {
                name: format!("s{at}"),
                ports: vec![Port { published, target, protocol: "tcp".to_owned() }],
                profiles: words.map(str::to_owned).collect(),
                ..Service::default()
            }
        };
        let services = services.iter().enumerate().map(service).collect();
        let compose = Compose { services, ..Compose::default() };
        check_duplicate_ports(&compose).into_iter().map(|check| check.summary).collect()
    }

    #[test]
    fn overlapping_published_ports_are_reported() {
        for (one, other, port) in [
            ("8001:8001", "8001:8002", 8001),
            ("127.0.0.1:8001:8001", "8001:8001", 8001),
            ("127.0.0.1:8001:8001", "0.0.0.0:8001:8001", 8001),
            ("8001-8002:8001-8002", "8002:8002", 8002),
            ("8001-8003:8001-8003", "8002-8009:8002-8009", 8002),
            ("8001:8001 a", "8001:8001 b a", 8001),
            ("8001:8001 a", "8001:8001", 8001),
        ] {
            let said = format!("two services publish port {port}");
            assert_eq!(port_conflicts(&[one, other]), [said], "{one} {other}");
        }
    }

    #[test]
    fn distinct_addresses_ranges_and_profiles_do_not_conflict() {
        for (one, other) in [
            ("127.0.0.1:8001:8001", "127.0.0.2:8001:8001"),
            ("127.0.0.1:8001:8001", "[::1]:8001:8001"),
            ("8001-8002:8001-8002", "8003:8003"),
            // The engine picks a free port from the range.
            ("8001-8002:80", "8001:80"),
            ("8001:8001 a", "8001:8001 b"),
        ] {
            assert_eq!(port_conflicts(&[one, other]), [""; 0], "{one} {other}");
        }
    }

    #[test]
    fn services_in_different_profiles_may_share_a_node_id() {
        let service = |name: &str, profile: &str| Service {
            name: name.to_owned(),
            environment: [("NODE_ID".to_owned(), "one".to_owned())].into(),
            profiles: vec![profile.to_owned()],
            ..Service::default()
        };
        let of = |profile| Compose {
            services: vec![service("one", "a"), service("other", profile)],
            ..Compose::default()
        };
        assert_eq!(check_node_ids(&of("b")), []);
        assert_eq!(check_node_ids(&of("a")).len(), 1);
    }
}
