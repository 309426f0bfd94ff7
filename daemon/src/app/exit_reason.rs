//! Records why a node exits, so that the doctor can report it.
//!
//! The reason is sent to the other nodes. It is also written to a file on this machine, in case no
//! other node is running or trusts this one.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsync::net::{Net, TcpNetwork};
use dsync::preamble::Plane;
use dsync_core::config::NodeConfig;
use dsync_core::logs::MASKED;
use dsync_core::problem::{Condition, DialClass, ExitReport, Explanation, UNNAMED};
use dsync_ops::doctor::notes;

use crate::app::bootstrap::network_for_role;
use crate::app::shutdown_notice::ShutdownNotice;
use crate::cluster::directory::OwnHello;
use crate::security::Security;
use crate::task::join_few;

/// Timeout for checking whether another process is using the node's port.
const PORT_CHECK_TIMEOUT: Duration = Duration::from_millis(200);

/// Records the exit reason locally and at the other nodes. Errors are ignored, because the reason
/// is already in the log.
pub(super) fn record_exit_reason(mut config: NodeConfig, why: Explanation) {
    let why = why.map_texts(|text| mask_missing_files(&config, text));
    if config.node_id.is_empty() {
        UNNAMED.clone_into(&mut config.node_id);
    }
    // The token file may be the cause of the exit, and connecting to other nodes does not need it.
    config.security.tokens_file = None;
    // Another node may hold our port. Its address was dropped from the peers as our own, so add it
    // back.
    if why.condition == (Condition::CannotListen { is_in_use: true }) {
        config.peers.push(config.local_dial_address());
    }
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return;
    };
    runtime.block_on(async {
        tokio::join!(write_exit_note(&config, &why), notify_peers(&config, &why))
    });
    // Do not wait for a DNS lookup that is still running.
    runtime.shutdown_background();
}

/// Removes the exit reason that an earlier process on `port` has recorded.
pub(super) fn remove_exit_reason(port: u16) {
    if let Some(file) = notes::exit_report_path(port) {
        drop(fs::remove_file(file));
    }
}

/// Masks the names of configured files that do not exist, because the operator may have entered a
/// secret instead of a path.
fn mask_missing_files(config: &NodeConfig, why: &str) -> String {
    let tls = config.security.tls.iter().flat_map(|tls| [&tls.ca, &tls.cert, &tls.key]);
    let tls = tls.chain(config.redis.iter().flat_map(|redis| &redis.tls_ca));
    let missing = tls.chain(&config.security.tokens_file).filter(|file| !Path::new(file).exists());
    missing.fold(why.to_owned(), |why, file| why.replace(file, MASKED))
}

async fn notify_peers(config: &NodeConfig, why: &Explanation) -> Option<()> {
    let net: Net = Arc::new(TcpNetwork);
    let secured =
        Security::open(config).ok()?.map(|security| security.wrap_network_in_tls(Arc::clone(&net)));
    let net = secured.unwrap_or(net);
    let notices = config
        .roles()
        .into_iter()
        .filter_map(|role| ShutdownNotice::for_node(&role, &network_for_role(&role, &net)));
    join_few(notices.map(async |notice| notice.send_exit_reason(why.clone()).await)).await;
    Some(())
}

async fn write_exit_note(config: &NodeConfig, why: &Explanation) -> Option<()> {
    let NodeConfig { node_id, role, advertise, port, .. } = config;
    let (net, hail): (Net, _) =
        (Arc::new(TcpNetwork), OwnHello::new(node_id).client_hello(Plane::Client));
    // Write no note if another process has the port, because the note would be mistaken for the
    // exit reason of that process.
    let there =
        dsync::dial::check(&net, &format!("127.0.0.1:{port}"), &hail, PORT_CHECK_TIMEOUT).await;
    (there.class == DialClass::Refused.as_str()).then_some(())?;
    notes::create_notes_directory();
    let node = node_id.clone();
    let address = advertise.clone();
    let reason = why.clone();
    let exit = ExitReport { node, role: *role, address, ms_ago: 0, reason };
    fs::write(notes::exit_report_path(*port)?, notes::encode(exit)?).ok()
}
