//! The calls between nodes.

use std::time::Duration;

use dsync_core::cache::op::Key;
use dsync_core::doctor::ExitReport;
use dsync_core::error::Fault;
use dsync_core::format::Rule;
use dsync_core::node::Hello;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::{CallError, PeerConnection, context, mismatch, start};
use crate::api::TokenNews;
use crate::dial::{ConnectError, dial};
use crate::net::Net;
use crate::peer::{
    CacheAnswer, CacheCall, CacheSender, Destination, PeerClient, PeerRequest, PeerResponse,
    RaftCall, RaftReply, ShutdownReason,
};
use crate::preamble::ClientHello;

impl PeerConnection {
    /// Connects to a node for Raft and greetings. `hail.plane` is `Peer` or `Bulk`.
    ///
    /// # Errors
    /// [`ConnectError`]; only the greeting was sent.
    ///
    /// # Cancel safety
    /// Cancel safe: no connection stays open.
    pub fn open<'a>(
        net: &'a Net,
        address: &'a str,
        client_hello: &'a ClientHello,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Self, ConnectError>> {
        // Boxed here, it is compiled here alone, and not in every crate that awaits it.
        let opening = async move {
            let greeted = dial(net, address, client_hello, limit).await?;
            Ok(start(address, greeted, client_hello.plane, PeerClient::new))
        };
        opening.boxed()
    }

    fn ask(
        &self,
        request: PeerRequest,
        limit: Duration,
    ) -> impl Future<Output = Result<PeerResponse, CallError>> {
        self.call(limit, self.stub.call(context(limit), request))
    }

    /// Exchanges greetings with another node.
    ///
    /// # Errors
    /// [`CallError`]; the inner [`Fault`] is the other node's own.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn hello(
        &self,
        from: Hello,
        limit: Duration,
    ) -> Result<Result<Hello, Fault>, CallError> {
        let response = self.ask(PeerRequest::Hello { from }, limit).await?;
        if let PeerResponse::Hello(reply) = response { Ok(reply) } else { Err(mismatch()) }
    }

    /// Makes a Raft call.
    ///
    /// # Errors
    /// [`CallError`]; the inner [`Fault`] is the other node's own.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call at the node, but it may have been executed.
    #[doc(hidden)]
    pub async fn raft(
        &self,
        to: Destination,
        call: RaftCall,
        limit: Duration,
    ) -> Result<Result<RaftReply, Fault>, CallError> {
        let response = self.ask(PeerRequest::Raft { to, call }, limit).await?;
        if let PeerResponse::Raft(reply) = response { Ok(reply) } else { Err(mismatch()) }
    }

    /// Makes a call between cache nodes.
    ///
    /// # Errors
    /// [`CallError`]; the inner [`Fault`] is the other node's own.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call at the node, but it may have been executed.
    #[doc(hidden)]
    pub async fn cache(
        &self,
        from: CacheSender,
        call: CacheCall,
        limit: Duration,
    ) -> Result<Result<CacheAnswer, Fault>, CallError> {
        let response = self.ask(PeerRequest::Cache { from, call }, limit).await?;
        if let PeerResponse::Cache(reply) = response { Ok(reply) } else { Err(mismatch()) }
    }

    /// Reports why this node stops.
    ///
    /// # Errors
    /// [`CallError`]; `Unreadable`: the node runs an earlier version, and nothing was sent.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn ends(
        &self,
        exit: ExitReport,
        limit: Duration,
    ) -> Result<Result<(), Fault>, CallError> {
        if !self.format().has(Rule::ShutdownNotices) {
            return Err(CallError::Unreadable("it runs an earlier version".to_owned()));
        }
        let request = match ShutdownReason::try_from(&exit) {
            Err(fault) => return Ok(Err(fault.into())),
            Ok(words) if !self.format().has(Rule::StructuredReports) => PeerRequest::Ends { words },
            Ok(_) => PeerRequest::Exits { exit },
        };
        let (PeerResponse::Ends(reply) | PeerResponse::Exits(reply)) =
            self.ask(request, limit).await?
        else {
            return Err(mismatch());
        };
        Ok(reply)
    }

    /// Compares the tokens of the cluster.
    ///
    /// # Errors
    /// [`CallError`]; `Unreadable`: it runs an earlier version.
    #[doc(hidden)]
    pub async fn tokens(
        &self,
        news: TokenNews,
        limit: Duration,
    ) -> Result<Result<TokenNews, Fault>, CallError> {
        if !self.format().has(Rule::ClusterTokens) {
            return Err(CallError::Unreadable("it runs an earlier version".to_owned()));
        }
        let response = self.ask(PeerRequest::Tokens { news }, limit).await?;
        if let PeerResponse::Tokens(reply) = response { Ok(reply) } else { Err(mismatch()) }
    }

    /// Returns the last key that a `SCAN` cursor has passed, if the other node issued it.
    ///
    /// # Errors
    /// [`CallError`]; `Unreadable` if the node runs an earlier version.
    #[doc(hidden)]
    pub async fn scan_cursor(
        &self,
        cursor: u64,
        limit: Duration,
    ) -> Result<Result<Option<Key>, Fault>, CallError> {
        if !self.format().has(Rule::ScanCursorLookup) {
            return Err(CallError::Unreadable("it runs an earlier version".to_owned()));
        }
        let response = self.ask(PeerRequest::ScanCursor { cursor }, limit).await?;
        if let PeerResponse::ScanCursor(reply) = response { Ok(reply) } else { Err(mismatch()) }
    }
}
