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

use dsync_core::doctor::LookUp;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::NameError;
use crate::dial::millis;

/// How long a lookup is waited for if there are known addresses: enough for a healthy name server,
/// and a small part of the time of a vote.
const GRACE: Duration = Duration::from_millis(50);
/// A lookup that takes longer does not delay the next one: its packet may be lost, while the name
/// server is back.
const OVERDUE: Duration = Duration::from_secs(1);
/// A running lookup of this age does not show how the name server answers now.
const OLD: Duration = Duration::from_millis(200);
/// Maximum number of running lookups of one name for connections; as many more may be for reports.
const RUNNING_MAX: usize = 8;
/// Maximum number of cached names; the least recently used one is evicted.
const NAMES_MAX: usize = 1_024;

/// What is known about one name.
#[derive(Debug, Default)]
struct Resolution {
    addresses: Vec<SocketAddr>,
    /// When the lookup that returned these addresses started.
    since: Option<Instant>,
    /// The starts of the running lookups, the oldest first.
    running: Vec<Instant>,
    /// The newest lookup that has ended: its start, its duration, and why it failed.
    last: Option<(Instant, Duration, Option<String>)>,
}

/// When a name was last used, and what is known of it.
type CacheEntry = (Instant, Arc<watch::Sender<Resolution>>);

/// The names that were looked up.
#[derive(Debug, Default)]
pub struct Resolver(Mutex<BTreeMap<String, CacheEntry>>);

/// A running lookup. Dropping it ends it without a result.
#[derive(Debug)]
pub struct Query {
    name: Arc<watch::Sender<Resolution>>,
    begun: Instant,
}

impl Query {
    /// Records the addresses or why there are none, and the time that it took.
    pub fn answer(self, found: Result<Vec<SocketAddr>, String>, took: Duration) {
        let (addresses, why) = match found {
            Ok(addresses) => (Some(addresses), None),
            Err(why) => (None, Some(why)),
        };
        // The drop wakes the waiters.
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
    /// Knows no name.
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// The addresses of a host. `start` begins a lookup in the background, and must not block.
    ///
    /// # Errors
    /// The lookup has failed, and no address is known.
    ///
    /// # Cancel safety
    /// Cancel safe: the lookup goes on, and the next call has its answer.
    pub async fn find(
        &self,
        host: &str,
        start: impl FnOnce(Query),
    ) -> Result<Vec<SocketAddr>, NameError> {
        let now = Instant::now();
        let name = self.name(host, now);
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

    /// The state of the lookups for a host, after waiting at most `within` for a running one;
    /// `None` if there was none. If that one is old, `start` begins another: it may date from a
    /// past outage.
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

    fn name(&self, host: &str, now: Instant) -> Arc<watch::Sender<Resolution>> {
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

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, last], 0))]
    }

    async fn answered(
        names: &Resolver,
        found: Result<Vec<SocketAddr>, String>,
    ) -> Option<Vec<SocketAddr>> {
        names.find("a", |query| query.answer(found, Duration::from_millis(3))).await.ok()
    }

    #[tokio::test]
    async fn a_name_follows_its_answers_and_outlasts_their_absence() {
        let names = Resolver::new();
        let down = || Err("down".to_owned());
        assert_eq!(answered(&names, down()).await, None);
        assert_eq!(answered(&names, Ok(at(1))).await, Some(at(1)));
        assert_eq!(answered(&names, Ok(at(2))).await, Some(at(2)));
        assert_eq!(answered(&names, down()).await, Some(at(2)));
        let told = names.look_up("a", Duration::ZERO, drop).await;
        assert_eq!(told, Some(LookUp::Failed(3, "down".to_owned())));
    }

    #[tokio::test]
    async fn a_report_is_not_about_a_look_up_from_an_outage_that_is_over() {
        let names = Resolver::new();
        let mut lost = None;
        answered(&names, Ok(at(1))).await;
        assert_eq!(names.find("a", |query| lost = Some(query)).await, Ok(at(1)));
        tokio::time::sleep(OLD).await;
        let answers = |query: Query| query.answer(Ok(at(1)), Duration::from_millis(2));
        assert_eq!(names.look_up("a", OVERDUE, answers).await, Some(LookUp::Took(2)));
        lost.unwrap().answer(Err("timeout".to_owned()), OVERDUE);
        assert_eq!(names.look_up("a", OVERDUE, drop).await, Some(LookUp::Took(2)));
    }

    #[tokio::test]
    async fn a_look_up_outlives_its_caller_and_a_late_answer_replaces_no_newer_one() {
        let names = Resolver::new();
        let (mut first, mut late) = (None, None);
        assert!(names.find("a", |query| first = Some(query)).now_or_never().is_none());
        first.unwrap().answer(Ok(at(1)), Duration::ZERO);
        assert_eq!(names.find("a", |query| late = Some(query)).await, Ok(at(1)));
        tokio::time::sleep(OVERDUE).await;
        assert_eq!(answered(&names, Ok(at(2))).await, Some(at(2)));
        late.unwrap().answer(Ok(at(1)), OVERDUE);
        assert_eq!(names.find("a", drop).await, Ok(at(2)));
    }
}
