//! Opens and renews sessions between a node and a home, on both sides.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::item::{GrantId, Session};
use dsync_core::cache::op::Key;
use dsync_core::cache::view::{Member, View};
use dsync_core::protocol::name::Name;
use tokio::time::Instant;

use crate::roles::cache::shared::Cache;

impl Cache {
    /// Renews a session of this node, and reports evicted cache lines to the home node.
    pub(crate) async fn renew(
        self,
        number: usize,
        home: Member,
        session: Session,
        evicted: Vec<(Key, GrantId)>,
    ) {
        let shared = &*self.shared;
        let sent = self.now();
        let answer = if home == shared.me {
            Ok(self.renew_peer_session(&shared.me.node, session, &evicted))
        } else {
            let until = Instant::now() + Duration::from_millis(home.lease_ms);
            let call = CacheCall::Renew { session, evicted };
            shared.peers.call(&home.address, home.incarnation, call, until).await
        };
        match answer {
            Ok(CacheAnswer::Renewed) => {
                let mut active = shared.active.write();
                if active.view.epoch == session.epoch {
                    active.record_renewal(number, session, sent);
                }
            }
            Ok(CacheAnswer::Over) => {
                let mut active = shared.active.write();
                if active.view.epoch == session.epoch {
                    active.record_session_end(number, session, self.now());
                }
            }
            Ok(CacheAnswer::View(view)) => shared.notifier.report_view(view),
            Ok(_) | Err(_) => {}
        }
    }

    /// Renews the session that another node has with this node in its role as a home node.
    pub(crate) fn renew_peer_session(
        &self,
        node: &Name,
        session: Session,
        evicted: &[(Key, GrantId)],
    ) -> CacheAnswer {
        let home = &self.shared.home;
        if self.serving_epoch() != Some(session.epoch) {
            let active = self.shared.active.read();
            if active.closing && active.view.epoch == session.epoch {
                // The node may still write its dirty keys until its lease ends.
                return CacheAnswer::NotNow("the cache view is changing".to_owned());
            }
            return CacheAnswer::Over;
        }
        if !home.renew(node, session, self.now()) {
            return CacheAnswer::Over;
        }
        home.record_evictions(node, evicted);
        CacheAnswer::Renewed
    }

    /// Makes sure that there is a session with a key's home node.
    ///
    /// # Errors
    /// The reason why no session could be opened, as text.
    pub(crate) async fn open_session(&self, key: &Key) -> Result<(), String> {
        let shared = &*self.shared;
        let Some((home, epoch)) = self.home_of(key) else {
            return Err("this node does not know the other cache nodes yet".to_owned());
        };
        let gate = Arc::clone(shared.opening.lock().entry(home.node.clone()).or_default());
        let _gate = gate.lock().await;
        if self.now() >= shared.active.read().until {
            return Err("the cache cannot serve the key at the moment".to_owned());
        }
        if shared.active.read().session(key, self.now()).is_some() {
            return Ok(());
        }
        let place = shared.active.read().home(key).map(|(number, _)| number);
        let given_up = place
            .is_some_and(|place| shared.active.write().give_up_session(place, epoch, self.now()));
        if !given_up {
            return Err("the cache view is changing".to_owned());
        }
        let sent = self.now();
        let number = shared.counters.opened.fetch_add(1, Ordering::Relaxed) + 1;
        let answer = if home == shared.me {
            Ok(self.open_peer_session(&home.node, (home.incarnation, number), epoch))
        } else {
            let until = Instant::now() + Duration::from_millis(home.lease_ms / 2);
            let call = CacheCall::Open { epoch, number };
            shared.peers.call(&home.address, home.incarnation, call, until).await
        };
        match answer {
            Ok(CacheAnswer::Opened(session)) => {
                let mut active = shared.active.write();
                let number = active.home(key).map(|(number, _)| number);
                if let Some(number) = number.filter(|_| active.view.epoch == epoch) {
                    active.record_session(number, session, sent, self.now());
                }
                Ok(())
            }
            Ok(CacheAnswer::View(view)) => {
                shared.notifier.report_view(view);
                Err("the cache view has changed".to_owned())
            }
            Ok(CacheAnswer::Wait(ms)) => {
                let pause = Duration::from_millis(ms.min(100));
                tokio::time::sleep(pause).await;
                Err(format!(
                    "{} is waiting for the lease of this node's previous run to expire",
                    home.node
                ))
            }
            Ok(CacheAnswer::NotNow(why)) => Err(why),
            Ok(_) => Err(format!("{} sent an unexpected reply", home.node)),
            Err(fault) => Err(fault.message),
        }
    }

    /// Opens a session for another node with this node in its role as a home node.
    pub(crate) fn open_peer_session(
        &self,
        node: &Name,
        asked: (u64, u64),
        epoch: u64,
    ) -> CacheAnswer {
        let shared = &*self.shared;
        match self.serving_epoch() {
            Some(serving) if serving == epoch => {
                // End expired sessions first, so that they do not count as ended by this request.
                self.expire_sessions();
                let (answer, work) = shared.home.open(node, asked, self.now());
                self.perform_at_home(work);
                answer
            }
            _ => {
                let view = View::clone(&shared.active.read().view);
                if view.epoch < epoch {
                    shared.notifier.request_heartbeat();
                }
                if view.epoch == epoch {
                    CacheAnswer::NotNow(format!(
                        "{} is not serving cache requests yet",
                        shared.me.node
                    ))
                } else {
                    CacheAnswer::View(view)
                }
            }
        }
    }
}
