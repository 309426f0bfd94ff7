//! Builds a valid configuration from the given values, or reports all problems.

use super::all_roles;
use super::cache::read_cache_config;
use super::identity::{
    NODE_ID_MAX, absolute_node_host_names, is_node_id_char, parse_id, read_advertise_address,
    read_data_dir, read_host, read_join_addresses, read_node_id, read_peer_and_cluster_addresses,
    read_port, read_resp_public_address, read_role,
};
use super::limits::read_limits;
use super::problem::{Refused, Warning};
use super::redis::read_redis_config;
use super::security::read_security_config;
use super::tuning::{
    read_count_from, read_lock_timers, read_log_format, read_log_level, read_metrics_addr,
    read_raft_timers, read_store,
};
use super::values::{Inputs, Setting, Values};
use super::{Address, Key, NodeConfig, Store};
use crate::node::Role;

/// The value of NODE_ID for a node that generates its own name.
pub const AUTO: &str = "auto";

/// A valid configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// The configuration. With `NODE_ID=auto`, its `node_id` is [`AUTO`] until
    /// [`Resolved::set_node_name`] is called.
    pub config: NodeConfig,
    /// Each value with its source; secrets are masked.
    pub settings: Vec<Setting>,
    /// Suspicious settings that are still valid.
    pub warnings: Vec<Warning>,
    host_name: String,
}

impl Resolved {
    /// True if `NODE_ID=auto` and the node has no name yet.
    pub fn needs_name(&self) -> bool {
        self.config.node_id == AUTO
    }

    /// Returns whether `key` uses its default because no flag, variable or file sets it.
    pub fn is_default(&self, key: Key) -> bool {
        self.settings.iter().any(|setting| setting.key == key.name() && setting.source == "default")
    }

    /// Generates a name: the host name and a random suffix.
    pub fn generate_node_name(&self, random: u32) -> String {
        let stem: String =
            self.host_name.chars().filter(|c| is_node_id_char(*c)).take(NODE_ID_MAX - 9).collect();
        let stem = stem.trim_start_matches(['.', '_', '-']);
        let stem = if stem.is_empty() { self.config.node_type() } else { stem };
        format!("{stem}-{random:08x}")
    }

    /// Sets the generated name that the node keeps in its data directory.
    ///
    /// # Errors
    /// Why the name is not valid.
    pub fn set_node_name(&mut self, name: &str) -> Result<(), String> {
        self.config.node_id = parse_id(name)?;
        for setting in &mut self.settings {
            if setting.key == Key::NodeId.name() {
                name.clone_into(&mut setting.value);
            }
        }
        Ok(())
    }
}

/// Builds the configuration.
///
/// # Errors
/// All problems at once.
pub fn resolve(inputs: Inputs) -> Result<Resolved, Refused> {
    let mut values = Values::collect(inputs.clone());
    let config = build(&mut values, &inputs);
    let warnings = std::mem::take(&mut values.warnings);
    if !values.problems.is_empty() {
        return Err(Refused { problems: values.problems, warnings });
    }
    Ok(Resolved { config, settings: values.settings(), warnings, host_name: inputs.host_name })
}

/// Returns the valid parts of a rejected configuration, so that the node can report to its peers
/// why it cannot start.
///
/// A missing name is empty, and a missing port is 0. The result must not be used to run a node.
pub fn resolve_partial_config(inputs: &Inputs) -> NodeConfig {
    build(&mut Values::collect(inputs.clone()), inputs)
}

/// Reads all settings. A missing or invalid value is recorded as a problem and replaced by a
/// fallback.
fn build(values: &mut Values, inputs: &Inputs) -> NodeConfig {
    let host_name = &inputs.host_name;
    let has_all_roles = all_roles::is_all_roles(values);
    let role = read_role(values);
    let node_id = read_node_id(values, host_name);
    let host = read_host(values);
    let port = read_port(values);
    let advertise = read_advertise_address(values, &host, port, inputs);
    if has_all_roles {
        all_roles::check_addresses(values, &host, advertise.as_ref());
    }
    let join = read_join_addresses(values, &host);
    let (peers, cluster) =
        read_peer_and_cluster_addresses(values, advertise.as_ref(), &host, !join.is_empty());
    let data_dir = read_data_dir(values, role, node_id.as_deref(), host_name, port);
    if role == Some(Role::Lock) && !has_all_roles {
        // A lock node does not use Redis, so it may not have been given the Redis password.
        values.unset_unreadable_secret(Key::RedisPasswordFile, Key::RedisUsername);
    }
    let redis = read_redis_config(values);
    let store_role = if has_all_roles { Some(Role::Queue) } else { role };
    let selected = read_store(values, store_role, redis.as_ref());
    let store = if store_role == Some(Role::Queue) { selected } else { Store::Raft };
    // No release could keep a cache in a Redis Cluster.
    let imports_cache = (has_all_roles || role == Some(Role::Cache))
        && selected == Store::Redis
        && redis.as_ref().is_some_and(|redis| redis.cluster.is_empty());
    let count_from = read_count_from(values);
    let timers = read_raft_timers(values);
    let cache = read_cache_config(values);
    let security = read_security_config(values, &host);
    values.warn_about_overridden_secrets();
    let limits = read_limits(values, peers.len());
    let (lock_delay_ms, lock_wound_grace_ms) = read_lock_timers(values);
    let log_format = read_log_format(values);
    let log_level = read_log_level(values);
    let metrics_addr = read_metrics_addr(values, (&host, port), security.requires_authentication());

    NodeConfig {
        node_id: node_id.unwrap_or_default(),
        role: role.unwrap_or(Role::Lock),
        has_all_roles,
        host,
        port: port.unwrap_or_default(),
        resp_public_address: read_resp_public_address(values),
        advertise: advertise.as_ref().map_or_default(Address::to_string),
        join,
        peers: peers.iter().map(Address::to_string).collect(),
        cluster: cluster.iter().map(Address::to_string).collect(),
        absolute_names: absolute_node_host_names(values),
        data_dir,
        store,
        is_store_explicit: values.get(Key::Store).is_some(),
        imports_cache,
        count_from,
        redis,
        timers,
        lock_delay_ms,
        lock_wound_grace_ms,
        log_format,
        log_level,
        metrics_addr,
        cache,
        security,
        limits,
    }
}
