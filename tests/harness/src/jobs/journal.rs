//! Records what the clients of a queue did and observed, and checks it against the queue's
//! guarantees.
//!
//! All times are on the client's clock. A lease requested at `sent` began between then and the
//! answer, so the job was certainly leased from the answer until `sent + lease`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dsync_core::queue::{Outcome, Receipt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The resolution of the store's clock. A delay or lease may seem shorter by this much on a finer
/// clock.
const TICK: Duration = Duration::from_millis(1);

/// A delivery as its consumer saw it.
#[derive(Debug, Clone)]
struct Delivered {
    token: u64,
    attempt: u32,
    received: Instant,
    /// The job was certainly leased until this time, unless it was settled earlier.
    leased_until: Instant,
    /// When the first command that may have ended the lease was sent.
    settled: Option<Instant>,
}

#[derive(Debug, Clone, Default)]
struct Job {
    payload: Vec<u8>,
    max_attempts: u32,
    /// Whether the push was acknowledged.
    pushed: bool,
    not_before: Option<Instant>,
    delivered: Vec<Delivered>,
    /// The tokens of the acknowledgements that were answered with `done`.
    acked: BTreeSet<u64>,
    /// Whether the answer to an acknowledgement was lost.
    maybe_acked: bool,
    /// Number of nacks and rejects that were answered with `dead`.
    died: u32,
}

/// The record of all jobs of one queue, shared by its clients.
#[derive(Debug, Default)]
pub struct Journal {
    jobs: Mutex<BTreeMap<String, Job>>,
    /// The jobs that the first reply to each request delivered, by request id.
    replies: Mutex<BTreeMap<u128, Vec<Receipt>>>,
    broken: Mutex<Vec<String>>,
}

/// The counts and violations of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// Jobs whose push was acknowledged.
    pub pushed: usize,
    /// Jobs acknowledged by a consumer.
    pub acked: usize,
    /// The total number of deliveries.
    pub deliveries: usize,
    /// Jobs that were delivered more than once.
    pub again: usize,
    /// Descriptions of the guarantees that were violated.
    pub broken: Vec<String>,
}

impl Journal {
    fn add_violation(&self, what: String) {
        self.broken.lock().push(what);
    }

    /// Records that a job is about to be pushed.
    pub fn record_push_start(&self, id: &str, payload: &[u8], max_attempts: u32, delay: Duration) {
        let job = Job {
            payload: payload.to_vec(),
            max_attempts,
            not_before: Some(Instant::now() + delay),
            ..Job::default()
        };
        if self.jobs.lock().insert(id.to_owned(), job).is_some() {
            self.add_violation(format!("the test pushed {id} twice"));
        }
    }

    /// Records that the push of a job was acknowledged.
    pub fn record_push_confirmed(&self, id: &str) {
        if let Some(job) = self.jobs.lock().get_mut(id) {
            job.pushed = true;
        }
    }

    /// Records a delivery. `lease_from` is the time at which the pop was sent and the lease that it
    /// requested.
    pub fn record_delivery(
        &self,
        id: &str,
        token: u64,
        attempt: u32,
        payload: &[u8],
        lease_from: (Instant, Duration),
    ) {
        let (sent, lease) = lease_from;
        let now = Instant::now();
        let mut jobs = self.jobs.lock();
        let Some(job) = jobs.get_mut(id) else {
            drop(jobs);
            return self.add_violation(format!("Q2: {id} was delivered and never pushed"));
        };
        if job.payload != payload {
            self.add_violation(format!("Q2: the payload of {id} came back changed"));
        }
        if job.max_attempts > 0 && attempt > job.max_attempts {
            self.add_violation(format!(
                "Q6: {id} was delivered {attempt} times of {}",
                job.max_attempts
            ));
        }
        let early = job.not_before.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        if early >= TICK {
            self.add_violation(format!("Q7: {id} was delivered {early:?} too early"));
        }
        if !job.acked.is_empty() {
            self.add_violation(format!("Q5: {id} was delivered after it was acknowledged"));
        }
        // The same delivery is reported twice if the answer to a pop was lost and the pop was
        // retried.
        if !job.delivered.iter().any(|one| one.token == token) {
            let leased_until = sent + lease.saturating_sub(TICK);
            let one = Delivered { token, attempt, received: now, leased_until, settled: None };
            job.delivered.push(one);
        }
    }

    /// Records that a command that ends this lease is about to be sent.
    pub fn record_settlement_start(&self, id: &str, token: u64) {
        let now = Instant::now();
        if let Some(job) = self.jobs.lock().get_mut(id) {
            for one in job.delivered.iter_mut().filter(|one| one.token == token) {
                one.settled.get_or_insert(now);
            }
        }
    }

    /// Records that the lease was extended to at least `until`.
    pub fn record_extension(&self, id: &str, token: u64, until: Instant) {
        if let Some(job) = self.jobs.lock().get_mut(id) {
            for one in job.delivered.iter_mut().filter(|one| one.token == token) {
                one.leased_until = one.leased_until.max(until - TICK);
            }
        }
    }

    /// Records the answer to an acknowledgement sent at `sent`. `done` is false if the receipt was
    /// stale.
    pub fn record_ack(&self, id: &str, token: u64, sent: Instant, done: bool) {
        let mut jobs = self.jobs.lock();
        let Some(job) = jobs.get_mut(id) else { return };
        if !done {
            return;
        }
        let newer = job.delivered.iter().any(|one| one.token > token && one.received < sent);
        job.acked.insert(token);
        let twice = job.acked.len() > 1;
        drop(jobs);
        if newer {
            self.add_violation(format!("Q4: an old receipt of {id} was accepted"));
        }
        if twice {
            self.add_violation(format!("Q9: {id} was acknowledged under two receipts"));
        }
    }

    /// Records that the outcome of an acknowledgement is unknown.
    pub fn record_unconfirmed_ack(&self, id: &str) {
        if let Some(job) = self.jobs.lock().get_mut(id) {
            job.maybe_acked = true;
        }
    }

    /// Records that a nack or reject turned the job into a dead letter.
    pub fn record_dead_letter(&self, id: &str) {
        if let Some(job) = self.jobs.lock().get_mut(id) {
            job.died += 1;
        }
    }

    /// Records the reply to one copy of a request. A request takes effect at most once, so all its
    /// copies must deliver the same jobs.
    pub fn record_reply(&self, request: u128, outcome: &Outcome) {
        let Outcome::Popped(popped) = outcome else { return };
        let jobs = super::test_client::receipts(&popped.jobs);
        let first = self.replies.lock().entry(request).or_insert_with(|| jobs.clone()).clone();
        if first != jobs {
            self.add_violation(format!("request {request} took {first:?}, and then {jobs:?}"));
        }
    }

    /// Returns the number of jobs that were pushed and not yet acknowledged.
    pub fn open(&self) -> usize {
        let jobs = self.jobs.lock();
        jobs.values().filter(|job| job.pushed && job.acked.is_empty() && !job.maybe_acked).count()
    }

    /// Checks the whole run, once the queue holds only the dead letters in `dead`. `faults` says
    /// whether anything was killed or partitioned during the run.
    pub fn check_guarantees(&self, dead: &BTreeSet<String>, faults: bool) -> Findings {
        let jobs = self.jobs.lock();
        let mut broken = self.broken.lock().clone();
        let mut findings = Findings::default();
        for (id, job) in &*jobs {
            findings.pushed += usize::from(job.pushed);
            findings.acked += usize::from(!job.acked.is_empty());
            findings.deliveries += job.delivered.len();
            findings.again += usize::from(job.delivered.len() > 1);
            let done = !job.acked.is_empty() || job.maybe_acked;
            let is_dead = dead.contains(id);
            if job.pushed && !done && !is_dead {
                broken.push(format!("Q1: {id} is lost: {job:?}"));
            }
            if is_dead && !job.acked.is_empty() {
                broken.push(format!("Q6: {id} was acknowledged and is dead"));
            }
            if job.died > 1 {
                broken.push(format!("Q6: {id} died {} times", job.died));
            }
            broken.extend(overlapping_leases(id, &job.delivered));
            if !faults && job.delivered.iter().filter(|one| one.attempt == 1).count() > 1 {
                broken.push(format!("Q8: {id} was delivered twice without a fault"));
            }
        }
        broken.extend(
            dead.iter()
                .filter(|id| !jobs.contains_key(*id))
                .map(|id| format!("Q2: {id} is dead and was never pushed")),
        );
        findings.broken = broken;
        findings
    }
}

/// Reports two deliveries of one job whose leases certainly overlapped.
fn overlapping_leases(id: &str, delivered: &[Delivered]) -> Option<String> {
    let mut sorted: Vec<&Delivered> = delivered.iter().collect();
    sorted.sort_by_key(|one| one.token);
    sorted.windows(2).find_map(|pair| {
        let [first, second] = pair else { return None };
        let until = first.settled.map_or(first.leased_until, |at| at.min(first.leased_until));
        (second.received < until).then(|| {
            format!(
                "Q3: {id} was leased twice at one time, tokens {} and {}",
                first.token, second.token
            )
        })
    })
}
