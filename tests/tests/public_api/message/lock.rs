//! Uses the messages of the lock service.

use dsync::Name;
use dsync::message::lock::{
    Command, CycleStep, Delay, Event, EventKind, Grant, GrantStatus, Holder, HolderDetails,
    LockReply, LockRequest, LockSpec, LockView, Lookup, Mode, Outcome, Policy, Request, RequestKey,
    SessionId, SessionView, Token, Waiter,
};

use crate::public_api::any;

fn unwrap_token_and_session(token: Token, SessionId(session): SessionId) -> [u64; 2] {
    [token.0, session]
}

fn lock_reply() -> [LockReply; 11] {
    [
        LockReply::Outcome(any::<Outcome>()),
        LockReply::KeptAlive { expires_in_ms: any::<u64>() },
        LockReply::Lookup(any::<Lookup>()),
        LockReply::Lock(any::<Option<LockView>>()),
        LockReply::Locks { items: any::<Vec<LockView>>(), more: any::<bool>() },
        LockReply::Valid(any::<Option<Holder>>()),
        LockReply::WaitGraph { steps: any::<Vec<CycleStep>>(), more: any::<bool>() },
        LockReply::Sessions { items: any::<Vec<SessionView>>(), more: any::<bool>() },
        LockReply::Events {
            items: any::<Vec<Event>>(),
            next_index: any::<u64>(),
            gap: any::<bool>(),
        },
        LockReply::Holding(any::<GrantStatus>()),
        LockReply::Holders(any::<Vec<HolderDetails>>()),
    ]
}

fn lock_request() -> [LockRequest; 11] {
    [
        LockRequest::Do(any::<Request>()),
        LockRequest::KeepAlive { session: any::<SessionId>() },
        LockRequest::Await { key: any::<RequestKey>(), wait_ms: any::<u64>() },
        LockRequest::Get { lock: any::<Name>() },
        LockRequest::List {
            prefix: any::<String>(),
            waiting: any::<bool>(),
            after: any::<Option<Name>>(),
            limit: any::<u32>(),
        },
        LockRequest::Validate { lock: any::<Name>(), token: any::<Token>() },
        LockRequest::WaitGraph,
        LockRequest::Holders { locks: any::<Vec<Name>>(), each: any::<u32>() },
        LockRequest::Sessions { after: any::<SessionId>(), limit: any::<u32>() },
        LockRequest::Events { from_index: any::<u64>(), wait_ms: any::<u64>() },
        LockRequest::Holding {
            lock: any::<Name>(),
            token: any::<Token>(),
            known: any::<GrantStatus>(),
            wait_ms: any::<u64>(),
        },
    ]
}

fn command() -> [Command; 11] {
    [
        Command::OpenSession {
            ttl_ms: any::<u64>(),
            owner: any::<Name>(),
            meta: any::<String>(),
            ephemeral: any::<bool>(),
        },
        Command::CloseSession,
        Command::Acquire {
            wants: any::<Vec<LockSpec>>(),
            owner: any::<Name>(),
            wait_ms: any::<u64>(),
            policy: any::<Policy>(),
            age: any::<u64>(),
            max_hold_ms: any::<u64>(),
        },
        Command::Cancel { target: any::<RequestKey>() },
        Command::Release {
            lock: any::<Name>(),
            token: any::<Option<Token>>(),
            owner: any::<Option<Name>>(),
            all: any::<bool>(),
        },
        Command::Renew { lock: any::<Name>(), token: any::<Token>(), ttl_ms: any::<Option<u64>>() },
        Command::Convert {
            lock: any::<Name>(),
            token: any::<Token>(),
            to: any::<Mode>(),
            wait_ms: any::<u64>(),
        },
        Command::ForceRelease {
            lock: any::<Name>(),
            token: any::<Token>(),
            actor: any::<Name>(),
            reason: any::<String>(),
        },
        Command::Acknowledge { awaited: any::<Vec<u64>>() },
        Command::RaiseToken { to: any::<Token>() },
        Command::Take {
            wants: any::<Vec<LockSpec>>(),
            owner: any::<Name>(),
            meta: any::<String>(),
            ttl_ms: any::<u64>(),
            waiting_ttl_ms: any::<u64>(),
            wait_ms: any::<u64>(),
            policy: any::<Policy>(),
            line: any::<Vec<u128>>(),
        },
    ]
}

fn reentrancy_commands() -> [Command; 4] {
    [
        Command::TakeAndKeep {
            wants: any::<Vec<LockSpec>>(),
            owner: any::<Name>(),
            meta: any::<String>(),
            ttl_ms: any::<u64>(),
            waiting_ttl_ms: any::<u64>(),
            wait_ms: any::<u64>(),
            policy: any::<Policy>(),
            line: any::<Vec<u128>>(),
        },
        Command::ReleaseLevel {
            lock: any::<Name>(),
            token: any::<Token>(),
            session: any::<SessionId>(),
        },
        Command::RenewLevel {
            lock: any::<Name>(),
            token: any::<Token>(),
            session: any::<SessionId>(),
            ttl_ms: any::<Option<u64>>(),
        },
        Command::CloseLater { after_ms: any::<u64>(), meta: any::<String>() },
    ]
}

fn command_with_a_note() -> [Command; 2] {
    [
        Command::AcquireWith {
            wants: any::<Vec<LockSpec>>(),
            owner: any::<Name>(),
            wait_ms: any::<u64>(),
            policy: any::<Policy>(),
            age: any::<u64>(),
            max_hold_ms: any::<u64>(),
            note: any::<String>(),
            waiting_ttl_ms: any::<u64>(),
        },
        Command::TakeInSession {
            wants: any::<Vec<LockSpec>>(),
            waiting_ttl_ms: any::<u64>(),
            wait_ms: any::<u64>(),
            policy: any::<Policy>(),
            line: any::<Vec<u128>>(),
            self_renewing: any::<bool>(),
            max_hold_ms: any::<u64>(),
            note: any::<String>(),
        },
    ]
}

fn holder_details() -> HolderDetails {
    HolderDetails {
        lock: any::<Name>(),
        holder: any::<Holder>(),
        note: any::<Option<String>>(),
        held_ms: any::<Option<u64>>(),
        hold_left_ms: any::<Option<u64>>(),
    }
}

fn cycle_step() -> CycleStep {
    CycleStep {
        waiter: any::<Name>(),
        session: any::<SessionId>(),
        lock: any::<Name>(),
        holder: any::<Name>(),
    }
}

fn delay() -> Delay {
    Delay { remaining_ms: any::<u64>(), reason: any::<String>() }
}

fn event() -> Event {
    Event { index: any::<u64>(), at_ms: any::<u64>(), kind: any::<EventKind>() }
}

fn event_kind() -> [EventKind; 5] {
    [
        EventKind::Granted {
            grant: any::<Grant>(),
            owner: any::<Name>(),
            session: any::<SessionId>(),
        },
        EventKind::Released {
            lock: any::<Name>(),
            token: any::<Token>(),
            owner: any::<Name>(),
            why: any::<String>(),
        },
        EventKind::Revoke {
            lock: any::<Name>(),
            token: any::<Token>(),
            session: any::<SessionId>(),
            by: any::<Name>(),
            grace_ms: any::<u64>(),
        },
        EventKind::SessionExpired { session: any::<SessionId>(), owner: any::<Name>() },
        EventKind::Deadlock(any::<Vec<CycleStep>>()),
    ]
}

fn grant() -> Grant {
    Grant { lock: any::<Name>(), mode: any::<Mode>(), token: any::<Token>(), count: any::<u32>() }
}

fn holder() -> Holder {
    Holder {
        owner: any::<Name>(),
        session: any::<SessionId>(),
        mode: any::<Mode>(),
        token: any::<Token>(),
        count: any::<u32>(),
        expires_in_ms: any::<u64>(),
    }
}

fn grant_status() -> [GrantStatus; 3] {
    [
        GrantStatus::Held,
        GrantStatus::Revoked { by: any::<Name>(), grace_ms: any::<u64>() },
        GrantStatus::Gone,
    ]
}

fn lock_view() -> LockView {
    LockView {
        name: any::<Name>(),
        mode: any::<Option<Mode>>(),
        holders: any::<Vec<Holder>>(),
        waiters: any::<Vec<Waiter>>(),
        delay: any::<Option<Delay>>(),
        more_holders: any::<u32>(),
        more_waiters: any::<u32>(),
    }
}

fn lookup() -> [Lookup; 3] {
    [Lookup::Pending { position: any::<u32>() }, Lookup::Done(any::<Outcome>()), Lookup::Unknown]
}

fn mode() -> [Mode; 3] {
    [Mode::Exclusive, Mode::Shared, Mode::Permits { take: any::<u32>(), of: any::<u32>() }]
}

fn outcome() -> [Outcome; 21] {
    [
        Outcome::SessionOpened { session: any::<SessionId>(), ttl_ms: any::<u64>() },
        Outcome::SessionClosed,
        Outcome::Granted(any::<Vec<Grant>>()),
        Outcome::Queued { position: any::<u32>(), blockers: any::<Vec<Holder>>() },
        Outcome::WouldBlock { holders: any::<Vec<Holder>>(), delay: any::<Option<Delay>>() },
        Outcome::Timeout,
        Outcome::Deadlock(any::<Vec<CycleStep>>()),
        Outcome::Wounded { lock: any::<Name>(), by: any::<Name>() },
        Outcome::Cancelled,
        Outcome::Released { token: any::<Token>(), remaining: any::<u32>() },
        Outcome::Renewed { expires_in_ms: any::<u64>(), session: any::<SessionId>() },
        Outcome::Converted(any::<Grant>()),
        Outcome::SessionExpired,
        Outcome::NotHolder { current: any::<Vec<Holder>>() },
        Outcome::LimitReached(any::<String>()),
        Outcome::StaleSeq,
        Outcome::Invalid(any::<String>()),
        Outcome::Acknowledged,
        Outcome::TokenRaised { last: any::<Token>() },
        Outcome::Taken {
            session: any::<SessionId>(),
            ttl_ms: any::<u64>(),
            grants: any::<Vec<Grant>>(),
        },
        Outcome::Waits {
            session: any::<SessionId>(),
            ttl_ms: any::<u64>(),
            position: any::<u32>(),
            blockers: any::<Vec<Holder>>(),
        },
    ]
}

fn request() -> Request {
    Request { key: any::<RequestKey>(), first_outstanding: any::<u64>(), command: any::<Command>() }
}

fn request_key() -> [RequestKey; 2] {
    [
        RequestKey::Session { session: any::<SessionId>(), seq: any::<u64>() },
        RequestKey::Detached(any::<u128>()),
    ]
}

fn session_view() -> SessionView {
    SessionView {
        session: any::<SessionId>(),
        owner: any::<Name>(),
        meta: any::<String>(),
        ttl_ms: any::<u64>(),
        expires_in_ms: any::<u64>(),
        grants: any::<u32>(),
        tickets: any::<u32>(),
    }
}

fn waiter() -> Waiter {
    Waiter {
        owner: any::<Name>(),
        session: any::<SessionId>(),
        mode: any::<Mode>(),
        position: any::<u32>(),
        waiting_ms: any::<u64>(),
        group: any::<Vec<Name>>(),
        upgrade: any::<bool>(),
    }
}

fn lock_spec() -> LockSpec {
    LockSpec { lock: any::<Name>(), mode: any::<Mode>() }
}
