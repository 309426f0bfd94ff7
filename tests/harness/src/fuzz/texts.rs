//! Fuzz targets for text files that users write.

use std::collections::BTreeMap;

use dsync::secure::{ClusterSecret, Fingerprint, Token, member_in};
use dsync_core::access::{Member, TokenList};
use dsync_core::config::{Address, Inputs, Key, resolve};
use dsync_doctor::{
    Build, Compose, DockerObservation, DockerfileObservation, Service, Tool, check_docker,
    is_ignored, parse_copy_sources, parse_locked_packages,
};
use rustls_pki_types::CertificateDer;

/// The Compose parser of `dsctl`, included by path because `dsctl` is not a library. The file
/// depends on nothing else in that crate.
#[path = "../../../../cli/src/doctor/compose.rs"]
mod compose;

/// Fuzzes `.env` files. The result must be a consistent configuration, or an error without control
/// characters.
pub fn env_files(bytes: &[u8]) {
    let (file, problems) = dsd::app::config::parse_file("x.env", bytes);
    // Problems are reported for the first 20 bad lines, and for bad escapes in up to the maximum
    // number of assignments.
    assert!(problems.len() <= 21 + 1_024, "{} problems", problems.len());
    let host_name = "host".to_owned();
    let inputs = Inputs { files: vec![file], problems, host_name, ..Inputs::default() };
    match resolve(inputs) {
        Ok(resolved) => {
            assert_eq!(resolved.settings.len(), Key::ALL.len());
            let config = resolved.config;
            assert!(config.port > 0 && !config.peers.contains(&config.advertise));
            assert!(config.timers.heartbeat_ms * 2 <= config.timers.election_min_ms);
            assert!(config.timers.election_min_ms < config.timers.election_max_ms);
            for address in config.peers.iter().chain(&config.cluster).chain([&config.advertise]) {
                assert!(Address::parse(address).is_ok(), "{address}");
            }
        }
        Err(refused) => {
            assert!(!refused.problems.is_empty());
            let text = refused.to_string();
            assert!(!text.chars().any(|c| c.is_control() && c != '\n'), "{text:?}");
        }
    }
}

/// Fuzzes token lists, tokens, fingerprints, secrets and certificate names. Whatever parses must
/// survive being printed and parsed again.
pub fn credentials(bytes: &[u8]) {
    if let Some(member) = member_in(&CertificateDer::from(bytes)) {
        assert_eq!(Member::parse(&member.to_string()), Some(member));
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(list) = TokenList::parse(text) {
        assert_eq!(TokenList::parse(&list.serialize_text()), Ok(list));
    }
    if let Ok(token) = Token::parse(text) {
        assert_eq!(Token::parse(token.expose()), Ok(token));
    }
    if let Ok(fingerprint) = Fingerprint::parse(text) {
        assert_eq!(Fingerprint::parse(&fingerprint.to_string()), Ok(fingerprint));
    }
    if let Ok(secret) = ClusterSecret::parse(text) {
        assert_eq!(
            ClusterSecret::parse(&secret.print()).map(|again| again.print()),
            Ok(secret.print())
        );
    }
    if let Some(member) = Member::parse(text) {
        assert_eq!(member.to_string(), text);
    }
}

/// Fuzzes a Dockerfile and its `.dockerignore`, which are separated by a NUL.
pub fn dockerfiles(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (text, ignore) = text.split_once('\0').unwrap_or((&text, ""));
    let sources = parse_copy_sources(text).into_iter().map(|copy| {
        let ignored = is_ignored(ignore, &copy.source);
        (copy.source, (true, ignored))
    });
    let file = DockerfileObservation {
        path: "Dockerfile".to_owned(),
        text: Some(text.to_owned()),
        context: true,
        sources: sources.collect(),
        locked: Some(parse_locked_packages(text)),
    };
    let build = Build { context: ".".to_owned(), dockerfile: "Dockerfile".to_owned() };
    let service = Service { name: "a".to_owned(), build: Some(build), ..Service::default() };
    let compose = Compose { services: vec![service], ..Compose::default() };
    assert_doctor_reports(Ok(compose), BTreeMap::from([("a".to_owned(), file)]));
}

/// Fuzzes the parser of Compose files.
pub fn compose_files(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        assert_doctor_reports(compose::parse(text, &|_| None), BTreeMap::new());
    }
}

/// Asserts that the doctor's Docker checks produce a report for the parsed files.
fn assert_doctor_reports(
    compose: Result<Compose, String>,
    dockerfiles: BTreeMap<String, DockerfileObservation>,
) {
    let report = check_docker(&DockerObservation {
        client: Tool::Missing,
        engine: Tool::Missing,
        compose_tool: Tool::Missing,
        compose_command: "docker compose",
        buildx: Tool::Missing,
        path: "docker-compose.yml".to_owned(),
        compose,
        dockerfiles,
        machine: None,
        disk_free: None,
        inodes_free: None,
        containers: Vec::new(),
        volumes: Vec::new(),
    });
    assert!(!report.checks.is_empty());
}
