//! Uses the public lock API.

use std::time::Duration;

use dsync::lock::{
    Acquire, Change, CycleStep, Delay, FencingGuard, Grant, Holder, HolderDetails, LockError,
    LockGuard, LockView, Loss, Mode, Policy, Session, SessionId, SessionOptions, StaleToken, Token,
    Waiter, Watch, holders, list, watch,
};
use dsync::{Client, Fault, Name};

use super::any;

async fn use_session(client: &Client) -> Result<(), LockError> {
    let options = SessionOptions::new("billing@host7").ttl(Duration::from_secs(5)).meta("nightly");
    let session: Session = Session::open(client, options).await?;
    let (_, _): (SessionId, &Name) = (session.id(), session.owner());
    let _: [Duration; 3] = [session.ttl(), session.deadline(), session.time_left()];
    if !session.is_valid() {
        session.lost().await;
    }
    let how =
        Acquire::shared().wait(Duration::from_secs(1)).policy(Policy::WoundWait).owner("task");
    let guard: LockGuard = session.acquire("invoices", &how).await?;
    let holder: Option<Holder> = session.validate("invoices", guard.token()).await?;
    drop(holder);
    let leader: Session = session.with_note("10.0.0.7:443");
    drop(leader.acquire("leader", &Acquire::exclusive().max_hold(Duration::from_secs(60))).await?);
    drop::<Vec<HolderDetails>>(holders(client, "leader").await?);
    drop::<Vec<LockView>>(list(client, "lead").await?);
    let mut follower: Watch = watch(client, "leader").await?;
    let Change { is_granted, owner, token, note, time, .. } = follower.next().await?;
    drop::<(bool, String, Token, Option<String>, Option<std::time::SystemTime>)>((
        is_granted,
        owner.into(),
        token,
        note,
        time,
    ));
    let tried: Option<LockGuard> = session.try_acquire("letters", &Acquire::exclusive()).await?;
    drop(tried);
    let both = [("a", Mode::Shared), ("b", Mode::Exclusive)];
    let all: Vec<LockGuard> = session.acquire_many(&both, &Acquire::mode(Mode::Shared)).await?;
    drop(all);
    use_guard(guard).await?;
    session.close().await
}

async fn use_guard(mut guard: LockGuard) -> Result<(), LockError> {
    let (_, _, _): (&Name, Mode, u32) = (guard.name(), guard.mode(), guard.count());
    guard.convert(Mode::Exclusive, Duration::from_secs(1)).await?;
    if guard.is_valid() {
        return guard.release().await;
    }
    drop::<Loss>(guard.lost().await);
    let _: Token = guard.leak();
    Ok(())
}

fn grant_tokens(grants: &[Grant]) -> Vec<Token> {
    grants.iter().map(|grant| grant.token).collect()
}

fn check_fencing_token(token: Token) -> Result<Token, StaleToken> {
    FencingGuard::new().check(token)?;
    let stored = FencingGuard::starting_at(Token(7));
    stored.check(token)?;
    Ok(stored.largest())
}

fn acquire() -> Acquire {
    Acquire {
        mode: any::<Mode>(),
        wait: any::<Duration>(),
        policy: any::<Policy>(),
        age: any::<u64>(),
        max_hold: any::<Option<Duration>>(),
        owner: any::<Option<String>>(),
    }
}

fn lock_error() -> [LockError; 8] {
    [
        LockError::SessionLost,
        LockError::WouldBlock { holders: any::<Vec<Holder>>(), delay: any::<Option<Delay>>() },
        LockError::Timeout,
        LockError::Deadlock(any::<Vec<CycleStep>>()),
        LockError::Wounded { lock: any::<Name>(), by: any::<Name>() },
        LockError::NotHolder { current: any::<Vec<Holder>>() },
        LockError::Cancelled,
        LockError::Fault(any::<Fault>()),
    ]
}

fn loss() -> [Loss; 3] {
    [Loss::Session, Loss::Revoked { by: any::<Name>(), grace: any::<Duration>() }, Loss::Taken]
}

fn session_options() -> SessionOptions {
    SessionOptions { ttl: any::<Duration>(), owner: any::<String>(), meta: any::<String>() }
}

fn stale_token() -> StaleToken {
    StaleToken { token: any::<Token>(), largest: any::<Token>() }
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

fn permits() -> Mode {
    Mode::Permits { take: any::<u32>(), of: any::<u32>() }
}
