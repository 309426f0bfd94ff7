//! Directory entry of one key at its home: which nodes hold the key, and the request being served.
//!
//! Requests for a key are served one at a time. Before the home grants a right, it revokes all
//! conflicting ones: either the holder has acknowledged the revocation, or its session has expired.
//! If a holder expired, the backing store first fences off its late writes, and then the key is
//! read again. Checking the version would not be enough, because a late write would also increase
//! it.

use std::collections::VecDeque;

pub use super::sequence::Sequences;

use super::item::{GrantId, Item, RevokeKind, Right, Session};
use crate::collections::vec_map::VecMap;

/// Id of a request, assigned by the home.
pub type RequestId = u64;

/// A request to the home of a key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum HomeRequest<O> {
    /// Requests a cache line in shared or exclusive mode.
    Line(Right),
    /// Execute a change at the home itself.
    Execute(O),
    /// Revoke all copies, so that the entry can be removed.
    Clear,
}

/// A request with its sender.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Request<N, O> {
    /// The id of the request.
    pub id: RequestId,
    /// The session that requests the line; the line is granted only to this session.
    pub by: Option<(N, Session)>,
    /// What the sender asks for.
    pub want: HomeRequest<O>,
}

/// An action that the home must perform for a key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum HomeEffect<N, V, O> {
    /// Revoke the line of this session of this node.
    Revoke {
        /// The node whose line is revoked.
        from: N,
        /// The node's session.
        session: Session,
        /// Id for the acknowledgement.
        id: u64,
        /// Revokes all grants up to this one.
        upto: GrantId,
        /// The right that the node keeps, if any.
        take: RevokeKind,
    },
    /// Fence off the session in the backing store, then call [`Entry::on_session_fenced`].
    Fence {
        /// The node whose session is fenced off.
        node: N,
        /// The session that has ended.
        session: Session,
    },
    /// Read the key from the backing store, then call [`Entry::on_store_read`].
    Read {
        /// The request being served.
        request: RequestId,
    },
    /// Execute a change in the backing store, then call [`Entry::on_change_executed`].
    Execute {
        /// The request being served.
        request: RequestId,
        /// The change.
        change: O,
    },
    /// Reply to a request for a line.
    Grant {
        /// Id of the request.
        request: RequestId,
        /// The granted right.
        right: Right,
        /// Value and version of the key.
        item: Item<V>,
        /// Number of the grant.
        gid: GrantId,
    },
    /// The session of the request has ended: reply without a grant.
    Refuse {
        /// Id of the request.
        request: RequestId,
    },
    /// Reports that a `Clear` request has finished, so no node has a copy of the key any more.
    Cleared {
        /// Id of the request.
        request: RequestId,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Holder {
    session: Session,
    gid: GrantId,
}

/// Nodes that hold the key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Holders<N> {
    Shared(VecMap<N, Holder>),
    Exclusive(N, Holder),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    /// The request is waiting for revocations to be acknowledged.
    Revoking,
    /// The request is waiting for this many sessions to be fenced off.
    Fencing(usize),
    /// The request is waiting for the backing store.
    BackingStore,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ActiveRequest<N, O> {
    request: Request<N, O>,
    stage: Stage,
    /// Revocations that are not acknowledged yet.
    waiting: VecMap<N, (u64, Session)>,
}

/// The directory entry of a key. `Default`: no node holds it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry<N, O> {
    holders: Holders<N>,
    /// The version of the item that was granted to the holders, and whether the key existed.
    given: Option<(u64, bool)>,
    /// Sessions that ended while they had the right to write.
    unfenced: Vec<(N, Session)>,
    serving: Option<ActiveRequest<N, O>>,
    queue: VecDeque<Request<N, O>>,
}

impl<N: Ord, O> Default for Entry<N, O> {
    fn default() -> Self {
        Self {
            holders: Holders::Shared(VecMap::new()),
            given: None,
            unfenced: Vec::new(),
            serving: None,
            queue: VecDeque::new(),
        }
    }
}

type Effects<N, V, O> = Vec<HomeEffect<N, V, O>>;

impl<N: Ord + Clone, O: Clone> Entry<N, O> {
    /// Handles a new request. If it is for a line and its session has already ended, it is
    /// refused.
    pub fn on_request<V>(
        &mut self,
        numbers: &mut Sequences,
        live: &impl Fn(&N) -> Option<Session>,
        request: Request<N, O>,
    ) -> Effects<N, V, O> {
        let mut out = Vec::new();
        self.queue.push_back(request);
        self.next(numbers, live, &mut out);
        out
    }

    /// Handles the acknowledgement of a revocation. Late and repeated ones have no effect.
    pub fn on_revocation_ack<V>(&mut self, node: &N, id: u64, kept: bool) -> Effects<N, V, O> {
        let mut out = Vec::new();
        let is_awaited = self.awaits_ack(node, id);
        let Some(serving) = self.serving.as_mut().filter(|_| is_awaited) else { return out };
        serving.waiting.remove(node);
        self.taken(node, kept);
        self.advance(&mut out);
        out
    }

    /// Handles the end of a session: it has expired, or the node has opened a new one.
    pub fn on_session_end<V>(&mut self, node: &N, session: Session) -> Effects<N, V, O> {
        let mut out = Vec::new();
        let held = match &self.holders {
            Holders::Shared(sharers) => sharers.get(node),
            Holders::Exclusive(owner, holder) => (owner == node).then_some(holder),
        };
        if held.is_some_and(|holder| holder.session == session) {
            if matches!(self.holders, Holders::Exclusive(..)) {
                self.unfenced.push((node.clone(), session));
            }
            self.taken(node, false);
        }
        if let Some(serving) = &mut self.serving
            && serving.waiting.get(node).is_some_and(|(_, of)| *of == session)
        {
            serving.waiting.remove(node);
            self.advance(&mut out);
        }
        out
    }

    /// Handles a notice that a node has dropped the line of this grant.
    pub fn on_line_evicted(&mut self, node: &N, gid: GrantId) {
        let same = match &self.holders {
            Holders::Shared(sharers) => sharers.get(node).is_some_and(|holder| holder.gid == gid),
            Holders::Exclusive(owner, holder) => owner == node && holder.gid == gid,
        };
        if same && self.serving.is_none() {
            self.taken(node, false);
        }
    }

    /// Handles the confirmation that the session is fenced off.
    pub fn on_session_fenced<V>(&mut self, node: &N, session: Session) -> Effects<N, V, O> {
        let mut out = Vec::new();
        let before = self.unfenced.len();
        self.unfenced.retain(|one| (&one.0, one.1) != (node, session));
        if before > self.unfenced.len()
            && let Some(serving) = &mut self.serving
            && let Stage::Fencing(left) = serving.stage
        {
            serving.stage = Stage::Fencing(left - left.min(1));
            if left <= 1 {
                serving.stage = Stage::Revoking;
                self.advance(&mut out);
            }
        }
        out
    }

    /// Handles the item read from the backing store.
    pub fn on_store_read<V: Clone>(
        &mut self,
        numbers: &mut Sequences,
        live: &impl Fn(&N) -> Option<Session>,
        item: &Item<V>,
    ) -> Effects<N, V, O> {
        let mut out = Vec::new();
        let Some(serving) = self.serving.take_if(|one| one.stage == Stage::BackingStore) else {
            return out;
        };
        // An absent key has no version of its own.
        let told = (if item.value.is_some() { item.version } else { 0 }, item.value.is_some());
        let request = serving.request.id;
        match (&serving.request.by, &serving.request.want) {
            (Some((node, session)), HomeRequest::Line(right)) if live(node) == Some(*session) => {
                let other = self.given != Some(told);
                if other && self.others(node).next().is_some() {
                    // The value has expired, or somebody else has changed it: first revoke the
                    // stale copies.
                    self.serving = Some(serving);
                    self.revoke_all(numbers, RevokeKind::Invalidate, &mut out);
                    return out;
                }
                let gid = numbers.next_grant();
                let right = self.record_grant(node.clone(), *session, gid, *right, told.1);
                self.given = Some(told);
                out.push(HomeEffect::Grant { request, right, item: item.clone(), gid });
            }
            _ => out.push(HomeEffect::Refuse { request }),
        }
        self.next(numbers, live, &mut out);
        out
    }

    /// Handles a failed read of the backing store: the request gets no grant.
    pub fn on_store_read_failed<V>(
        &mut self,
        numbers: &mut Sequences,
        live: &impl Fn(&N) -> Option<Session>,
    ) -> Effects<N, V, O> {
        let mut out = Vec::new();
        if let Some(serving) = self.serving.take_if(|one| one.stage == Stage::BackingStore) {
            out.push(HomeEffect::Refuse { request: serving.request.id });
            self.next(numbers, live, &mut out);
        }
        out
    }

    /// Handles the result of a change that the home executed.
    pub fn on_change_executed<V>(
        &mut self,
        numbers: &mut Sequences,
        live: &impl Fn(&N) -> Option<Session>,
    ) -> Effects<N, V, O> {
        let mut out = Vec::new();
        if self.serving.take_if(|one| one.stage == Stage::BackingStore).is_some() {
            self.given = None;
            self.next(numbers, live, &mut out);
        }
        out
    }

    /// Returns the version that `node` was granted, if it holds the key exclusively and so may have
    /// changed it since. 0 means that the key did not exist.
    ///
    /// If `session` is `None`, any session of the node matches.
    pub fn version_granted_to(&self, node: &N, session: Option<Session>) -> Option<u64> {
        let Holders::Exclusive(owner, holder) = &self.holders else { return None };
        let has = owner == node && session.is_none_or(|session| holder.session == session);
        has.then(|| self.given.map_or(0, |(version, _)| version))
    }

    /// Returns the nodes that hold the key, with their rights.
    pub fn holders(&self) -> impl Iterator<Item = (&N, Right)> {
        let (sharers, owner) = match &self.holders {
            Holders::Shared(sharers) => (Some(sharers), None),
            Holders::Exclusive(owner, _) => (None, Some((owner, Right::Exclusive))),
        };
        let sharers = sharers.into_iter().flatten().map(|(node, _)| (node, Right::Shared));
        sharers.chain(owner)
    }

    /// Returns the request whose change the backing store is executing.
    pub fn executing_request(&self) -> Option<RequestId> {
        let serving = self.serving.as_ref().filter(|one| one.stage == Stage::BackingStore)?;
        matches!(serving.request.want, HomeRequest::Execute(_)).then_some(serving.request.id)
    }

    /// Returns whether a write of the key may currently reach the backing store. If so, the home
    /// must drop its cached copy of the item and stop answering [`HomeEffect::Read`] from it.
    pub fn may_have_write_in_flight(&self) -> bool {
        matches!(self.holders, Holders::Exclusive(..))
            || !self.unfenced.is_empty()
            || self.executing_request().is_some()
    }

    /// Records the version that an owner keeps after a downgrade. Call this before handling the
    /// acknowledgement; otherwise a copy that the owner wrote would be revoked as stale. Returns
    /// false if the acknowledgement is late.
    pub fn record_version(&mut self, node: &N, id: u64, version: u64) -> bool {
        let is_awaited = self.awaits_ack(node, id);
        if is_awaited {
            self.given = Some((version, true));
        }
        is_awaited
    }

    /// Returns whether the current request is waiting for `node` to acknowledge revocation `id`.
    fn awaits_ack(&self, node: &N, id: u64) -> bool {
        let waiting = self.serving.as_ref().and_then(|serving| serving.waiting.get(node));
        waiting.is_some_and(|(expected, _)| *expected == id)
    }

    /// Returns the number of requests queued behind the current one, or `None` if no request is
    /// being served.
    pub fn queued_request_count(&self) -> Option<usize> {
        self.serving.as_ref().map(|_| self.queue.len())
    }

    /// Returns whether the entry can be removed.
    pub fn is_empty(&self) -> bool {
        let idle = self.serving.is_none() && self.queue.is_empty() && self.unfenced.is_empty();
        idle && self.holders().next().is_none()
    }

    /// Returns the holders of the key other than `node`.
    fn others<'a>(&'a self, node: &'a N) -> impl Iterator<Item = &'a N> {
        self.holders().map(|(holder, _)| holder).filter(move |holder| *holder != node)
    }

    /// Records that `node` has lost its right to the key. If `kept` is true, it remains a reader.
    fn taken(&mut self, node: &N, kept: bool) {
        match &mut self.holders {
            Holders::Shared(sharers) => {
                if !kept {
                    sharers.remove(node);
                }
            }
            Holders::Exclusive(owner, holder) => {
                if owner == node {
                    // The holder may have set a value that has expired since, so the key is not
                    // necessarily unchanged.
                    self.given = self.given.filter(|(_, present)| *present);
                    let left = kept.then(|| (node.clone(), *holder));
                    self.holders = Holders::Shared(left.into_iter().collect());
                }
            }
        }
    }

    /// Records a grant, and returns the right that the node gets.
    ///
    /// A single reader of an existing key gets it exclusively, so that it can write without asking
    /// again. An absent key is only shared: if a node owned it exclusively, only this node would
    /// know whether it still is absent.
    fn record_grant(
        &mut self,
        node: N,
        session: Session,
        gid: GrantId,
        wanted: Right,
        present: bool,
    ) -> Right {
        let holder = Holder { session, gid };
        // A request that was sent before the node got the key does not revoke that grant.
        let owns = matches!(&self.holders, Holders::Exclusive(owner, _) if *owner == node);
        let alone = (present || owns) && self.others(&node).next().is_none();
        if wanted == Right::Exclusive || alone {
            self.holders = Holders::Exclusive(node, holder);
            return Right::Exclusive;
        }
        match &mut self.holders {
            Holders::Shared(sharers) => drop(sharers.insert(node, holder)),
            // Unreachable: an owner was downgraded to a sharer before.
            Holders::Exclusive(..) => {
                self.holders = Holders::Shared([(node, holder)].into_iter().collect());
            }
        }
        Right::Shared
    }

    /// Starts the next request, if none is being served.
    fn next<V>(
        &mut self,
        numbers: &mut Sequences,
        live: &impl Fn(&N) -> Option<Session>,
        out: &mut Effects<N, V, O>,
    ) {
        while self.serving.is_none() {
            let Some(request) = self.queue.pop_front() else { return };
            let gone = |(node, session): &(N, Session)| live(node) != Some(*session);
            if matches!(request.want, HomeRequest::Line(_)) && request.by.as_ref().is_none_or(gone)
            {
                out.push(HomeEffect::Refuse { request: request.id });
                continue;
            }
            let take = match request.want {
                HomeRequest::Line(Right::Shared) => RevokeKind::Downgrade,
                HomeRequest::Line(Right::Exclusive)
                | HomeRequest::Execute(_)
                | HomeRequest::Clear => RevokeKind::Invalidate,
            };
            let stage = Stage::Revoking;
            self.serving = Some(ActiveRequest { request, stage, waiting: VecMap::new() });
            self.revoke_all(numbers, take, out);
        }
    }

    /// Revokes all rights that conflict with the current request, then continues with it.
    fn revoke_all<V>(
        &mut self,
        numbers: &mut Sequences,
        take: RevokeKind,
        out: &mut Effects<N, V, O>,
    ) {
        let Some(serving) = &mut self.serving else { return };
        serving.stage = Stage::Revoking;
        // Revoke nothing from the requesting node: it has no line, or is about to get a stronger
        // right.
        let asks = |node: &N| match (&serving.request.by, &serving.request.want) {
            (Some((by, _)), HomeRequest::Line(_)) => by == node,
            _ => false,
        };
        let from: Vec<(N, Session)> = match &self.holders {
            Holders::Shared(_) if take == RevokeKind::Downgrade => Vec::new(),
            Holders::Shared(sharers) => {
                sharers.iter().map(|(node, holder)| (node.clone(), holder.session)).collect()
            }
            Holders::Exclusive(owner, holder) => vec![(owner.clone(), holder.session)],
        };
        let upto = numbers.last_grant();
        let from: Vec<(N, Session)> = from.into_iter().filter(|(node, _)| !asks(node)).collect();
        for (node, session) in from.iter().cloned() {
            let id = numbers.next_revocation_id();
            serving.waiting.insert(node.clone(), (id, session));
            out.push(HomeEffect::Revoke { from: node, session, id, upto, take });
        }
        self.advance(out);
    }

    /// Continues with the current request once no conflicting right is left.
    fn advance<V>(&mut self, out: &mut Effects<N, V, O>) {
        let Some(serving) = &mut self.serving else { return };
        if !serving.waiting.is_empty() || serving.stage != Stage::Revoking {
            return;
        }
        if !self.unfenced.is_empty() {
            serving.stage = Stage::Fencing(self.unfenced.len());
            let fence = |(node, session): &(N, Session)| HomeEffect::Fence {
                node: node.clone(),
                session: *session,
            };
            out.extend(self.unfenced.iter().map(fence));
            return;
        }
        serving.stage = Stage::BackingStore;
        let request = serving.request.id;
        match &serving.request.want {
            HomeRequest::Line(_) => out.push(HomeEffect::Read { request }),
            HomeRequest::Execute(change) => {
                out.push(HomeEffect::Execute { request, change: change.clone() });
            }
            HomeRequest::Clear => {
                out.push(HomeEffect::Cleared { request });
                // No node holds the key, so the next request need not wait.
                let next = self.queue.pop_front();
                let stage = Stage::Revoking;
                self.serving =
                    next.map(|request| ActiveRequest { request, stage, waiting: VecMap::new() });
                self.advance(out);
            }
        }
    }
}
