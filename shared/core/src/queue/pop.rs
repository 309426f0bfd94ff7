//! Pop: delivers jobs on a lease within the limits, and returns the same jobs for a repeated
//! request.

use super::machine::Step;
use super::recent::Recent;
use super::state::{Bucket, Job, JobNo, JobState, Queue, StoredPop};
use super::{
    BATCH_BYTES_MAX, Delivery, Limits, POP_MEMORY_MS, Popped, Rate, Receipt, SWEEP_MAX, Settings,
};
use crate::compat::format::Format;
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// The options of a pop.
pub(super) struct PopOptions<'a> {
    pub(super) request: u128,
    pub(super) max: u32,
    pub(super) lease_ms: u64,
    pub(super) ack: bool,
    pub(super) consumer: &'a Name,
}

/// Worst-case reply bytes per header byte, given that each name and value has a length prefix.
pub(super) const HEADER_WEIGHT: usize = 3;

impl Queue {
    /// Leases the next ready jobs, and remembers them under the request id for a retry.
    pub(super) fn pop(&mut self, step: &mut Step<'_>, options: &PopOptions<'_>) -> Popped {
        if self.pops.get(&options.request).is_some_and(|pop| pop.is_overdue && !self.has_lease(pop))
        {
            self.forget_pop(options.request);
        }
        let is_retry = self.recent.claim_pop(step.now_ms, options.request);
        if let Some(before) = self.pops.get_mut(&options.request) {
            before.claimed = true;
            let before = before.clone();
            return self.replay_pop(step, &before);
        }
        if is_retry {
            return Popped::default();
        }
        if self.paused.is_some() {
            return Popped { paused: self.paused.clone(), ..Popped::default() };
        }
        self.readmit(step);
        let allowed = self.allowed_deliveries(step.now_ms).min(u64::from(options.max));
        let mut popped = Popped::default();
        let mut taken = Vec::new();
        let mut bytes = 0;
        let mut set_aside = 0;
        while u64::try_from(taken.len()).unwrap_or(u64::MAX) < allowed
            && set_aside < SWEEP_MAX.get()
        {
            let Some((_, no)) = self.order.ready.first() else {
                break;
            };
            let no = *no;
            let is_over =
                self.jobs.get(no).is_some_and(|job| job.rare.expires_ms <= step.elapsed_ms());
            if is_over && step.format.has(Replay::StrictJobTtl) {
                // The job has expired, but the sweep has not removed it yet. `retry_after_ms` tells
                // the client to retry immediately.
                break;
            }
            let size = self.jobs.get(no).map_or(0, |job| job.reply_bytes(step.format));
            if !taken.is_empty() && bytes + size > BATCH_BYTES_MAX {
                break;
            }
            if !options.ack && self.delay_if_second_suspect(step.elapsed_ms(), no, options.lease_ms)
                || self.wait_if_slot_lost(step, no)
            {
                set_aside += 1;
                continue;
            }
            bytes += size;
            let Some((delivery, token)) = self.deliver(step, no, options) else {
                break;
            };
            popped.jobs.push(delivery);
            taken.push((no, token));
        }
        if taken.is_empty() {
            let is_finished = set_aside < SWEEP_MAX.get() && self.extra.readmission.is_none();
            popped.next_ms = if is_finished { self.retry_after_ms(step) } else { Some(0) };
            return popped;
        }
        self.consume_rate_tokens(u64::try_from(taken.len()).unwrap_or(0));
        if options.ack {
            for (no, token) in taken {
                self.finish(step, no, token, None);
            }
        } else {
            let most =
                if step.format.has(Replay::BoundedPopMemory) { POP_MEMORY_MS } else { u64::MAX };
            let until_ms = step.now_ms.saturating_add(options.lease_ms.min(most));
            let until_ms = self.recent.add_pop(step, options.request, until_ms);
            taken.shrink_to_fit();
            let pop = StoredPop { until_ms, jobs: taken, claimed: false, is_overdue: false };
            self.remember_pop(options.request, pop);
        }
        popped
    }

    fn remember_pop(&mut self, request: u128, pop: StoredPop) {
        self.order.pops.insert((pop.until_ms, request));
        self.pops.insert(request, pop);
    }

    fn forget_pop(&mut self, request: u128) -> Option<StoredPop> {
        let pop = self.pops.remove(&request)?;
        self.order.pops.remove(&(pop.until_ms, request));
        Some(pop)
    }

    fn has_lease(&self, pop: &StoredPop) -> bool {
        pop.jobs.iter().any(|(no, token)| {
            self.jobs.get(*no).is_some_and(|job| job.leased_until(*token).is_some())
        })
    }

    /// Deletes up to `most` expired pop replies. Since format 4, a reply is kept while any of its
    /// jobs is leased, because a disconnected caller may not have received it yet.
    pub(super) fn remove_expired_pop_replies(&mut self, step: &mut Step<'_>, most: usize) {
        for _ in 0..most {
            let first = self.order.pops.first().filter(|(until, _)| *until <= step.now_ms);
            let Some((_, request)) = first.copied() else { return };
            step.charge(1);
            if let Some(pop) = self.forget_pop(request)
                && step.format.has(Replay::RememberLeasedPops)
                && self.has_lease(&pop)
            {
                let until_ms = Recent::next_pop_check(step);
                self.remember_pop(request, StoredPop { until_ms, is_overdue: true, ..pop });
            }
        }
    }

    /// Returns the jobs of an earlier pop that are still leased with the same tokens.
    fn replay_pop(&self, step: &Step<'_>, before: &StoredPop) -> Popped {
        let jobs = before.jobs.iter().filter_map(|(no, token)| {
            let job = self.jobs.get(*no)?;
            let until_ms = job.leased_until(*token)?;
            Some(job.delivery(*token, until_ms.saturating_sub(step.now_ms), step.now_ms))
        });
        Popped { jobs: jobs.collect(), ..Popped::default() }
    }

    pub(super) fn give_back(&mut self, step: &mut Step<'_>, request: u128) -> u64 {
        let is_claimed = self.pops.get(&request).is_some_and(|pop| pop.claimed)
            || self.recent.is_pop_claimed(step.now_ms, request);
        if is_claimed { 0 } else { self.requeue_popped_jobs(step, request) }
    }

    /// Requeues the still-leased jobs of a pop at the head, in their original order. Returns their
    /// number.
    pub(super) fn requeue_popped_jobs(&mut self, step: &mut Step<'_>, request: u128) -> u64 {
        self.recent.remove_pop(step.now_ms, request);
        let jobs = self.forget_pop(request).map_or_default(|pop| pop.jobs);
        let mut count = 0;
        for (no, token) in jobs.into_iter().rev() {
            let held = self.jobs.get(no).filter(|job| job.leased_until(token).is_some());
            let Some(id) = held.map(|job| job.id.clone()) else {
                continue;
            };
            self.release(step, &Receipt { id, token }, 0, "");
            count += 1;
        }
        count
    }

    /// Leases one job and counts the attempt. Returns the delivery and its new token.
    fn deliver(
        &mut self,
        step: &mut Step<'_>,
        no: JobNo,
        options: &PopOptions<'_>,
    ) -> Option<(Delivery, u64)> {
        *step.token += 1;
        let token = *step.token;
        let until_ms = step.now_ms.saturating_add(options.lease_ms);
        let leased_ms = (step.format.has(Replay::LeaseStartTime)).then_some(step.now_ms);
        let is_limited =
            step.format.has(Replay::OneOrderPerGroup) && self.group_limit(step.format).is_some();
        self.change(no, |job| {
            job.state = JobState::Leased { token, until_ms };
            job.rare.leased_ms = leased_ms;
            if let Some(extra) = &mut job.extra {
                extra.progress = None;
                extra.has_begun = is_limited && extra.group.is_some();
            }
            job.rare.attempts = job.rare.attempts.saturating_add(1);
            job.rare.consumer = Some(options.consumer.clone());
        });
        self.totals.delivered += 1;
        let lease_ms = if options.ack { 0 } else { options.lease_ms };
        Some((self.jobs.get(no)?.delivery(token, lease_ms, step.now_ms), token))
    }

    /// Returns the number of deliveries that the limits allow now.
    fn allowed_deliveries(&mut self, now: u64) -> u64 {
        let mut allowed = u64::MAX;
        if self.limits.max_in_flight > 0 {
            let leased = u64::try_from(self.order.leases.len()).unwrap_or(u64::MAX);
            allowed = u64::from(self.limits.max_in_flight).saturating_sub(leased);
        }
        if let Some(rate) = self.rate() {
            self.bucket.refill(now, rate, &self.limits);
            allowed = allowed.min(self.bucket.level / rate.per_ms.max(1));
        }
        allowed
    }

    fn rate(&self) -> Option<Rate> {
        Settings::rate(self.extra.settings.as_ref(), &self.limits)
    }

    fn consume_rate_tokens(&mut self, deliveries: u64) {
        if let Some(rate) = self.rate() {
            let cost = deliveries.saturating_mul(rate.per_ms);
            self.bucket.level = self.bucket.level.saturating_sub(cost);
        }
    }

    /// Returns the time until another pop may get a job without a new push.
    fn retry_after_ms(&self, step: &Step<'_>) -> Option<u64> {
        // If the rate limit's token bucket allows a delivery, another limit holds back the jobs, so
        // only the next deadline counts, such as the end of a lease.
        let level = self.bucket.level;
        let rate = self.rate().filter(|rate| level < rate.per_ms && !self.order.ready.is_empty());
        let by_rate = rate.map(|rate| (rate.per_ms - level).div_ceil(u64::from(rate.jobs.max(1))));
        let by_time = self.next_due(step.clock).map(|due| due.saturating_sub(step.now_ms));
        [by_rate, by_time].into_iter().flatten().min()
    }
}

impl Bucket {
    pub(super) fn full(now: u64, rate: Rate, limits: &Limits) -> Self {
        Self { level: u64::from(limits.burst.max(1)).saturating_mul(rate.per_ms), at_ms: now }
    }

    fn refill(&mut self, now: u64, rate: Rate, limits: &Limits) {
        let came = now.saturating_sub(self.at_ms).saturating_mul(u64::from(rate.jobs));
        let full = Self::full(now, rate, limits);
        *self = Self { level: self.level.saturating_add(came).min(full.level), ..full };
    }
}

impl Job {
    /// Returns the end of the job's lease, if `token` identifies its current lease.
    pub(super) fn leased_until(&self, token: u64) -> Option<u64> {
        let JobState::Leased { token: now, until_ms } = self.state else {
            return None;
        };
        (now == token).then_some(until_ms)
    }

    fn reply_bytes(&self, format: Format) -> usize {
        let headers: usize =
            self.rare.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.payload.len()
            + headers * if format.has(Replay::WeightedHeaders) { HEADER_WEIGHT } else { 1 }
    }

    fn delivery(&self, token: u64, lease_ms: u64, now: u64) -> Delivery {
        Delivery {
            receipt: Receipt { id: self.id.clone(), token },
            payload: self.payload.to_vec(),
            priority: self.priority,
            attempt: self.rare.attempts,
            max_attempts: self.max_attempts.get(),
            lease_ms,
            age_ms: now.saturating_sub(self.pushed_ms),
            headers: self.rare.headers.to_vec(),
            last_error: self.rare.errors.last().map(ToString::to_string),
        }
    }
}
