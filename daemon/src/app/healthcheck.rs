//! Checks whether the configured node is alive, or whether it serves requests.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, NodeInfo, RequestHeader};
use dsync::net::{Net, TcpNetwork};
use dsync::preamble::{ClientHello, Plane};
use dsync::{CallError, ConnectError, NodeConnection};
use dsync_core::Fault;
use dsync_core::config::{AUTO, NodeConfig};

use crate::app::args::HealthcheckArgs;
use crate::app::{config, exit, report};
use crate::node::CATCHING_UP;
use crate::security::Security;

/// Timeout for connecting, including the handshake. The request then has the same timeout.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The state in which a node serves requests.
const SERVING: &str = "serving";

/// Why a node is not healthy.
#[derive(Debug, thiserror::Error)]
pub enum Unhealthy {
    /// No `dsd` process answers at the node's address.
    #[error(transparent)]
    Unreachable(#[from] ConnectError),
    /// A different node than the configured one answers at the address.
    #[error("{address}: node {found} answers instead of {expected}; one of them has a wrong port")]
    Other {
        /// The address that was checked.
        address: String,
        /// The configured `NODE_ID`.
        expected: String,
        /// The `NODE_ID` that answered.
        found: String,
    },
    /// The node accepts connections but does not answer the request.
    #[error("the node accepts connections but does not answer: {0}")]
    Silent(#[from] CallError),
    /// The node cannot report its state.
    #[error("the node cannot report its state: {0}")]
    Refuses(#[from] Fault),
    /// The node sent an unexpected answer.
    #[error("the node sent an unexpected answer; does it run another version?")]
    Odd,
    /// The node is alive but does not serve requests.
    #[error("not ready: {state}{problems}")]
    NotReady {
        /// The state that the node reports.
        state: String,
        /// The node's problems, preceded by a colon, or an empty string.
        problems: String,
    },
}

/// Runs the check, prints problems to stderr, and returns the exit code: 0 healthy, 1 unhealthy, 78
/// if the configuration has no valid address.
pub fn run(args: &HealthcheckArgs) -> ExitCode {
    let loaded = match config::check_address(&args.env_file, args.flags()) {
        Ok(loaded) => loaded,
        Err(refused) => {
            report::print_failure(refused);
            return exit::CONFIG.into();
        }
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            report::print_failure(format_args!("cannot start the runtime: {error}"));
            return exit::INTERNAL.into();
        }
    };
    let plain: Net = Arc::new(TcpNetwork);
    let net = match Security::open(&loaded.config) {
        Ok(Some(security)) => security.wrap_network_in_tls(plain),
        Ok(None) => plain,
        Err(why) => {
            report::print_failure(why);
            return exit::CONFIG.into();
        }
    };
    match runtime.block_on(check_node_health(&net, &loaded.config, args.ready)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(unhealthy) => {
            report::print_failure(unhealthy);
            exit::UNHEALTHY.into()
        }
    }
}

/// Checks the configured node; with `ready`, also whether it serves requests. Takes at most 4 s.
///
/// # Errors
/// [`Unhealthy`].
///
/// # Cancel safety
/// Cancel safe: no connection stays open.
pub async fn check_node_health(
    net: &Net,
    config: &NodeConfig,
    ready: bool,
) -> Result<(), Unhealthy> {
    let address = config.local_dial_address();
    let hello = ClientHello {
        plane: Plane::Client,
        id: "healthcheck".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        auth: None,
    };
    let connection = NodeConnection::open(net, &address, &hello, TIMEOUT).await?;
    let found = connection.greeting().id.clone();
    if config.node_id != AUTO && found != config.node_id {
        return Err(Unhealthy::Other { address, expected: config.node_id.clone(), found });
    }
    if !ready {
        return Ok(());
    }
    let head = RequestHeader { target: Some(found), ..RequestHeader::default() };
    let answer = connection.admin(head, AdminRequest::NodeInfo, TIMEOUT).await?;
    let AdminReply::Node(info) = answer.result? else { return Err(Unhealthy::Odd) };
    // A node that is catching up counts as ready, because it needs time and a restart would not
    // help.
    if [SERVING, CATCHING_UP].contains(&&*info.state) {
        Ok(())
    } else {
        Err(not_ready_error(&info))
    }
}

fn not_ready_error(info: &NodeInfo) -> Unhealthy {
    let separator = if info.problems.is_empty() { "" } else { ": " };
    let problems = format!("{separator}{}", info.problems.join("; "));
    Unhealthy::NotReady { state: info.state.clone(), problems }
}
