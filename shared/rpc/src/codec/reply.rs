//! Gives the codec access to the error and the optional fields of a reply.

use dsync_core::protocol::error::CausedFault;
use serde::Serialize;

use crate::api::{NodeAnswer, NodeResponse, ReplyFields};
use crate::peer::PeerResponse;

/// A reply of any service.
pub trait Reply: Serialize {
    /// Returns a reply of the same kind whose result is `fault`. Used to replace a reply that is
    /// too large to send.
    #[must_use]
    fn with_fault(&self, fault: CausedFault) -> Self;

    /// Returns the reply's error, or `None` if the request succeeded.
    fn fault_mut(&mut self) -> Option<&mut CausedFault>;

    /// Returns the reply's optional fields, if its service supports them.
    fn fields_mut(&mut self) -> Option<&mut ReplyFields> {
        None
    }
}

fn answer_with_fault<T>(answer: &NodeAnswer<T>, fault: CausedFault) -> NodeAnswer<T> {
    NodeAnswer::new(answer.served_by.clone(), answer.address.clone(), Err(fault))
}

impl Reply for NodeResponse {
    fn with_fault(&self, fault: CausedFault) -> Self {
        match self {
            Self::Lock(answer) => Self::Lock(answer_with_fault(answer, fault)),
            Self::Admin(answer) => Self::Admin(answer_with_fault(answer, fault)),
            Self::Queue(answer) => Self::Queue(answer_with_fault(answer, fault)),
            Self::Cache(answer) => Self::Cache(answer_with_fault(answer, fault)),
        }
    }

    fn fault_mut(&mut self) -> Option<&mut CausedFault> {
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
    fn with_fault(&self, fault: CausedFault) -> Self {
        Self::new(R::with_fault(self, fault))
    }

    fn fault_mut(&mut self) -> Option<&mut CausedFault> {
        R::fault_mut(self)
    }

    fn fields_mut(&mut self) -> Option<&mut ReplyFields> {
        R::fields_mut(self)
    }
}

impl Reply for PeerResponse {
    fn with_fault(&self, fault: CausedFault) -> Self {
        match self {
            Self::Hello(_) => Self::Hello(Err(fault)),
            Self::Raft(_) => Self::Raft(Err(fault)),
            Self::Cache(_) => Self::Cache(Err(fault)),
            Self::Exits(_) => Self::Exits(Err(fault)),
            Self::Tokens(_) => Self::Tokens(Err(fault)),
            Self::ScanCursor(_) => Self::ScanCursor(Err(fault)),
            Self::FollowUp(_) => Self::FollowUp(Err(fault)),
        }
    }

    fn fault_mut(&mut self) -> Option<&mut CausedFault> {
        match self {
            Self::Hello(result) => result.as_mut().err(),
            Self::Raft(result) => result.as_mut().err(),
            Self::Cache(result) => result.as_mut().err(),
            Self::Exits(result) | Self::FollowUp(result) => result.as_mut().err(),
            Self::Tokens(result) => result.as_mut().err(),
            Self::ScanCursor(result) => result.as_mut().err(),
        }
    }
}
