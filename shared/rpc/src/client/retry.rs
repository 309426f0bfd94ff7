//! Retries a call, and fails over to other nodes, until it gets an answer or times out.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync_core::access::any_token_hint;
use dsync_core::node::Role;
use dsync_core::problem::{Absence, DialClass};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::unknown_outcome::UnknownOutcome;
use dsync_core::time::{ExponentialBackoff, millis};
use dsync_core::{Code, Effect};
use tokio::time::Instant;

use super::link::{Link, PooledConnection};
use super::route::Routes;
use super::{Client, DEFAULT_TIMEOUT, GivesUp};
use crate::api::{Affinity, NodeAnswer, RequestHeader, Rules, ServiceRequest};
use crate::connection::CallError;
use crate::dial::{Class, ConnectError, format_rounded_ms};

/// Maximum timeout of a call.
pub(super) const DAY: Duration = Duration::from_hours(24);
/// How long a node may take for a request that does not wait, before another node is asked.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the first retry; it doubles for each further one.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Maximum pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Minimum remaining time that is needed to start another attempt.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(100);
/// The number of failed connections to a load balancer after which a fail-fast client gives up.
const BALANCED_TRIES: usize = 3;

/// Why an attempt gave no answer.
#[derive(Debug)]
pub(super) enum AttemptError {
    /// No connection could be opened.
    Connect(ConnectError),
    /// A connection was open, but the call got no reply.
    Call(CallError),
}

/// Whether a call returns a node's answer or tries again.
pub(super) enum Verdict<T> {
    Final(NodeAnswer<T>),
    Again(NodeAnswer<T>),
    /// The endpoint cannot reach the request's role, so the call should try another endpoint.
    TryOtherEndpoint,
}

/// The retry state of one call, which is kept across its attempts.
pub(super) struct CallInProgress<'a> {
    client: &'a Client,
    rules: Rules,
    /// The resource that the request is about, which selects the node to try first.
    pub(super) affinity: Option<Affinity>,
    head: RequestHeader,
    timeout: Duration,
    begun: Instant,
    /// When the last attempt was sent, counted from `begun`.
    sent: Duration,
    /// Tracks whether an attempt may have been executed, which shortens the call's timeout.
    unknown_outcome: UnknownOutcome,
    /// The number of failed attempts so far, which selects the next link to try.
    pub(super) turn: usize,
    /// The pause before the next attempt after every link was tried.
    backoff: ExponentialBackoff,
    /// The last connection error of each endpoint.
    failures: Vec<ConnectError>,
    /// The endpoints that reported that they cannot reach the request's role.
    pub(super) excluded: Vec<String>,
    /// The last refusal by a node that was reached.
    refusal: Option<CausedFault>,
    /// The address and the error of an attempt that may have been executed, if there was one.
    in_doubt: Option<String>,
    /// Addresses at which a connection broke once. It may have been an old connection, and the node
    /// may be running again.
    broke: Vec<String>,
    /// The timeout of the next attempt, excluding its wait. It applies only if there is another
    /// node to try.
    attempt_timeout: Duration,
    /// Whether the last failure may affect only one node behind a load balancer, so that
    /// reconnecting may help.
    may_redial: bool,
}

impl<'a> CallInProgress<'a> {
    pub(super) fn new(
        client: &'a Client,
        request: &impl ServiceRequest,
        head: RequestHeader,
        timeout: Duration,
    ) -> Self {
        let rules = request.rules();
        let default = client.timeout.unwrap_or(DEFAULT_TIMEOUT) + rules.wait;
        let timeout = if timeout.is_zero() { default } else { timeout };
        Self {
            client,
            rules,
            affinity: request.affinity(),
            head,
            timeout,
            begun: Instant::now(),
            sent: Duration::ZERO,
            unknown_outcome: UnknownOutcome::new(rules.known_for()),
            turn: 0,
            backoff: ExponentialBackoff::new(PAUSE_MIN, PAUSE_MAX),
            failures: Vec::new(),
            excluded: Vec::new(),
            refusal: None,
            in_doubt: None,
            broke: Vec::new(),
            attempt_timeout: ATTEMPT_TIMEOUT + request.extra_time(),
            may_redial: false,
        }
    }

    fn time_left(&self) -> Duration {
        // Timeouts longer than a day are capped at a day.
        self.unknown_outcome.deadline(self.timeout.min(DAY)).saturating_sub(self.begun.elapsed())
    }

    /// Records that the last attempt may have been executed.
    fn record_unknown_outcome(&mut self, why: String) {
        self.unknown_outcome.record_failed_attempt(self.sent, &CausedFault::unknown(why.as_str()));
        self.in_doubt = Some(why);
    }

    /// Connects to any endpoint that answers, unless a connection is already open. If all endpoints
    /// fail, returns the error of each.
    pub(super) async fn connect_any(&self) -> Result<(), Vec<ConnectError>> {
        let routes = &self.client.routes;
        routes.connect_any(self.affinity, routes.config.connect_timeout.min(self.time_left())).await
    }

    pub(super) async fn attempt<R: ServiceRequest>(
        &mut self,
        link: &Arc<Link>,
        request: &R,
    ) -> Result<NodeAnswer<R::Reply>, AttemptError> {
        let routes = &self.client.routes;
        let limit = routes.config.connect_timeout.min(self.time_left());
        let lane = match self.role() {
            Some(role) => {
                link.get_connection_for_role(routes, role, self.rules.is_wait(), limit).await
            }
            None => link.get_connection(routes, self.rules.is_wait(), limit).await,
        };
        let lane = lane.map_err(AttemptError::Connect)?;
        let left = self.time_left();
        if left.is_zero() && self.in_doubt.is_some() {
            // The process was paused, or connecting used up the time.
            return Err(AttemptError::Call(CallError::NotSent));
        }
        self.sent = self.begun.elapsed();
        // If there are other nodes to try, one attempt may use only a part of the timeout.
        let hurries = !self.rules.is_slow && routes.has_alternative_node(self.affinity);
        let attempt_timeout = self.client.write_timeout(self.attempt_timeout);
        let limit = if hurries { left.min(self.rules.wait + attempt_timeout) } else { left };
        let result = lane.connection.send(self.head.clone(), request.clone(), limit).await;
        match result {
            Ok(answer) => {
                self.record_latency(answer.result.as_ref().err());
                if answer.result.is_ok()
                    && let Err(error) =
                        self.check_cluster(link, &lane, &answer.served_by, &answer.address).await
                {
                    let fault = CausedFault::new(Code::WrongCluster, error.to_string());
                    return Ok(NodeAnswer {
                        result: Err(fault.hint("check the endpoints")),
                        ..answer
                    });
                }
                let is_stuck =
                    |fault: &CausedFault| matches!(fault.code, Code::Unavailable | Code::Timeout);
                if routes.may_be_balanced() && answer.result.as_ref().is_err_and(is_stuck) {
                    // This node may be cut off from the others, or need more time than it had.
                    link.retire(&lane);
                    if self.begun.elapsed().saturating_sub(self.sent) > limit / 2 {
                        self.attempt_timeout = (self.attempt_timeout * 2).min(DAY);
                    }
                }
                let asked = lane.connection.greeting().id.as_str();
                if let Some(affinity) = self.affinity
                    && self.head.target.is_none()
                    && (answer.served_by != asked
                        || !self.excluded.is_empty() && answer.result.is_ok())
                {
                    Routes::prefer_direct_route(
                        routes,
                        affinity,
                        &answer.served_by,
                        &answer.address,
                    );
                }
                Ok(answer)
            }
            Err(error) => {
                if matches!(error, CallError::TimedOut(_)) {
                    // The node may have died silently. Running requests may finish on the
                    // connection, but no new ones start.
                    link.retire(&lane);
                    if routes.may_be_balanced() {
                        // The endpoint may also be a single node on a slow network, so allow more
                        // time.
                        self.attempt_timeout = (self.attempt_timeout * 2).min(DAY);
                    }
                }
                Err(AttemptError::Call(error))
            }
        }
    }

    /// Records how long a write attempt took. Attempts without a reply are not recorded, because
    /// the node may be dead.
    fn record_latency(&self, fault: Option<&CausedFault>) {
        let is_plain_write =
            self.affinity.is_some() && !(self.rules.is_read() || self.rules.is_slow);
        // Record timeouts and successes, except successful long polls, whose duration includes an
        // unknown time spent waiting.
        let counts = fault.map_or(!self.rules.is_wait(), |fault| fault.code == Code::Timeout);
        if is_plain_write && counts {
            let took = self.begun.elapsed().saturating_sub(self.sent + self.rules.wait);
            let last_write_ms = &self.client.routes.last_write_ms;
            if fault.is_some() {
                // A timeout is only a lower bound, and the last attempt of a call may be very short.
                last_write_ms.fetch_max(millis(took), Ordering::Relaxed);
            } else {
                last_write_ms.store(millis(took), Ordering::Relaxed);
            }
        }
    }

    /// Returns the role that serves the request, or `None` if the request has no affinity, as admin
    /// requests do.
    fn role(&self) -> Option<Role> {
        self.affinity.map(|affinity| match affinity {
            Affinity::Locks => Role::Lock,
            Affinity::Queues(_) => Role::Queue,
            Affinity::Cache => Role::Cache,
        })
    }

    /// Checks the cluster of the node that answered, if its handshake did not report one.
    async fn check_cluster(
        &self,
        link: &Link,
        lane: &PooledConnection,
        node: &str,
        address: &str,
    ) -> Result<(), ConnectError> {
        let routes = &self.client.routes;
        let Some(role) = self.role() else { return Ok(()) };
        if lane.lacks_cluster(role) {
            // The node has joined a cluster since, and this client is bound to that cluster from
            // now on.
            let limit = routes.config.connect_timeout.min(self.time_left());
            match link.repeat_handshake(routes, false, limit).await {
                Err(error) if error.class == Class::WrongCluster => return Err(error),
                Ok(_) | Err(_) => {}
            }
        } else if lane.connection.greeting().role != role && routes.cluster(role).is_some() {
            routes.verify_node_cluster(node, address).await?;
        }
        Ok(())
    }

    pub(super) fn classify_answer<R: ServiceRequest>(
        &mut self,
        link: &Link,
        answer: NodeAnswer<R::Reply>,
    ) -> Verdict<R::Reply> {
        let Err(fault) = &answer.result else { return Verdict::Final(answer) };
        if fault.code == Code::WrongRole && R::IS_FOR_A_ROLE && self.head.target.is_none() {
            self.excluded.push(link.address().to_owned());
            if self.client.routes.config.endpoints.iter().all(|one| self.excluded.contains(one)) {
                return Verdict::Final(self.mark_uncertain(answer));
            }
            // If no other endpoint answers, report an outage rather than `WrongRole`, because an
            // unreachable endpoint may serve the role.
            self.refusal.get_or_insert_with(|| CausedFault::unavailable(fault.message.clone()));
            return Verdict::TryOtherEndpoint;
        }
        if !fault.retryable || fault.effect == Effect::Done {
            return Verdict::Final(answer);
        }
        if fault.effect == Effect::Unknown {
            self.record_unknown_outcome(format!("{}: {fault}", answer.served_by));
        }
        self.refusal = Some(fault.clone());
        Verdict::Again(answer)
    }

    /// Adjusts the final answer: if an earlier attempt may have been executed, the error must not
    /// claim that the request had no effect.
    pub(super) fn mark_uncertain<T>(&self, mut answer: NodeAnswer<T>) -> NodeAnswer<T> {
        if let (Err(fault), Some(unknown_outcome)) = (&mut answer.result, &self.in_doubt)
            && fault.effect == Effect::None
        {
            fault.effect = Effect::Unknown;
            let id = self.head.request_id;
            write!(
                fault.message,
                " (an earlier attempt of request {id:032x} failed: {unknown_outcome})"
            )
            .unwrap_or_default();
        }
        answer
    }

    pub(super) fn record_connect_error(&mut self, error: ConnectError) {
        if !self.client.routes.config.endpoints.contains(&error.address) {
            return;
        }
        self.may_redial = self.client.routes.may_be_balanced()
            && matches!(error.class, Class::Reset | Class::Busy | Class::NoCluster)
            && self.turn + 1 < BALANCED_TRIES;
        match self.failures.iter_mut().find(|old| old.address == error.address) {
            Some(old) => *old = error,
            None => self.failures.push(error),
        }
    }

    /// Records that the request was sent, but no reply arrived.
    pub(super) fn record_missing_reply(&mut self, link: &Link, error: &CallError) {
        let address = link.address().to_owned();
        if !self.rules.is_read() {
            self.record_unknown_outcome(format!("{address}: {error}"));
            return;
        }
        let lost = matches!(error, CallError::Lost(_));
        if lost && !self.broke.contains(&address) {
            self.broke.push(address);
            return;
        }
        let class = if lost { Class::Reset } else { Class::Timeout };
        let detail = error.to_string();
        let elapsed = self.begun.elapsed();
        self.record_connect_error(ConnectError { address, class, detail, node: None, elapsed });
        // The attempt was given only part of the timeout, so another node behind a load balancer
        // may still answer.
        self.may_redial |= !lost && self.client.routes.may_be_balanced();
    }

    /// Returns whether the call should stop retrying before its timeout.
    pub(super) fn should_give_up(&self) -> bool {
        let has_failed = |address: &String| {
            self.excluded.contains(address) || self.failures.iter().any(|it| it.address == *address)
        };
        let all_failed = self.client.routes.config.endpoints.iter().all(has_failed);
        let hopeless = self.failures.iter().all(|error| error.class.is_wrong());
        let gives_up = match self.client.gives_up {
            GivesUp::Never => false,
            GivesUp::IfAllRefuse => {
                let refuse = self.failures.iter().all(|error| error.class == Class::Refused);
                refuse && self.refusal.is_none()
            }
            GivesUp::IfAllFail => !self.may_redial,
        };
        all_failed && self.in_doubt.is_none() && (hopeless || gives_up)
    }

    /// Waits for the next attempt; returns false if there is no time for one. Another link is tried
    /// immediately; after all were tried, there is a pause.
    pub(super) async fn wait_before_retry(&mut self) -> bool {
        self.turn += 1;
        // An attempt that cannot be answered in time would only make the outcome unknown.
        let left = self.time_left().saturating_sub(ATTEMPT_TIME_MIN);
        if left.is_zero() {
            return false;
        }
        if self.turn.is_multiple_of(self.client.routes.config.endpoints.len().max(1)) {
            if left <= self.backoff.current() {
                return false;
            }
            tokio::time::sleep(self.backoff.advance()).await;
        }
        true
    }

    pub(super) fn build_final_fault(self) -> CausedFault {
        if let Some(unknown_outcome) = self.in_doubt {
            let id = self.head.request_id;
            let hint = if self.unknown_outcome.may_repeat(self.begun.elapsed() + ATTEMPT_TIMEOUT) {
                "retry with the same request id to learn the outcome"
            } else {
                "check the outcome before retrying: the cluster may not recognize the request id"
            };
            let mut message =
                format!("request {id:032x} may have taken effect ({unknown_outcome})");
            let mut hint = hint.to_owned();
            // A short last attempt must not hide what a node has answered to an earlier one.
            if let Some(reply) = self.refusal.as_ref().filter(|it| !message.contains(&it.message)) {
                message = format!("{}; {message}", reply.message);
                hint = reply.hint.as_ref().map_or(hint.clone(), |own| format!("{own}; {hint}"));
            }
            let reply = self.refusal.filter(|reply| reply.effect == Effect::Unknown);
            let cause = reply.and_then(|reply| reply.cause);
            return CausedFault { cause, ..CausedFault::unknown(message).hint(hint) };
        }
        match self.refusal {
            Some(refusal) => refused_fault(refusal, &self.failures),
            None => unreachable_fault(&self.failures, self.timeout),
        }
    }
}

pub(super) fn no_endpoints_fault() -> CausedFault {
    CausedFault::new(Code::InvalidArgument, "no endpoints given").hint("specify nodes as HOST:PORT")
}

/// Builds the fault for a refusal by a reachable node. The connection errors of other endpoints are
/// less important, so they are appended to the message.
fn refused_fault(mut refusal: CausedFault, failures: &[ConnectError]) -> CausedFault {
    for (i, failure) in failures.iter().enumerate() {
        let sep = if i == 0 { "; not reached: " } else { "; " };
        write!(refusal.message, "{sep}{failure}").unwrap_or_default();
    }
    refusal
}

/// Returns a `Denied` fault if the failure is caused by credentials or TLS. Such a failure is more
/// useful to report than other nodes being down.
fn access_denied_fault(failure: &ConnectError) -> Option<CausedFault> {
    let new_token = any_token_hint();
    let hint = match failure.class {
        Class::Denied => new_token.as_str(),
        Class::Secret => {
            "the credentials belong to another cluster: check --context and DSCTL_AUTHORITY"
        }
        Class::Plain => "the nodes do not use TLS: connect without a context (--context -)",
        Class::Clock => "check the clocks of this machine and of the node",
        Class::Parse
        | Class::Dns
        | Class::Refused
        | Class::Timeout
        | Class::Unreachable
        | Class::Reset
        | Class::Silent
        | Class::Redis
        | Class::Http
        | Class::Tls
        | Class::Foreign
        | Class::Version
        | Class::WrongCluster
        | Class::Busy
        | Class::NoCluster
        | Class::Ok => return None,
    };
    Some(CausedFault::new(Code::Denied, failure.to_string()).hint(hint))
}

/// Returns the advice for the endpoint that came closest to answering.
fn unreachable_hint(failures: &[ConnectError]) -> String {
    if failures.iter().any(|one| one.class == Class::NoCluster) {
        return "the node's log and `dsctl doctor` say what it waits for".to_owned();
    }
    let absence = |failure: &ConnectError| {
        // This class also covers a request that was sent but not answered.
        let class = DialClass::parse(failure.class.as_str()).filter(|it| *it != DialClass::Timeout);
        Absence::from_dial_class(class?).filter(|it| *it != Absence::Refused)
    };
    let closest = failures.iter().filter_map(|one| Some((absence(one)?, &one.address))).min();
    match closest {
        Some((absence, address)) => absence.advice(address),
        None if failures.iter().any(|one| one.class == Class::Timeout) => {
            "the node may be overloaded or suspended, its machine may be off, or a firewall may \
             drop the packets; `dsctl doctor` tells these apart"
                .to_owned()
        }
        None => "check that dsd is running at that address, or run `dsctl doctor`".to_owned(),
    }
}

/// Builds one fault that lists the connection error of every endpoint.
fn unreachable_fault(failures: &[ConnectError], timeout: Duration) -> CausedFault {
    if let Some(fault) = failures.iter().find_map(access_denied_fault) {
        return fault;
    }
    let mut text = match failures {
        [] => format!("no connection within {}", format_rounded_ms(timeout)),
        [only] => only.to_string(),
        [..] => "no node could be reached".to_owned(),
    };
    if failures.len() > 1 {
        for (i, failure) in failures.iter().enumerate() {
            let sep = if i == 0 { ": " } else { "; " };
            write!(text, "{sep}{failure}").unwrap_or_default();
        }
    }
    let any = |class| failures.iter().any(|failure| failure.class == class);
    let all_wrong = !failures.is_empty() && failures.iter().all(|f| f.class.is_wrong());
    if !all_wrong {
        return CausedFault::unavailable(text).hint(unreachable_hint(failures));
    }
    if any(Class::WrongCluster) {
        return CausedFault::new(Code::WrongCluster, text).hint("check the endpoints");
    }
    if any(Class::Version) {
        return CausedFault::new(Code::Incompatible, text)
            .hint("upgrade the client or the node, whichever is older");
    }
    if failures.iter().all(|f| f.class == Class::Parse) {
        return CausedFault::new(Code::InvalidArgument, text)
            .hint("write each endpoint as HOST:PORT");
    }
    CausedFault::new(Code::Incompatible, text)
        .hint("check the endpoints: each must be the host and port of a dsd")
}

#[cfg(test)]
mod tests;
