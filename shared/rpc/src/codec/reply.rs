//! What the codec knows of a reply: its error, and its optional fields.

use dsync_core::error::Fault;
use serde::Serialize;

use crate::api::{NodeAnswer, NodeResponse, ReplyFields};
use crate::peer::PeerResponse;

/// A reply of any service.
pub trait Reply: Serialize {
    /// The same reply with `fault` as its result, for one that is too large.
    #[must_use]
    fn with_fault(&self, fault: Fault) -> Self;

    /// Its error, if it is one.
    fn fault_mut(&mut self) -> Option<&mut Fault>;

    /// Its optional fields, if its service has any.
    fn fields_mut(&mut self) -> Option<&mut ReplyFields> {
        None
    }
}

fn faulty<T>(answer: &NodeAnswer<T>, fault: Fault) -> NodeAnswer<T> {
    NodeAnswer::new(answer.served_by.clone(), answer.address.clone(), Err(fault))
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

    fn fields_mut(&mut self) -> Option<&mut ReplyFields> {
        Some(match self {
            Self::Lock(answer) => &mut answer.fields,
            Self::Admin(answer) => &mut answer.fields,
            Self::Queue(answer) => &mut answer.fields,
            Self::Cache(answer) => &mut answer.fields,
        })
    }
}

impl<R: Reply> Reply for Box<R> {
    fn with_fault(&self, fault: Fault) -> Self {
        Self::new(R::with_fault(self, fault))
    }

    fn fault_mut(&mut self) -> Option<&mut Fault> {
        R::fault_mut(self)
    }

    fn fields_mut(&mut self) -> Option<&mut ReplyFields> {
        R::fields_mut(self)
    }
}

impl Reply for PeerResponse {
    fn with_fault(&self, fault: Fault) -> Self {
        match self {
            Self::Hello(_) => Self::Hello(Err(fault)),
            Self::Raft(_) => Self::Raft(Err(fault)),
            Self::Cache(_) => Self::Cache(Err(fault)),
            Self::Ends(_) => Self::Ends(Err(fault)),
            Self::Exits(_) => Self::Exits(Err(fault)),
            Self::Tokens(_) => Self::Tokens(Err(fault)),
            Self::ScanCursor(_) => Self::ScanCursor(Err(fault)),
        }
    }

    fn fault_mut(&mut self) -> Option<&mut Fault> {
        match self {
            Self::Hello(result) => result.as_mut().err(),
            Self::Raft(result) => result.as_mut().err(),
            Self::Cache(result) => result.as_mut().err(),
            Self::Ends(result) | Self::Exits(result) => result.as_mut().err(),
            Self::Tokens(result) => result.as_mut().err(),
            Self::ScanCursor(result) => result.as_mut().err(),
        }
    }
}
