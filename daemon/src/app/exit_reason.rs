//! Leaves the reason why a node ends where the doctor finds it: at the other nodes, and on this machine, for
//! when no other node runs or would believe it.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsync::net::{Net, TcpNetwork};
use dsync::preamble::Plane;
use dsync_core::config::NodeConfig;
use dsync_core::doctor::{DialClass, ExitReport, UNNAMED};
use dsync_core::logs::MASKED;
use dsync_core::problem::{Condition, Explanation};
use dsync_ops::doctor::notes;

use crate::app::bootstrap::network_for_role;
use crate::app::shutdown_notice::ShutdownNotice;
use crate::cluster::directory::OwnHello;
use crate::security::Security;
use crate::task::join_few;

/// Timeout of the check whether another process has the port.
const LOOK: Duration = Duration::from_millis(200);

/// Leaves the reason. Whatever fails here is ignored: the reason is in the log already.
pub(super) fn leave(mut config: NodeConfig, why: Explanation) {
    let why = why.map_texts(|text| without_missing_files(&config, text));
    if config.node_id.is_empty() {
        UNNAMED.clone_into(&mut config.node_id);
    }
    // The list of tokens may be what is wrong, and a connection to a node does not need it.
    config.security.tokens_file = None;
    // The node whose port it has taken is no peer any more, because the address seemed to be its own.
    if why.condition == (Condition::CannotListen { is_in_use: true }) {
        config.peers.push(config.dial_self());
    }
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return;
    };
    runtime.block_on(async { tokio::join!(note(&config, &why), tell(&config, &why)) });
    // Does not wait for a name lookup that still runs.
    runtime.shutdown_background();
}

/// Removes the reason of an earlier process with that port.
pub(super) fn forget(port: u16) {
    if let Some(file) = notes::file(port) {
        drop(fs::remove_file(file));
    }
}

/// Makes the folder for notes, unless it is there.
pub(super) fn make_folder() {
    drop(notes::folder().map(|folder| DirBuilder::new().mode(0o700).create(folder)));
}

/// The name of a file that does not exist may be a secret that was meant to be in it.
fn without_missing_files(config: &NodeConfig, why: &str) -> String {
    let tls = config.security.tls.iter().flat_map(|tls| [&tls.ca, &tls.cert, &tls.key]);
    let tls = tls.chain(config.redis.iter().flat_map(|redis| &redis.tls_ca));
    let missing = tls.chain(&config.security.tokens_file).filter(|file| !Path::new(file).exists());
    missing.fold(why.to_owned(), |why, file| why.replace(file, MASKED))
}

async fn tell(config: &NodeConfig, why: &Explanation) -> Option<()> {
    let net: Net = Arc::new(TcpNetwork);
    let secured = Security::open(config).ok()?.map(|security| security.dialing(Arc::clone(&net)));
    let net = secured.unwrap_or(net);
    let notices = config
        .roles()
        .into_iter()
        .filter_map(|role| ShutdownNotice::of(&role, &network_for_role(&role, &net)));
    join_few(notices.map(async |notice| notice.tell(why.clone()).await)).await;
    Some(())
}

async fn note(config: &NodeConfig, why: &Explanation) -> Option<()> {
    let NodeConfig { node_id, role, advertise, port, .. } = config;
    let (net, hail): (Net, _) = (Arc::new(TcpNetwork), OwnHello::new(node_id).hail(Plane::Client));
    // If a process has the port, these words would be taken for its own when it ends.
    let there = dsync::dial::check(&net, &format!("127.0.0.1:{port}"), &hail, LOOK).await;
    (there.class == DialClass::Refused.as_str()).then_some(())?;
    make_folder();
    let node = node_id.clone();
    let address = advertise.clone();
    let reason = why.clone();
    let exit = ExitReport { node, role: *role, address, ms_ago: 0, reason };
    fs::write(notes::file(*port)?, notes::encode(exit)?).ok()
}
