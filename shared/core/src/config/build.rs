//! Builds a valid configuration from the given values, or reports all problems.

use super::all_roles;
use super::cache::cache;
use super::identity::{
    NODE_ID_MAX, absolute_names, advertise, data_dir, host, is_id_letter, neighbours, node_id,
    parse_id, port, read_join_addresses, resp_public_address, role,
};
use super::limits::limits;
use super::problem::{Refused, Warning};
use super::redis::redis;
use super::security::security;
use super::tuning::{count_from, lock_timers, log_format, log_level, metrics_addr, store, timers};
use super::values::{Inputs, Setting, Values};
use super::{Address, Key, NodeConfig};
use crate::node::Role;

/// The value of NODE_ID for a node that generates its own name.
pub const AUTO: &str = "auto";

/// A valid configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// The configuration. With `NODE_ID=auto`, its `node_id` is [`AUTO`] until
    /// [`Resolved::name_node`] is called.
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
    pub fn new_name(&self, random: u32) -> String {
        let stem: String =
            self.host_name.chars().filter(|c| is_id_letter(*c)).take(NODE_ID_MAX - 9).collect();
        let stem = stem.trim_start_matches(['.', '_', '-']);
        let stem = if stem.is_empty() { self.config.node_type() } else { stem };
        format!("{stem}-{random:08x}")
    }

    /// Sets the generated name that the node keeps in its data directory.
    ///
    /// # Errors
    /// Why the name is not valid.
    pub fn name_node(&mut self, name: &str) -> Result<(), String> {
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

/// What is valid of a refused configuration, so that the node can tell the others why it does not start. A
/// missing name is empty, a missing port 0. It must not be used to run a node.
pub fn salvage(inputs: &Inputs) -> NodeConfig {
    build(&mut Values::collect(inputs.clone()), inputs)
}

/// Reads all values. Whatever is missing or not valid is added to the problems, and replaced.
fn build(values: &mut Values, inputs: &Inputs) -> NodeConfig {
    let host_name = &inputs.host_name;
    let has_all_roles = all_roles::is_all_roles(values);
    let role = role(values);
    let node_id = node_id(values, host_name);
    let host = host(values);
    let port = port(values);
    let advertise = advertise(values, &host, port, inputs);
    if has_all_roles {
        all_roles::check_addresses(values, &host, advertise.as_ref());
    }
    let join = read_join_addresses(values, &host);
    let (peers, cluster) = neighbours(values, advertise.as_ref(), &host, !join.is_empty());
    let data_dir = data_dir(values, role, node_id.as_deref(), host_name, port);
    if role == Some(Role::Lock) && !has_all_roles {
        // It does not use Redis, and may not have its secret.
        values.forget_unreadable(Key::RedisPasswordFile, Key::RedisUsername);
    }
    let redis = redis(values);
    // With all roles, validate the store for the cache, which supports the fewest Redis setups.
    let store = store(values, if has_all_roles { Some(Role::Cache) } else { role }, redis.as_ref());
    let count_from = count_from(values);
    let timers = timers(values);
    let cache = cache(values);
    let security = security(values, &host);
    values.tell_hidden();
    let limits = limits(values, peers.len());
    let (lock_delay_ms, lock_wound_grace_ms) = lock_timers(values);
    let log_format = log_format(values);
    let log_level = log_level(values);
    let metrics_addr = metrics_addr(values, (&host, port), security.is_closed());

    NodeConfig {
        node_id: node_id.unwrap_or_default(),
        role: role.unwrap_or(Role::Lock),
        has_all_roles,
        host,
        port: port.unwrap_or_default(),
        resp_public_address: resp_public_address(values),
        advertise: advertise.as_ref().map(Address::to_string).unwrap_or_default(),
        join,
        peers: peers.iter().map(Address::to_string).collect(),
        cluster: cluster.iter().map(Address::to_string).collect(),
        absolute_names: absolute_names(values),
        data_dir,
        store,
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
