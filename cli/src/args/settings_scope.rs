//! What a command needs to know before it starts.

/// How much a command needs to know about reaching the cluster. What it does not need is not read,
/// so that a mistake there does not matter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SettingsScope {
    /// It does not connect to anything.
    None,
    /// It stores endpoints for later: those that a flag or a variable names.
    Named,
    /// It shows more if it can connect, but works without a connection too.
    Perhaps,
    /// It connects to the cluster.
    Cluster,
}
