//! The doctor's probes, for which a node sends the same requests as a client.

use crate::compat::record::Record;
use crate::node::Role;
use crate::protocol::error::{Cause, CausedFault};

/// The name of the lock, its owner and the queue that probes use. Their keys add `/NODE_ID`.
pub const PROBE_NAME: &str = "dsync:doctor";

/// Returns whether `name` is one that probes use. Listings and events omit such names.
pub fn is_probe_name(name: &str) -> bool {
    name.strip_prefix(PROBE_NAME).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Asks a node to test a role by sending the same requests as a client.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct ProbeRequest {
    /// The role to test.
    pub role: Role,
    /// The timeout of the probe, at most 5 s.
    pub within_ms: u64,
}

/// The result of a probe: the error that a client would have received, if any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct ProbeReport {
    fault: Option<crate::Fault>,
    #[record(tag = 1, since = 4)]
    cause: Option<Cause>,
}

impl ProbeReport {
    /// Creates a report from the probe's error, or from `None` if the probe succeeded.
    pub fn new(fault: Option<CausedFault>) -> Self {
        let cause = fault.as_ref().and_then(CausedFault::cause).cloned();
        Self { fault: fault.map(Into::into), cause }
    }

    /// Returns the probe's error, or `None` if the probe succeeded.
    pub fn into_fault(self) -> Option<CausedFault> {
        Some(CausedFault { cause: self.cause.map(Box::new), ..self.fault?.into() })
    }
}
