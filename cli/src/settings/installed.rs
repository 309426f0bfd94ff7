//! The last default of `dsctl`: the cluster that `/etc/dsync` describes.

use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::time::Duration;

use dsync_core::config::installed::{NODE_FILE, PREVIOUS_SECRET_FILE, SECRET_FILE};
use dsync_core::config::{DEFAULT_PORT, EnvFile};
use dsync_ops::parse;

use super::access::Access;
use super::{env_file, node_file};

/// The first port of each role of `dsd dev` and of the nine-node Compose stack.
const DEV_PORTS: [u16; 3] = [9001, 7001, 8001];

/// The node file of this machine.
#[derive(Debug)]
pub(crate) struct Installed(EnvFile);

impl Installed {
    /// Reads the file. Returns `None` if there is none, or a development cluster runs on this machine.
    pub(crate) fn find() -> Option<Self> {
        let file = node_file::read(NODE_FILE).file;
        let listens = |port: &u16| {
            TcpStream::connect_timeout(
                &(Ipv4Addr::LOCALHOST, *port).into(),
                Duration::from_millis(100),
            )
            .is_ok()
        };
        (!file.lines.is_empty() && !DEV_PORTS.iter().all(listens)).then_some(Self(file))
    }

    /// Returns a setting of the node, as it runs under the systemd unit.
    pub(crate) fn setting(&self, key: &str) -> Option<String> {
        let line =
            self.0.lines.iter().rfind(|line| line.key == key && !line.value.trim().is_empty());
        let of_unit =
            key == "CLUSTER_SECRET_PREVIOUS_FILE" && Path::new(PREVIOUS_SECRET_FILE).exists();
        line.map(|line| line.value.trim())
            .or(of_unit.then_some(PREVIOUS_SECRET_FILE))
            .map(str::to_owned)
    }

    /// The addresses in `JOIN`.
    pub(crate) fn machines(&self) -> Vec<String> {
        self.setting("JOIN").and_then(|list| parse::endpoints(&list).ok()).unwrap_or_default()
    }

    /// The same after the local node, which may have been added later.
    pub(super) fn endpoints(&self) -> Vec<String> {
        let port = self.setting("NODE_PORT").unwrap_or_else(|| DEFAULT_PORT.to_string());
        let own =
            env_file::with_port(env_file::reachable(self.setting("NODE_HOST").as_deref()), &port);
        let mut all = self.machines();
        all.retain(|address| *address != own);
        all.insert(0, own);
        all
    }

    /// The access that the secret gives, if this user can read it and the endpoints belong to this cluster.
    /// Other endpoints may be those of a cluster without TLS.
    pub(super) fn access_to(&self, endpoints: &[String]) -> Option<Access> {
        // A script whose token is missing must not become an admin.
        if std::env::var_os("DSCTL_TOKEN").is_some() {
            return None;
        }
        let own = self.endpoints();
        endpoints
            .iter()
            .find(|address| own.contains(&address.replace("localhost:", "127.0.0.1:")))?;
        Access::of_node(&|key| self.setting(key)).ok()?
    }

    /// Explains why a command did not use the secret of this machine, if it ran with other access.
    pub(crate) fn advice(&self, used: Option<&Access>) -> Option<String> {
        let Ok(own) = Access::of_node(&|key| self.setting(key)) else {
            return used.is_none().then(|| {
                "this user cannot read the cluster's secret: run dsctl as root".to_owned()
            });
        };
        let own = own?;
        if std::env::var_os("DSCTL_TOKEN").is_some() {
            return Some(
                "DSCTL_TOKEN is set: to use the cluster's secret, unset it and DSCTL_AUTHORITY"
                    .to_owned(),
            );
        }
        let is_current =
            used.is_some_and(|used| own.authorities.iter().any(|it| used.authorities.contains(it)));
        (!is_current).then(|| {
            format!(
                "to use the current secret of this machine, run `dsctl init --secret {SECRET_FILE}`"
            )
        })
    }
}
