//! Which connection settings a command needs.

/// Which connection settings a command needs. The others are not read, so that an error in them
/// cannot make the command fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SettingsScope {
    /// The command does not connect to a cluster.
    None,
    /// The command only stores the endpoints given by a flag or an environment variable.
    Named,
    /// The command uses the cluster if it can connect, but also works without it.
    Perhaps,
    /// The command needs a connection to the cluster.
    Cluster,
}
