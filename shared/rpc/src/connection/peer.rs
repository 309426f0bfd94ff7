//! The calls that one node makes to another over a [`PeerConnection`].

use std::time::Duration;

use dsync_core::cache::op::Key;
use dsync_core::node::{ClusterId, Hello};
use dsync_core::problem::ExitReport;
use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::follow_ups::FollowUpNews;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::{CallError, PeerConnection, context, mismatched_reply_error, spawn_connection};
use crate::api::TokenNews;
use crate::dial::{ConnectError, dial};
use crate::net::Net;
use crate::peer::{
    CacheAnswer, CacheCall, Destination, PeerClient, PeerRequest, PeerResponse, RaftCall, RaftReply,
};
use crate::preamble::ClientHello;

impl PeerConnection {
    /// Connects to a node for Raft and discovery. `client_hello.plane` must be `Peer` or `Bulk`.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if connecting or the handshake fails. No request has been sent.
    ///
    /// # Cancel safety
    /// Cancel safe: no connection stays open.
    pub fn open<'a>(
        net: &'a Net,
        address: &'a str,
        client_hello: &'a ClientHello,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Self, ConnectError>> {
        // Boxing the future compiles it once, here, rather than in every crate that awaits it.
        let opening = async move {
            let greeted = dial(net, address, client_hello, limit).await?;
            Ok(spawn_connection(address, greeted, client_hello.plane, PeerClient::new))
        };
        opening.boxed()
    }

    fn send_request(
        &self,
        request: PeerRequest,
        limit: Duration,
    ) -> impl Future<Output = Result<PeerResponse, CallError>> {
        self.call(limit, self.stub.call(context(limit), request))
    }

    /// Exchanges discovery hellos with another node.
    ///
    /// # Errors
    /// Returns a [`CallError`] if there is no reply. The inner [`CausedFault`] is an error that the peer
    /// returned.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn hello(
        &self,
        from: Hello,
        limit: Duration,
    ) -> Result<Result<Hello, CausedFault>, CallError> {
        let response = self.send_request(PeerRequest::Hello { from }, limit).await?;
        if let PeerResponse::Hello(reply) = response {
            Ok(reply)
        } else {
            Err(mismatched_reply_error())
        }
    }

    /// Makes a Raft call.
    ///
    /// # Errors
    /// Returns a [`CallError`] if there is no reply. The inner [`CausedFault`] is an error that the peer
    /// returned.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call at the node, but it may have been executed.
    #[doc(hidden)]
    pub async fn raft(
        &self,
        to: Destination,
        call: RaftCall,
        limit: Duration,
    ) -> Result<Result<RaftReply, CausedFault>, CallError> {
        let response = self.send_request(PeerRequest::Raft { to, call }, limit).await?;
        if let PeerResponse::Raft(reply) = response {
            Ok(reply)
        } else {
            Err(mismatched_reply_error())
        }
    }

    /// Makes a call between cache nodes.
    ///
    /// # Errors
    /// Returns a [`CallError`] if there is no reply. The inner [`CausedFault`] is an error that the peer
    /// returned.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call at the node, but it may have been executed.
    #[doc(hidden)]
    pub async fn cache(
        &self,
        cluster: ClusterId,
        call: CacheCall,
        limit: Duration,
    ) -> Result<Result<CacheAnswer, CausedFault>, CallError> {
        let response = self.send_request(PeerRequest::Cache { cluster, call }, limit).await?;
        if let PeerResponse::Cache(reply) = response {
            Ok(reply)
        } else {
            Err(mismatched_reply_error())
        }
    }

    /// Reports to the peer why this node is exiting.
    ///
    /// # Errors
    /// Returns a [`CallError`] if there is no reply.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn exits(
        &self,
        exit: ExitReport,
        limit: Duration,
    ) -> Result<Result<(), CausedFault>, CallError> {
        let response = self.send_request(PeerRequest::Exits { exit }, limit).await?;
        if let PeerResponse::Exits(reply) = response {
            Ok(reply)
        } else {
            Err(mismatched_reply_error())
        }
    }

    /// Compares the cluster's access token list with the peer's copy.
    ///
    /// # Errors
    /// Returns a [`CallError`] if there is no reply.
    #[doc(hidden)]
    pub async fn tokens(
        &self,
        news: TokenNews,
        limit: Duration,
    ) -> Result<Result<TokenNews, CausedFault>, CallError> {
        let response = self.send_request(PeerRequest::Tokens { news }, limit).await?;
        if let PeerResponse::Tokens(reply) = response {
            Ok(reply)
        } else {
            Err(mismatched_reply_error())
        }
    }

    /// Returns the last key that a `SCAN` cursor has passed, if the other node issued it.
    ///
    /// # Errors
    /// Returns a [`CallError`] if there is no reply.
    #[doc(hidden)]
    pub async fn scan_cursor(
        &self,
        cursor: u64,
        limit: Duration,
    ) -> Result<Result<Option<Key>, CausedFault>, CallError> {
        let response = self.send_request(PeerRequest::ScanCursor { cursor }, limit).await?;
        if let PeerResponse::ScanCursor(reply) = response {
            Ok(reply)
        } else {
            Err(mismatched_reply_error())
        }
    }

    /// Reports that a task's follow-up was refused, or is no longer at risk.
    ///
    /// # Errors
    /// Returns a [`CallError`] if there is no reply.
    #[doc(hidden)]
    pub async fn follow_up(
        &self,
        news: FollowUpNews,
        limit: Duration,
    ) -> Result<Result<(), CausedFault>, CallError> {
        let response = self.send_request(PeerRequest::FollowUp { news }, limit).await?;
        if let PeerResponse::FollowUp(reply) = response {
            Ok(reply)
        } else {
            Err(mismatched_reply_error())
        }
    }
}
