//! Problems that a node reports, with their explanations and fixes. Every layer creates them, and
//! the doctor turns them into findings.

mod absence;
mod check_id;
mod dial;
mod explanation;
pub mod pace;
pub mod phrases;
mod probe;
mod redis;
mod report;
pub mod restarts;
pub mod slow_redis;

use serde::{Deserialize, Serialize};

pub use self::absence::Absence;
pub use self::check_id::CheckId;
pub use self::dial::{DialClass, LookUp};
pub use self::explanation::{Condition, Explanation, Fix, FixKind};
pub use self::probe::{PROBE_NAME, ProbeReport, ProbeRequest, is_probe_name};
pub use self::redis::{
    RedisClass, RedisObservation, suggest_fix_for_redis_error, suggest_redis_config_set,
};
pub use self::report::{
    ExitReport, NodeLoad, NodeReport, PEERS_IN_FORCE, PeerReport, Supervisor, UNNAMED,
};
use crate::compat::record::Record;

/// The component that a problem concerns, relative to the node that reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum About {
    /// The node itself.
    Node,
    /// The node's Redis server.
    Store,
    /// All nodes that have the same role.
    Group,
}

/// A problem that a running node reports.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Problem {
    /// The id of the failing check, such as `DS-RAFT-009`. It is sent as text, because a later
    /// version may have more checks.
    pub check: String,
    /// Whether the problem concerns the node, its store or its group.
    pub about: About,
    /// `true` for a failure, `false` for a warning.
    pub is_failure: bool,
    /// How long the node has had the problem.
    pub since_ms: u64,
    /// The description of the problem and its fix.
    #[record(nested)]
    pub what: Explanation,
}

impl Problem {
    /// Creates a failure that concerns the node itself.
    pub fn failure(check: CheckId, what: impl Into<Explanation>) -> Self {
        let check = check.to_string();
        let what = what.into();
        Self { check, about: About::Node, is_failure: true, since_ms: 0, what }
    }

    /// Creates a warning that concerns the node itself.
    pub fn warning(check: CheckId, what: impl Into<Explanation>) -> Self {
        Self { is_failure: false, ..Self::failure(check, what) }
    }

    /// Creates the problem of a node that is waiting for the other nodes of its role.
    pub fn waiting(what: impl Into<Explanation>) -> Self {
        Self::failure(CheckId::NodesServe, what).about(About::Group)
    }

    /// Creates the problem of a node that uses a different store than other nodes of its role.
    pub fn other_store(what: Explanation) -> Self {
        Self::failure(CheckId::SameRedis, what).about(About::Group)
    }

    /// Creates the problem of a node whose NODE_ID is taken by another node on the same store.
    pub fn name_taken(node: &str, address: &str) -> Self {
        let what =
            Explanation::new(format!("NODE_ID {node} is in use by a running node at {address}"));
        Self::duplicate_node_id(what.with_fix_in_message("give each node a unique NODE_ID"))
    }

    /// Creates the problem reported when two running nodes have the same NODE_ID.
    pub fn duplicate_node_id(what: Explanation) -> Self {
        Self::failure(CheckId::UniqueNodeId, what).about(About::Group)
    }

    /// Returns a problem if a certificate has expired or expires soon.
    ///
    /// The certificate is valid between `from` and `until`. These and `now` are in seconds; `date`
    /// is the expiry date to display.
    pub fn certificate_expiry(
        which: &str,
        date: &str,
        from: u64,
        until: u64,
        now: u64,
    ) -> Option<Self> {
        // Warn only in the last quarter of the lifetime: short-lived certificates are renewed
        // automatically, usually when a third is left.
        let notice = (until.saturating_sub(from) / 4).clamp(600, 14 * 86_400);
        let is_failure = now > until;
        let verb = if is_failure { "expired" } else { "expires" };
        let what = format!("{which} {verb} at {date}");
        let fix = format!("renew {which}; the node reloads it automatically");
        (now + notice > until).then(|| Self {
            is_failure,
            ..Self::failure(CheckId::CertificateValidity, what).fix(fix)
        })
    }

    /// Returns the failing check. One that this version does not know counts as the general check
    /// that nodes serve requests.
    pub fn check_id(&self) -> CheckId {
        CheckId::parse(&self.check).unwrap_or(CheckId::NodesServe)
    }

    /// Sets the subject of the problem.
    #[must_use]
    pub fn about(self, about: About) -> Self {
        Self { about, ..self }
    }

    /// Sets the fix.
    #[must_use]
    pub fn fix(self, fix: impl Into<Fix>) -> Self {
        Self { what: self.what.fix(fix), ..self }
    }
}
