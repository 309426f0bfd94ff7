//! Host names and their last known addresses.
//!
//! Every new connection to a name starts a lookup, so that a changed address is followed at once.
//! But if the name has resolved before, the connection waits only a moment for the answer, and
//! otherwise uses the last known addresses: an election cannot wait for a name server. Lookups run
//! in the background, and their answers are kept even if the caller has given up. "No such name"
//! erases nothing either: with search domains or a second name server, an outage looks the same.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::problem::LookUp;
use dsync_core::time::millis;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::NameError;

/// How long to wait for a lookup if addresses are already known. This is enough for a healthy name
/// server, and only a small part of a Raft vote's timeout.
const GRACE: Duration = Duration::from_millis(50);
/// After this time, a running lookup no longer prevents a new one: its packet may have been lost in
/// an outage that is now over.
const OVERDUE: Duration = Duration::from_secs(1);
/// A running lookup older than this does not reflect the current state of the name server.
const OLD: Duration = Duration::from_millis(200);
/// Maximum number of concurrent lookups of one name for connections. Diagnostic lookups may double
/// this number.
const RUNNING_MAX: usize = 8;
/// Maximum number of cached names; the least recently used one is evicted.
const NAMES_MAX: usize = 1_024;

/// The known addresses and the lookup state of one host name.
#[derive(Debug, Default)]
struct Resolution {
    addresses: Vec<SocketAddr>,
    /// When the lookup that returned these addresses started.
    since: Option<Instant>,
    /// The start times of the running lookups, oldest first.
    running: Vec<Instant>,
    /// The start time, duration and error (if any) of the most recent completed lookup.
    last: Option<(Instant, Duration, Option<String>)>,
}

/// The time at which a host name was last used, and its resolution.
type CacheEntry = (Instant, Arc<watch::Sender<Resolution>>);

/// A cache of host names and their last known addresses.
#[derive(Debug, Default)]
pub struct Resolver(Mutex<BTreeMap<String, CacheEntry>>);

/// A DNS lookup in progress. Dropping this value ends the lookup without a result.
#[derive(Debug)]
pub struct Query {
    name: Arc<watch::Sender<Resolution>>,
    begun: Instant,
}

impl Query {
    /// Records the result of the lookup and how long it took.
    pub fn answer(self, found: Result<Vec<SocketAddr>, String>, took: Duration) {
        let (addresses, why) = match found {
            Ok(addresses) => (Some(addresses), None),
            Err(why) => (None, Some(why)),
        };
        // Dropping `self` wakes the waiters, so no notification is needed here.
        self.name.send_if_modified(|known| {
            if known.last.as_ref().is_none_or(|(begun, ..)| *begun <= self.begun) {
                known.last = Some((self.begun, took, why));
            }
            if let Some(addresses) = addresses.filter(|_| known.since <= Some(self.begun)) {
                (known.addresses, known.since) = (addresses, Some(self.begun));
            }
            false
        });
    }
}

impl Drop for Query {
    fn drop(&mut self) {
        self.name.send_modify(|known| known.running.retain(|begun| *begun != self.begun));
    }
}

impl Resolver {
    /// Creates an empty resolver.
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns the addresses of a host. `start` begins a lookup in the background, and must not
    /// block.
    ///
    /// # Errors
    /// The lookup has failed, and no address is known.
    ///
    /// # Cancel safety
    /// Cancel safe: the lookup continues, and the next call uses its result.
    pub async fn find(
        &self,
        host: &str,
        start: impl FnOnce(Query),
    ) -> Result<Vec<SocketAddr>, NameError> {
        let now = Instant::now();
        let name = self.cache_entry(host, now);
        let mut news = name.subscribe();
        let mut running = None;
        name.send_if_modified(|known| {
            let is_full = known.running.len() >= RUNNING_MAX;
            running = known.running.last().copied().filter(|at| is_full || now < *at + OVERDUE);
            if running.is_none() {
                known.running.push(now);
            }
            false
        });
        if running.is_none() {
            start(Query { name: Arc::clone(&name), begun: now });
        }
        let is_known = !name.borrow().addresses.is_empty();
        if is_known {
            drop(timeout_at(running.unwrap_or(now) + GRACE, news.changed()).await);
        } else {
            drop(news.changed().await);
        }
        let known = name.borrow();
        if known.addresses.is_empty() {
            let why = known.last.as_ref().and_then(|(.., why)| why.clone());
            let why = why.unwrap_or_else(|| "no address".to_owned());
            return Err(NameError { host: host.to_owned(), why });
        }
        Ok(known.addresses.clone())
    }

    /// Returns the state of the lookups for a host, after waiting at most `within` for a running
    /// one. Returns `None` if there has been no lookup.
    ///
    /// If the running lookup is old, it may date from a past outage, so `start` begins another one.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn look_up(
        &self,
        host: &str,
        within: Duration,
        start: impl FnOnce(Query),
    ) -> Option<LookUp> {
        let name = Arc::clone(&self.0.lock().get(host)?.1);
        let newest = name.borrow().running.last().copied();
        if let Some(newest) = newest.filter(|_| !within.is_zero()) {
            let now = Instant::now();
            let mut awaited = newest;
            name.send_if_modified(|known| {
                if now > newest + OLD && known.running.len() < 2 * RUNNING_MAX {
                    known.running.push(now);
                    awaited = now;
                }
                false
            });
            if awaited != newest {
                start(Query { name: Arc::clone(&name), begun: now });
            }
            let mut news = name.subscribe();
            let ended = news.wait_for(|known| !known.running.contains(&awaited));
            if timeout(within, ended).await.is_err() {
                return Some(LookUp::Running(millis(newest.elapsed())));
            }
        }
        let (_, took, why) = name.borrow().last.clone()?;
        Some(match why {
            None => LookUp::Took(millis(took)),
            Some(why) => LookUp::Failed(millis(took), why),
        })
    }

    fn cache_entry(&self, host: &str, now: Instant) -> Arc<watch::Sender<Resolution>> {
        let mut names = self.0.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            let oldest = names.iter().min_by_key(|(_, (used, _))| *used);
            if let Some(oldest) = oldest.map(|(host, _)| host.clone()) {
                names.remove(&oldest);
            }
        }
        let (used, name) = names.entry(host.to_owned()).or_insert_with(|| (now, Arc::default()));
        *used = now;
        Arc::clone(name)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn addresses_ending_in(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, last], 0))]
    }

    async fn resolve_with_result(
        names: &Resolver,
        found: Result<Vec<SocketAddr>, String>,
    ) -> Option<Vec<SocketAddr>> {
        names.find("a", |query| query.answer(found, Duration::from_millis(3))).await.ok()
    }

    #[tokio::test]
    async fn resolver_follows_new_addresses_and_keeps_them_when_dns_fails() {
        let names = Resolver::new();
        let down = || Err("down".to_owned());
        assert_eq!(resolve_with_result(&names, down()).await, None);
        assert_eq!(
            resolve_with_result(&names, Ok(addresses_ending_in(1))).await,
            Some(addresses_ending_in(1))
        );
        assert_eq!(
            resolve_with_result(&names, Ok(addresses_ending_in(2))).await,
            Some(addresses_ending_in(2))
        );
        assert_eq!(resolve_with_result(&names, down()).await, Some(addresses_ending_in(2)));
        let told = names.look_up("a", Duration::ZERO, drop).await;
        assert_eq!(told, Some(LookUp::Failed(3, "down".to_owned())));
    }

    #[tokio::test]
    async fn lookup_report_ignores_a_stale_query_from_a_past_outage() {
        let names = Resolver::new();
        let mut lost = None;
        resolve_with_result(&names, Ok(addresses_ending_in(1))).await;
        assert_eq!(names.find("a", |query| lost = Some(query)).await, Ok(addresses_ending_in(1)));
        tokio::time::sleep(OLD).await;
        let answers =
            |query: Query| query.answer(Ok(addresses_ending_in(1)), Duration::from_millis(2));
        assert_eq!(names.look_up("a", OVERDUE, answers).await, Some(LookUp::Took(2)));
        lost.unwrap().answer(Err("timeout".to_owned()), OVERDUE);
        assert_eq!(names.look_up("a", OVERDUE, drop).await, Some(LookUp::Took(2)));
    }

    #[tokio::test]
    async fn lookup_outlives_its_caller_and_late_results_do_not_replace_newer_ones() {
        let names = Resolver::new();
        let (mut first, mut late) = (None, None);
        assert!(names.find("a", |query| first = Some(query)).now_or_never().is_none());
        first.unwrap().answer(Ok(addresses_ending_in(1)), Duration::ZERO);
        assert_eq!(names.find("a", |query| late = Some(query)).await, Ok(addresses_ending_in(1)));
        tokio::time::sleep(OVERDUE).await;
        assert_eq!(
            resolve_with_result(&names, Ok(addresses_ending_in(2))).await,
            Some(addresses_ending_in(2))
        );
        late.unwrap().answer(Ok(addresses_ending_in(1)), OVERDUE);
        assert_eq!(names.find("a", drop).await, Ok(addresses_ending_in(2)));
    }
}
