//! Records why elections started and how they ended, for logs and status reports.

use std::collections::VecDeque;
use std::sync::Arc;

use dsync::peer::RaftReply;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::logs::NodeEvent;
use dsync_core::raft::slow_disks::transfer_head_start;
use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

use crate::telemetry::{ElectionReason, Metrics};

/// Number of election start times that are kept for computing the rate per minute.
const HISTORY_LEN: usize = 256;
/// A round without a majority is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The elections that this node took part in.
#[derive(Debug)]
pub struct Elections {
    inner: Mutex<Inner>,
    node: String,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct Inner {
    begun: VecDeque<Instant>,
    round: Option<Round>,
    last: Option<String>,
    is_stopping: bool,
    /// The term whose leader is handing over, and until when this node lets the target campaign alone.
    transfer: Option<(u64, Instant)>,
}

/// One round of vote requests.
#[derive(Debug)]
struct Round {
    term: u64,
    pre: bool,
    why: String,
    answers: VecMap<String, String>,
    /// Number of requests that have neither been answered nor timed out.
    in_flight: usize,
    said: Instant,
}

impl Round {
    fn describe(&self) -> String {
        let answers: Vec<String> =
            self.answers.iter().map(|(node, said)| format!("{node} {said}")).collect();
        let kind = if self.pre { "pre-vote" } else { "election" };
        let answers =
            if answers.is_empty() { "no answer yet".to_owned() } else { answers.join(", ") };
        format!("{kind} for term {} because {}: {answers}", self.term, self.why)
    }
}

impl Elections {
    /// Creates an empty history. Elections are counted in `metrics`.
    pub(crate) fn new(node: &str, metrics: Arc<Metrics>) -> Self {
        Self { inner: Mutex::default(), node: node.to_owned(), metrics }
    }

    /// Records that the leader of `term` is handing over to another node.
    pub(crate) fn defer_to_transfer(&self, term: u64, own_sync: Duration) {
        self.inner.lock().transfer = Some((term, Instant::now() + transfer_head_start(own_sync)));
    }

    /// Returns whether the target of a transfer in `term` may still be preparing its election.
    pub(crate) fn awaits_transfer(&self, term: u64) -> bool {
        self.inner
            .lock()
            .transfer
            .is_some_and(|(from, until)| from == term && Instant::now() < until)
    }

    /// Records that this node requests votes; `why` is computed once per round.
    pub(crate) fn record_vote_request(
        &self,
        term: u64,
        pre: bool,
        why: impl FnOnce() -> (ElectionReason, String),
    ) {
        let mut inner = self.inner.lock();
        if let Some(round) = inner.round.as_mut().filter(|r| r.term == term && r.pre == pre) {
            round.in_flight += 1;
            self.warn_if_no_majority(round);
            return;
        }
        let (mut reason, why) = why();
        if let Some(round) = inner.round.take_if(|round| round.pre == pre) {
            reason = ElectionReason::NoWinner;
            inner.last = Some(self.log_failed_round(&round));
        }
        tracing::info!(node = self.node, term, pre_vote = pre, reason = %why, "election begins");
        let answers = VecMap::new();
        let said = Instant::now();
        inner.round = Some(Round { term, pre, why, answers, in_flight: 1, said });
        if !pre {
            self.metrics.record_election(reason);
            if inner.begun.len() == HISTORY_LEN {
                inner.begun.pop_front();
            }
            inner.begun.push_back(Instant::now());
        }
    }

    /// Logs a rate-limited warning while vote requests are repeated in the same term without a
    /// majority.
    fn warn_if_no_majority(&self, round: &mut Round) {
        if round.said.elapsed() > LOG_INTERVAL && !round.answers.is_empty() {
            round.said = Instant::now();
            let term = round.term;
            let text = round.describe();
            tracing::warn!(node = self.node, term, "cannot get votes from a majority: {text}");
        }
    }

    fn log_failed_round(&self, round: &Round) -> String {
        let text = round.describe();
        tracing::warn!(node = self.node, term = round.term, "election failed: {text}");
        format!("{text} (failed)")
    }

    /// Records the answer of a peer, or its failure.
    pub(crate) fn record_vote_reply(
        &self,
        term: u64,
        pre: bool,
        node: &str,
        answer: Result<&RaftReply, String>,
    ) {
        let said = match answer {
            Ok(RaftReply::Voted { granted: true, .. }) => "granted".to_owned(),
            Ok(RaftReply::Voted { vote, .. }) => {
                format!("refused (it is in term {})", vote.term)
            }
            Ok(_) => "gave an unexpected reply".to_owned(),
            Err(why) => format!("did not answer ({why})"),
        };
        let mut inner = self.inner.lock();
        if let Some(round) = inner.round.as_mut()
            && round.term == term
            && round.pre == pre
        {
            round.in_flight = round.in_flight.saturating_sub(1);
            round.answers.insert(node.to_owned(), said);
        }
    }

    /// Returns whether this node is a candidate in `term` and still has vote requests in flight.
    pub(crate) fn has_vote_requests_in_flight(&self, term: u64) -> bool {
        let inner = self.inner.lock();
        inner.round.as_ref().is_some_and(|it| !it.pre && it.term == term && it.in_flight > 0)
    }

    /// Records that this node is stopping. If it won an election now, the others would need another
    /// one.
    pub(crate) fn stop_campaigning(&self) {
        self.inner.lock().is_stopping = true;
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.inner.lock().is_stopping
    }

    /// Ends the current round of voting, and logs that `leader` was elected.
    pub(crate) fn record_leader(&self, leader: &str, term: u64) {
        let mut inner = self.inner.lock();
        let text = match inner.round.take() {
            Some(round) => format!("{}; {leader} leads term {term}", round.describe()),
            None => format!("{leader} leads term {term}"),
        };
        let event = NodeEvent::LeaderChanged;
        tracing::info!(%event, node = self.node, term, leader, "leader elected: {text}");
        inner.last = Some(text);
    }

    /// Returns the number of elections that this node started in the last minute.
    pub fn count_in_last_minute(&self) -> u32 {
        let inner = self.inner.lock();
        let recent = inner.begun.iter().filter(|at| at.elapsed() < Duration::from_secs(60)).count();
        u32::try_from(recent).unwrap_or(u32::MAX)
    }

    /// Describes the current or last election.
    pub fn describe_latest(&self) -> Option<String> {
        let inner = self.inner.lock();
        inner.round.as_ref().map(Round::describe).or_else(|| inner.last.clone())
    }
}
