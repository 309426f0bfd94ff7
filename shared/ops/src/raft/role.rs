//! The parameter that selects a Raft group.

use clap::{Args, ValueEnum};
use dsync_core::node::Role;

use crate::Parameters;
use crate::parameters::word_parameters;

/// Selects a Raft group.
#[derive(Debug, Clone, Copy, Args, Parameters)]
pub struct OfRole {
    /// Role of the Raft group [default: that of the node or file, else the lock nodes]
    #[arg(long, value_name = "ROLE")]
    #[param(about = "Role of the Raft group [default: that of the named node, else lock]")]
    role: Option<RoleArg>,
}

impl OfRole {
    /// Returns the role, if the caller specified one.
    pub fn role(self) -> Option<Role> {
        self.role.map(Role::from)
    }
}

/// Roles whose nodes can have a Raft group.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum RoleArg {
    /// The lock nodes.
    Lock,
    /// The queue nodes with `STORE=raft`.
    Queue,
    /// The cache nodes.
    Cache,
}

word_parameters!(RoleArg);

impl From<RoleArg> for Role {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Lock => Self::Lock,
            RoleArg::Queue => Self::Queue,
            RoleArg::Cache => Self::Cache,
        }
    }
}
