//! Reads the settings for the store, timers, logging and metrics.

use super::address::{format_host_port, is_unspecified, parse_port};
use super::cache::read_choice;
use super::problem::quote_value;
use super::security::check_insecure_listener;
use super::values::Values;
use super::{Address, Key, LogFormat, Redis, Store, Timers};
use crate::lock::{DEFAULT_LOCK_DELAY_MS, Settings};
use crate::node::Role;
use crate::protocol::unique_numbers::CountFrom;

/// Maximum `RAFT_ELECTION_MAX_MS` and `RAFT_HEARTBEAT_MS`.
const TIMER_MAX_MS: u64 = 60_000;
/// Maximum LOCK_DELAY_MS and `LOCK_WOUND_GRACE_MS`.
const DELAY_MAX_MS: u64 = 60_000;

/// Returns the store that the settings select. A cache node does not use that store, but imports
/// from it.
pub(super) fn read_store(values: &mut Values, role: Option<Role>, redis: Option<&Redis>) -> Store {
    const FIX: &str = "STORE=raft or STORE=redis";
    let default = match role {
        Some(Role::Queue | Role::Cache) if redis.is_some() => Store::Redis,
        _ => Store::Raft,
    };
    let store = values.read(Key::Store, default, FIX, |text| {
        [Store::Raft, Store::Redis]
            .into_iter()
            .find(|store| store.as_str() == text.to_ascii_lowercase())
            .ok_or_else(|| format!("{} is not a store", quote_value(text)))
    });
    let place = values.location_of(Key::Store);
    if store == Store::Redis && role == Some(Role::Lock) {
        values.problem(
            &place,
            "STORE=redis does not work for lock nodes: they always use Raft",
            "remove STORE",
        );
    } else if store == Store::Redis && redis.is_none() && role != Some(Role::Cache) {
        values.problem(&place, "STORE=redis, but REDIS_HOST is not set", "REDIS_HOST=localhost");
    }
    let used = if role == Some(Role::Cache) { Store::Raft } else { store };
    values.record_effective(Key::Store, used.as_str());
    store
}

pub(super) fn read_count_from(values: &mut Values) -> CountFrom {
    read_choice(values, Key::CountFrom, [("clock", CountFrom::Clock), ("1", CountFrom::One)])
}

/// Parses a whole number from `least` to `most`.
pub(super) fn parse_number(text: &str, least: u64, most: u64) -> Result<u64, String> {
    let digits = text.bytes().all(|b| b.is_ascii_digit());
    match text.parse::<u64>() {
        Ok(number) if digits && (least..=most).contains(&number) => Ok(number),
        _ => Err(format!("{} is not a whole number from {least} to {most}", quote_value(text))),
    }
}

pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("{} is neither true nor false", quote_value(text))),
    }
}

pub(super) fn read_milliseconds(
    values: &mut Values,
    key: Key,
    default: u64,
    least: u64,
    most: u64,
) -> u64 {
    let fix = format!("{}={default}", key.name());
    let value = values.read(key, default, &fix, |text| parse_number(text, least, most));
    values.record_effective(key, value.to_string());
    value
}

pub(super) fn read_raft_timers(values: &mut Values) -> Timers {
    let default = Timers::default();
    let before = values.problems.len();
    let timers = Timers {
        heartbeat_ms: read_milliseconds(
            values,
            Key::RaftHeartbeatMs,
            default.heartbeat_ms,
            10,
            TIMER_MAX_MS,
        ),
        election_min_ms: read_milliseconds(
            values,
            Key::RaftElectionMinMs,
            default.election_min_ms,
            20,
            TIMER_MAX_MS,
        ),
        election_max_ms: read_milliseconds(
            values,
            Key::RaftElectionMaxMs,
            default.election_max_ms,
            21,
            TIMER_MAX_MS,
        ),
    };
    if values.problems.len() > before {
        return timers;
    }
    let Timers { heartbeat_ms, election_min_ms, election_max_ms } = timers;
    if election_min_ms < 2 * heartbeat_ms {
        let place = place_of_first_set_key(values, Key::RaftElectionMinMs, Key::RaftHeartbeatMs);
        let message = format!(
            "RAFT_ELECTION_MIN_MS={election_min_ms} is less than twice \
             RAFT_HEARTBEAT_MS={heartbeat_ms}: one late heartbeat would start an election"
        );
        values.problem(&place, message, format!("RAFT_ELECTION_MIN_MS={}", 3 * heartbeat_ms));
    }
    if election_max_ms <= election_min_ms {
        let place = place_of_first_set_key(values, Key::RaftElectionMaxMs, Key::RaftElectionMinMs);
        let message = format!(
            "RAFT_ELECTION_MAX_MS={election_max_ms} is not larger than \
             RAFT_ELECTION_MIN_MS={election_min_ms}: all nodes would start elections at the same \
             time"
        );
        values.problem(&place, message, format!("RAFT_ELECTION_MAX_MS={}", 2 * election_min_ms));
    }
    timers
}

/// Returns where `key` was set, or where `other` was set if `key` has its default.
fn place_of_first_set_key(values: &Values, key: Key, other: Key) -> String {
    values.location_of(if values.get(key).is_some() { key } else { other })
}

pub(super) fn read_lock_timers(values: &mut Values) -> (u64, u64) {
    let grace = Settings::default().wound_grace_ms;
    (
        read_milliseconds(values, Key::LockDelayMs, DEFAULT_LOCK_DELAY_MS, 0, DELAY_MAX_MS),
        read_milliseconds(values, Key::LockWoundGraceMs, grace, 0, DELAY_MAX_MS),
    )
}

pub(super) fn read_log_format(values: &mut Values) -> LogFormat {
    const FIX: &str = "LOG_FORMAT=text or LOG_FORMAT=json";
    let format = values.read(Key::LogFormat, LogFormat::Text, FIX, |text| {
        [LogFormat::Text, LogFormat::Json]
            .into_iter()
            .find(|format| format.as_str() == text.to_ascii_lowercase())
            .ok_or_else(|| format!("{} is not a log format", quote_value(text)))
    });
    values.record_effective(Key::LogFormat, format.as_str());
    format
}

pub(super) fn read_log_level(values: &mut Values) -> String {
    const FIX: &str = "LOG_LEVEL=info (or off, error, warn, debug, trace), or by target: \
                       LOG_LEVEL=info,dsd=debug";
    let level = values.read(Key::LogLevel, "info".to_owned(), FIX, parse_log_level);
    values.record_effective(Key::LogLevel, &level);
    level
}

/// Parses a single level or a list of levels per target, such as `info` or `warn,dsd::raft=debug`,
/// and returns it with the level names that the logger knows.
///
/// # Errors
/// Names the first part that is not a level.
pub fn parse_log_level(text: &str) -> Result<String, String> {
    let is_target = |text: &str| {
        !text.is_empty()
            && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | ':'))
    };
    let normalize = |part: &str| match part.split_once('=') {
        Some((target, level)) if is_target(target) => {
            Some(format!("{target}={}", level_name(level)?))
        }
        _ => level_name(part).map(str::to_owned),
    };
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(|part| {
        normalize(part).ok_or_else(|| format!("{} is not a log level", quote_value(part)))
    });
    Ok(parts.collect::<Result<Vec<_>, _>>()?.join(","))
}

/// Also accepts the names of other loggers, because applications often share `LOG_LEVEL`.
fn level_name(text: &str) -> Option<&'static str> {
    match text.to_ascii_lowercase().as_str() {
        "off" | "none" => Some("off"),
        "error" | "critical" | "fatal" => Some("error"),
        "warn" | "warning" => Some("warn"),
        "info" | "information" | "notice" => Some("info"),
        "debug" => Some("debug"),
        "trace" => Some("trace"),
        _ => None,
    }
}

pub(super) fn read_metrics_addr(
    values: &mut Values,
    (host, port): (&str, Option<u16>),
    closed: bool,
) -> Option<String> {
    const FIX: &str = "METRICS_ADDR=127.0.0.1:9100, or empty for no metrics";
    let address = values.read(Key::MetricsAddr, None, FIX, |text| {
        // A port alone does not expose the metrics on more addresses than the node itself.
        match parse_port(text.strip_prefix(':').unwrap_or(text)) {
            Ok(port) => Ok(Some(Address { host: host.to_owned(), port })),
            Err(_) => Address::parse(text).map(Some),
        }
    });
    if let (Some(address), Some(port)) = (&address, port) {
        let listen = Address { host: host.to_owned(), port };
        let everywhere = is_unspecified(host) || is_unspecified(&address.host);
        if address.is_same_endpoint(&listen) || (everywhere && address.port == port) {
            let place = values.location_of(Key::MetricsAddr);
            let message = format!(
                "METRICS_ADDR={address} has the same port as the node itself, {}",
                format_host_port(host, port)
            );
            values.problem(&place, message, "another port");
        } else {
            check_insecure_listener(values, Key::MetricsAddr, &address.host, closed);
        }
    }
    let text = address.map(|address| address.to_string());
    values.record_effective(Key::MetricsAddr, text.clone().unwrap_or_default());
    text
}
