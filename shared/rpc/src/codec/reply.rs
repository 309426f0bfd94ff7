//! What the codec knows of a reply: its error.

use dsync_core::error::{Cause, Fault};
use dsync_core::record::Record;
use serde::Serialize;

use crate::api::{NodeAnswer, NodeResponse};
use crate::peer::PeerResponse;

/// Follows a reply in its frame, unless it is empty.
#[derive(Debug, Default, Record)]
#[record(reply)]
pub(super) struct Trailer {
    /// The cause of the reply's error.
    #[record(tag = 1, since = 4)]
    pub(super) cause: Option<Box<Cause>>,
}

/// A reply of any service.
pub trait Reply: Serialize {
    /// The same reply with `fault` as its result, for one that is too large.
    #[must_use]
    fn with_fault(&self, fault: Fault) -> Self;

    /// Its error, if it is one.
    fn fault_mut(&mut self) -> Option<&mut Fault>;
}

fn faulty<T>(answer: &NodeAnswer<T>, fault: Fault) -> NodeAnswer<T> {
    NodeAnswer {
        served_by: answer.served_by.clone(),
        address: answer.address.clone(),
        result: Err(fault),
    }
}

impl Reply for NodeResponse {
    fn with_fault(&self, fault: Fault) -> Self {
        match self {
            Self::Lock(answer) => Self::Lock(faulty(answer, fault)),
            Self::Admin(answer) => Self::Admin(faulty(answer, fault)),
            Self::Queue(answer) => Self::Queue(faulty(answer, fault)),
            Self::Cache(answer) => Self::Cache(faulty(answer, fault)),
        }
    }

    fn fault_mut(&mut self) -> Option<&mut Fault> {
        match self {
            Self::Lock(answer) => answer.result.as_mut().err(),
            Self::Admin(answer) => answer.result.as_mut().err(),
            Self::Queue(answer) => answer.result.as_mut().err(),
            Self::Cache(answer) => answer.result.as_mut().err(),
        }
    }
}

impl<R: Reply> Reply for Box<R> {
    fn with_fault(&self, fault: Fault) -> Self {
        Self::new(R::with_fault(self, fault))
    }

    fn fault_mut(&mut self) -> Option<&mut Fault> {
        R::fault_mut(self)
    }
}

impl Reply for PeerResponse {
    fn with_fault(&self, fault: Fault) -> Self {
        match self {
            Self::Hello(_) => Self::Hello(Err(fault)),
            Self::Raft(_) => Self::Raft(Err(fault)),
            Self::Cache(_) => Self::Cache(Err(fault)),
            Self::Ends(_) => Self::Ends(Err(fault)),
        }
    }

    fn fault_mut(&mut self) -> Option<&mut Fault> {
        match self {
            Self::Hello(result) => result.as_mut().err(),
            Self::Raft(result) => result.as_mut().err(),
            Self::Cache(result) => result.as_mut().err(),
            Self::Ends(result) => result.as_mut().err(),
        }
    }
}
