//! Information about this node and about addresses.

use std::time::Duration;

use dsync::api::{DialReport, NodeInfo, Setting};
use dsync::preamble::Plane as HailPlane;
use dsync_core::compat::format::pending_upgrade_message;
use dsync_core::config::Key;
use dsync_ops::human::millis;

use super::RoleService;
use crate::cluster::directory::OwnHello;
use crate::security;

/// Timeout of a requested connection check.
const DIAL_CHECK: Duration = Duration::from_secs(1);

/// The state of a node that hears its leader but still lacks part of the log. While a node is in
/// this state, no other node should be stopped.
pub const CATCHING_UP: &str = "catching-up";

/// True if NODE_ADVERTISE is not set, so that the advertised address is only a guess.
pub(super) fn guesses_address(settings: &[Setting]) -> bool {
    let advertise = settings.iter().find(|setting| setting.key == Key::NodeAdvertise.name());
    advertise.is_some_and(|setting| setting.source == "default")
}

impl RoleService {
    /// Checks whether this node can reach an address.
    pub(super) async fn dial_check(&self, address: &str) -> DialReport {
        let hail = OwnHello::new(&self.parts.me.config.node_id).client_hello(HailPlane::Client);
        let mut report = dsync::dial::check(&self.parts.net, address, &hail, DIAL_CHECK).await;
        if report.node.is_none()
            && let Some(words) = self.parts.discovery.shutdown_reason(address)
        {
            report.detail = format!("{}; {words}", report.detail);
        }
        report
    }

    /// Returns the state of this node.
    pub(super) async fn info(&self) -> NodeInfo {
        let parts = &*self.parts;
        let me = &parts.me;
        let hello = self.own_hello().await;
        let mut problems: Vec<String> =
            self.problems_with_ages().into_iter().map(|one| one.what.message).collect();
        let pending_format = match parts.storage.raft() {
            Some(raft) => raft.pending_format().await,
            None => None,
        };
        problems.extend(pending_format.map(pending_upgrade_message));
        // A node that lost its data first receives the log, and only then votes; until then, do not
        // count on it.
        let votes = hello.voters.is_empty()
            || hello.voters.iter().any(|(_, voter)| *voter == hello.raft_id);
        let state = match (hello.initialized && votes, parts.storage.is_available()) {
            (false, _) => "forming",
            (true, false) => parts.storage.unavailable_state_name(),
            (true, true) if parts.role.not_ready_reason().is_some() => "joining",
            (true, true) if !parts.storage.has_caught_up() => CATCHING_UP,
            (true, true) => "serving",
        };
        let mut settings =
            security::settings_with_token_status(&me.settings, parts.security.as_deref()).await;
        settings.extend(self.peers_as_setting());
        NodeInfo {
            node: me.config.node_id.clone(),
            role: me.config.role,
            address: me.config.advertise.clone(),
            listen: me.config.listen_address(),
            version: hello.version,
            cluster: hello.cluster,
            incarnation: me.incarnation,
            uptime_ms: millis(me.started.elapsed()),
            state: state.to_owned(),
            problems,
            pending_format,
            settings,
            peers: parts.discovery.peer_views(),
            warnings: parts.telemetry.recent.warnings(),
            connections: u32::try_from(parts.counters.read().clients).unwrap_or(u32::MAX),
            pid: std::process::id(),
        }
    }
}
