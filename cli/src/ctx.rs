//! The context of every command: its settings, its output and its clients.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, Answer, LockReply, LockRequest, NodeAnswer};
use dsync::net::Net;
use dsync::{CallOptions, Client};
use dsync_core::Code;
use dsync_core::node::Role;
use dsync_core::protocol::error::CausedFault;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::connect;
use crate::error::{Failure, Result};
use crate::output::Output;
use crate::settings::Settings;
use crate::settings::context::Contexts;

/// The state of one invocation of `dsctl`: its settings, output, deadline and client.
#[derive(Debug)]
pub(crate) struct Ctx {
    pub(crate) settings: Settings,
    pub(crate) out: Output,
    /// Request id of this run.
    pub(crate) request_id: u128,
    until: Mutex<Instant>,
    net: OnceLock<Net>,
    client: OnceLock<Client>,
    /// Set once `dsctl` has begun to check that all endpoints belong to the same cluster, so that
    /// the check runs only once.
    agreed: AtomicBool,
}

impl Ctx {
    /// Creates the context of a command. Its timeout starts now.
    pub(crate) fn new(settings: Settings, out: Output) -> Self {
        let request_id = settings.request_id.unwrap_or_else(random_id);
        let until = Mutex::new(Instant::now() + settings.timeout);
        let net = OnceLock::new();
        let client = OnceLock::new();
        let agreed = AtomicBool::new(false);
        Self { settings, out, request_id, until, net, client, agreed }
    }

    /// Returns a fresh context with the same settings, a full timeout and new connections.
    pub(crate) fn fresh_copy(&self) -> Self {
        Self::new(self.settings.clone(), self.out.clone())
    }

    /// Returns the network, which also provides the clock for leases.
    pub(crate) fn net(&self) -> &Net {
        self.net.get_or_init(|| connect::network(self.settings.access.as_ref()))
    }

    /// Returns the client, created on first use.
    pub(crate) fn client(&self) -> &Client {
        self.client.get_or_init(|| {
            // Each run starts with another endpoint, so that the load is spread, and a node that
            // hangs does not delay every run.
            let mut endpoints = self.settings.endpoints.clone();
            let by = rand::random_range(0..endpoints.len().max(1));
            endpoints.rotate_left(by);
            let client = connect::fail_fast_client(self.net(), &endpoints, self.settings.timeout);
            match self.settings.context {
                Some((_, Some(locks))) => client.expect_cluster(Role::Lock, locks),
                Some(_) | None => client,
            }
        })
    }

    /// Saves the cluster id of the lock nodes in the context file. Errors are ignored.
    fn save_cluster_id(&self) {
        let Some((name, None)) = &self.settings.context else { return };
        let (Ok(file), Some(met)) =
            (self.settings.context_file(), self.client().cluster(Role::Lock))
        else {
            return;
        };
        let noted = Contexts::update_file(file, |contexts| {
            if let Some(context) = contexts.contexts.get_mut(name) {
                context.locks.get_or_insert_with(|| met.to_string());
            }
            Ok(())
        });
        drop(noted);
    }

    /// Extends the time limit by the time that the user wants to wait.
    pub(crate) fn extend_deadline(&self, by: Duration) {
        *self.until.lock() += by;
    }

    /// Restarts the time limit, for a command that runs until it is stopped.
    pub(crate) fn renew_time(&self) {
        *self.until.lock() = Instant::now() + self.settings.timeout;
    }

    /// Returns the time left until the command's deadline.
    pub(crate) fn time_left(&self) -> Duration {
        self.until.lock().saturating_duration_since(Instant::now())
    }

    /// Returns call options whose timeout is `within`, or the command's remaining time if that is
    /// shorter.
    pub(crate) fn call_options(&self, within: Duration, target: Option<String>) -> CallOptions {
        // A timeout of zero would select the library's default.
        let timeout = within.min(self.time_left()).max(Duration::from_millis(1));
        CallOptions { timeout, request_id: self.request_id, target }
    }

    /// Sends a request to the lock service with the normal timeout. The time added by `--wait` is
    /// not spent on finding a leader.
    pub(crate) async fn lock(&self, request: LockRequest) -> Result<Answer<LockReply>> {
        self.send_waiting_lock_request(request, Duration::ZERO).await
    }

    /// Sends a request that the lock service may hold for up to `wait` before it replies.
    pub(crate) async fn send_waiting_lock_request(
        &self,
        request: LockRequest,
        wait: Duration,
    ) -> Result<Answer<LockReply>> {
        let changes = matches!(request, LockRequest::Do(_));
        // If the context stores a cluster id, the client already rejects nodes of other clusters.
        let is_known = matches!(self.settings.context, Some((_, Some(_))));
        if changes && !is_known && !self.agreed.swap(true, Ordering::Relaxed) {
            self.client().agree().await?;
        }
        let options = self.call_options(self.settings.timeout + wait, None);
        let answer = self.convert_node_answer(self.client().call(request, &options).await)?;
        if changes {
            self.save_cluster_id();
        }
        Ok(answer)
    }

    /// Sends an admin request. `target` names the node that must answer it.
    pub(crate) async fn admin(
        &self,
        request: AdminRequest,
        target: Option<String>,
    ) -> Result<Answer<AdminReply>> {
        self.send_admin_request_via(self.client(), request, target).await
    }

    /// Sends an admin request through the given client instead of the command's own client.
    pub(crate) async fn send_admin_request_via(
        &self,
        client: &Client,
        request: AdminRequest,
        target: Option<String>,
    ) -> Result<Answer<AdminReply>> {
        let options = self.call_options(self.time_left(), target);
        // Nodes do not store request ids for admin requests.
        let answer = self.convert_node_answer(client.call(request, &options).await);
        answer.map_err(Failure::mark_unsafe_to_retry)
    }

    /// Turns a fault of dsctl or of the node into a failure with the request id.
    pub(crate) fn convert_node_answer<T>(
        &self,
        result: std::result::Result<NodeAnswer<T>, CausedFault>,
    ) -> Result<Answer<T>> {
        match result {
            Ok(NodeAnswer { result: Err(fault), .. }) | Err(fault) => {
                let other = fault.code == Code::WrongCluster;
                let failure = Failure::from(fault).with_request_id(self.request_id);
                let nodes = if self.settings.expected.is_empty() {
                    format!("-e {}", self.settings.endpoints.join(","))
                } else {
                    "--node-file FILE".to_owned()
                };
                Err(match &self.settings.context {
                    Some((name, Some(_))) if other => failure.hint(format!(
                        "context {name} belongs to another cluster; if the cluster was recreated, \
                         run: dsctl context add {name} {nodes}"
                    )),
                    Some(_) | None => failure,
                })
            }
            Ok(answer) => Ok(answer.into()),
        }
    }
}

/// Returns a random, nonzero request id.
pub(crate) fn random_id() -> u128 {
    rand::random::<u128>().max(1)
}

/// Returns the error for a reply that does not match its request, which means that the node runs
/// another version.
pub(crate) fn unexpected_reply_failure(served_by: &str) -> Failure {
    dsync_ops::Error::unexpected_reply(served_by).into()
}
