//! Access to the latest log lines of a node.

use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, LOGS_WAIT_MAX_MS, LogPage, NodeAnswer, RequestHeader};
use dsync_core::protocol::error::CausedFault;
use tokio::time::Instant;

use super::RoleService;
use crate::telemetry::LogFilter;

impl RoleService {
    /// Returns log lines of this node; waits for the first one.
    pub(super) async fn logs(&self, filter: LogFilter, wait_ms: u64, until: Instant) -> LogPage {
        let me = &self.parts.me;
        let wait = Duration::from_millis(wait_ms.min(LOGS_WAIT_MAX_MS));
        let until = until.min(Instant::now() + wait);
        let lines = self.parts.telemetry.recent.lines();
        let node = &me.config.node_id;
        let page = tokio::select! {
            page = lines.page(node, filter, until) => page,
            // This includes the last line, which says that the node is stopping.
            () = self.parts.stop.cancelled() => lines.page(node, filter, Instant::now()).await,
        };
        LogPage { incarnation: me.incarnation, ..page }
    }

    /// Serves a request that may wait for log lines. A wait at another node ends when this node
    /// stops, so that it does not delay the stop.
    pub(super) async fn serve_logs(
        &self,
        head: &RequestHeader,
        request: AdminRequest,
        until: Instant,
    ) -> NodeAnswer<AdminReply> {
        let elsewhere = head.target.as_deref().is_some_and(|target| !self.is_local_target(target));
        tokio::select! {
            answer = self.serve_admin(head, request, until) => answer,
            () = self.parts.stop.cancelled(), if elsewhere => {
                let text = format!("{} is stopping", self.parts.me.name);
                self.parts.forwarder.wrap_local_result(Err(CausedFault::unavailable(text)))
            }
        }
    }
}
