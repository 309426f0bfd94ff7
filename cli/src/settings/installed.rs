//! Reads the installed node's configuration in `/etc/dsync`. `dsctl` falls back to that cluster if
//! the user specifies no other.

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

/// The configuration file of the node that is installed on this machine.
#[derive(Debug)]
pub(crate) struct Installed(EnvFile);

impl Installed {
    /// Reads the installed node file. Returns `None` if the file is missing, unreadable or empty.
    pub(crate) fn find() -> Option<Self> {
        let file = node_file::read(NODE_FILE).file;
        (!file.lines.is_empty()).then_some(Self(file))
    }

    /// Returns the value of a setting in the node file. As in the systemd unit,
    /// `CLUSTER_SECRET_PREVIOUS_FILE` has a default, which is returned if that file exists.
    pub(crate) fn setting(&self, key: &str) -> Option<String> {
        let line =
            self.0.lines.iter().rfind(|line| line.key == key && !line.value.trim().is_empty());
        let of_unit =
            key == "CLUSTER_SECRET_PREVIOUS_FILE" && Path::new(PREVIOUS_SECRET_FILE).exists();
        line.map(|line| line.value.trim())
            .or(of_unit.then_some(PREVIOUS_SECRET_FILE))
            .map(str::to_owned)
    }

    /// Returns the addresses in the `JOIN` setting.
    pub(crate) fn join_addresses(&self) -> Vec<String> {
        self.setting("JOIN").and_then(|list| parse::endpoints(&list).ok()).unwrap_or_default()
    }

    /// Returns the local node's address, followed by the `JOIN` addresses. The local node may be
    /// missing from `JOIN` if it was added later.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        let port = self.setting("NODE_PORT").unwrap_or_else(|| DEFAULT_PORT.to_string());
        let own = env_file::with_port(
            env_file::connectable_host(self.setting("NODE_HOST").as_deref()),
            &port,
        );
        let mut all = self.join_addresses();
        all.retain(|address| *address != own);
        all.insert(0, own);
        all
    }

    /// Returns credentials derived from the installed secret, if the user can read it and one of
    /// `endpoints` belongs to this cluster. Other endpoints may belong to a cluster without TLS.
    pub(super) fn credentials_for_endpoints(&self, endpoints: &[String]) -> Option<Access> {
        // If DSCTL_TOKEN is set but empty, a script must not fall back to admin rights.
        if std::env::var_os("DSCTL_TOKEN").is_some() {
            return None;
        }
        let own = self.endpoints();
        // A development cluster may have the port of the installed node, if that is stopped.
        if endpoints != own && is_dev_cluster_listening() {
            return None;
        }
        endpoints
            .iter()
            .find(|address| own.contains(&address.replace("localhost:", "127.0.0.1:")))?;
        Access::from_node_variables(&|key| self.setting(key)).ok()?
    }

    /// Returns a hint on how to use this machine's cluster secret, if the command ran with other
    /// credentials or none.
    pub(crate) fn access_hint(&self, used: Option<&Access>) -> Option<String> {
        let Ok(own) = Access::from_node_variables(&|key| self.setting(key)) else {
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

fn is_dev_cluster_listening() -> bool {
    DEV_PORTS.iter().all(|port| {
        TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, *port).into(), Duration::from_millis(100))
            .is_ok()
    })
}
