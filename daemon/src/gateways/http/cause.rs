//! The JSON representation of an error's cause. Client programs match on these names.

use dsync_core::protocol::error::Cause;
use dsync_core::redis::errors::{KnownError, RedisFailure};
use schemars::JsonSchema;
use serde::Serialize;

/// The cause of an error. Later versions may add kinds.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[schemars(rename = "Cause")]
pub(super) enum CauseDocument<'a> {
    /// The nodes of a role have no leader.
    NoLeader {
        /// `lock`, `queue` or `cache`.
        role: &'a str,
    },
    /// A node cannot reach a majority of its group. Retry on another node.
    CutOff {
        /// The NODE_ID of the node that is cut off.
        node: &'a str,
    },
    /// The node is stopping. Retry on another node.
    Stopping,
    /// The node cannot use its Redis.
    Redis {
        /// The kind of failure, such as `unreachable` or `out_of_memory`.
        #[schemars(with = "String")]
        error: KnownError,
        /// The Redis server, usually as `host:port`.
        server: &'a str,
    },
    /// An invalidation stopped halfway.
    PartlyInvalidated {
        /// Number of keys deleted so far.
        deleted: u64,
    },
    /// It is unknown whether the upgrade was finished.
    FormatInDoubt,
    /// A restore was interrupted, and changed nothing.
    RestoreInterrupted,
    /// The route does not accept this parameter.
    UnknownParameter {
        /// The name of the parameter.
        name: &'a str,
    },
    /// No route has this path.
    NoRoute {
        /// The path that the node received.
        path: &'a str,
    },
    /// This attempt was delayed for too long, for example in a frozen node, and was not executed.
    Expired,
}

impl<'a> From<&'a Cause> for CauseDocument<'a> {
    fn from(cause: &'a Cause) -> Self {
        match cause {
            Cause::NoLeader { role } => Self::NoLeader { role: role.as_str() },
            Cause::CutOff { node } => Self::CutOff { node },
            Cause::Stopping => Self::Stopping,
            Cause::Redis(RedisFailure { kind, server }) => Self::Redis { error: *kind, server },
            Cause::PartlyInvalidated { deleted } => Self::PartlyInvalidated { deleted: *deleted },
            Cause::FormatInDoubt => Self::FormatInDoubt,
            Cause::RestoreInterrupted => Self::RestoreInterrupted,
            Cause::UnknownParameter { name } => Self::UnknownParameter { name },
            Cause::NoRoute { path } => Self::NoRoute { path },
            Cause::Expired => Self::Expired,
        }
    }
}
