//! Validation of requests without looking at the state.
//!
//! The state machine validates again, and stores the messages in the replies of sessions, so a
//! replayed log must produce the same texts.

use std::collections::BTreeSet;

use super::{
    AWAITED_MAX, Acquire, Command, DAY_MS, GROUP_MAX, LINE_MAX, LockSpec, META_MAX, MIN_TTL_MS,
    Mode, NOTE_MAX, Request, RequestKey, Requester, TOKEN_MAX,
};
use crate::protocol::fault::{Code, Fault};
use crate::protocol::name::Name;

/// Checks a request against the limits that do not depend on the state. The leader calls this
/// before it appends the request; the machine is safe without it, and answers `Invalid`.
///
/// # Errors
/// Returns `InvalidArgument`, or `LimitReached` for excessive values. The message names the value,
/// and the hint suggests a fix.
pub fn check(request: &Request) -> Result<(), Fault> {
    check_key(request)?;
    check_command(&request.command)
}

/// Checks that the request key is valid, and is the kind of key that its command requires.
pub(super) fn check_key(request: &Request) -> Result<(), Fault> {
    let command = &request.command;
    let first = request.first_outstanding;
    let opens_session = matches!(command, Command::Acquire(ask) if ask.new_session().is_some());
    match (request.key, command) {
        (RequestKey::Session { seq: 0, .. }, _) => Err(invalid_argument(
            "seq 0 is not a request number",
            "number a session's requests from 1",
        )),
        (RequestKey::Session { seq, .. }, _) if first > seq => Err(invalid_argument(
            format!("first_outstanding {first} is above the request's own seq {seq}"),
            "a request that is sent is still outstanding",
        )),
        (RequestKey::Detached(_), _) if first != 0 => Err(invalid_argument(
            format!("first_outstanding is {first} with a detached key"),
            "it must be 0: only sessions number their requests",
        )),
        (RequestKey::Session { .. }, _) if opens_session => Err(invalid_argument(
            "Take has a session's key",
            "use a detached key: it opens a session of its own",
        )),
        (RequestKey::Session { .. }, Command::OpenSession { .. }) => Err(invalid_argument(
            "OpenSession has a session's key",
            "use a detached key: the session does not exist yet",
        )),
        (
            RequestKey::Detached(_),
            Command::Acquire(_)
            | Command::CloseSession
            | Command::CloseLater { .. }
            | Command::Acknowledge { .. },
        ) if !opens_session => Err(invalid_argument(
            "this command has a detached key",
            "open a session and use a key of it",
        )),
        (RequestKey::Detached(_), Command::Release { token: None, .. }) => Err(invalid_argument(
            "a release has neither a token nor a session",
            "name the grant's token",
        )),
        _ => Ok(()),
    }
}

/// Checks the values of the command.
pub(super) fn check_command(command: &Command) -> Result<(), Fault> {
    match command {
        Command::OpenSession { ttl_ms, meta, .. } => {
            check_ttl(*ttl_ms)?;
            check_text("the session's description", meta)
        }
        Command::Acquire(request) => check_acquire(request),
        Command::Renew { ttl_ms: Some(ttl_ms), .. }
        | Command::RenewLevel { ttl_ms: Some(ttl_ms), .. } => check_ttl(*ttl_ms),
        Command::CloseLater { after_ms, meta } => {
            check_ttl((*after_ms).max(MIN_TTL_MS))?;
            check_text("the session's description", meta)
        }
        Command::Convert { to, wait_ms, .. } => {
            check_wait(*wait_ms)?;
            check_conversion(*to)
        }
        Command::Release { token: None, owner: None, .. } => Err(invalid_argument(
            "a release names neither a token nor an owner",
            "name the grant's token, or the owner label that holds it",
        )),
        Command::ForceRelease { reason, .. } => check_text("the reason", reason),
        Command::Acknowledge { awaited } if awaited.len() > AWAITED_MAX => {
            let message = format!("{} requests are named as awaited", awaited.len());
            Err(Fault::new(Code::LimitReached, message)
                .hint(format!("at most {AWAITED_MAX} can be")))
        }
        Command::RaiseToken { to } if *to > TOKEN_MAX => Err(invalid_argument(
            format!("the counter of tokens cannot be raised to {}", to.0),
            format!("at most {} is possible: a script counts up to there exactly", TOKEN_MAX.0),
        )),
        Command::CloseSession
        | Command::Cancel { .. }
        | Command::Release { .. }
        | Command::Renew { .. }
        | Command::ReleaseLevel { .. }
        | Command::RenewLevel { .. }
        | Command::Acknowledge { .. }
        | Command::RaiseToken { .. } => Ok(()),
    }
}

fn check_acquire(request: &Acquire) -> Result<(), Fault> {
    let new = request.new_session();
    new.map_or(Ok(()), |new| check_ttl(new.ttl_ms))?;
    if request.waiting_ttl_ms > 0 || matches!(request.requester, Requester::Take { .. }) {
        check_ttl(request.waiting_ttl_ms)?;
    }
    new.map_or(Ok(()), |new| check_text("the session's description", &new.meta))?;
    check_wait(request.wait_ms)?;
    if let Requester::Take { line, .. } = &request.requester {
        check_nesting_depth(line)?;
    }
    check_note(&request.note)?;
    check_wants(&request.wants)
}

fn check_conversion(to: Mode) -> Result<(), Fault> {
    if !matches!(to, Mode::Permits { .. }) {
        return Ok(());
    }
    Err(invalid_argument(
        "a grant cannot be converted to permits",
        "convert to shared or exclusive, or release and acquire",
    ))
}

fn check_nesting_depth(line: &[u128]) -> Result<(), Fault> {
    if line.len() <= LINE_MAX {
        return Ok(());
    }
    let message = format!("{} commands inside each other", line.len());
    Err(Fault::new(Code::LimitReached, message).hint(format!("name at most {LINE_MAX} of them")))
}

/// Checks the length of a grant's note.
///
/// # Errors
/// Returns `InvalidArgument` if the note is too long.
pub fn check_note(note: &str) -> Result<(), Fault> {
    if note.len() <= NOTE_MAX {
        return Ok(());
    }
    let message = format!("the note is {} bytes long", note.len());
    Err(invalid_argument(message, format!("at most {NOTE_MAX} bytes")))
}

fn check_wants(wants: &[LockSpec]) -> Result<(), Fault> {
    if wants.is_empty() {
        return Err(invalid_argument("no lock is named", format!("name 1 to {GROUP_MAX} locks")));
    }
    if wants.len() > GROUP_MAX {
        let message = format!("{} locks in one request", wants.len());
        return Err(Fault::new(Code::LimitReached, message)
            .hint(format!("at most {GROUP_MAX} locks can be acquired together")));
    }
    let mut names: BTreeSet<&Name> = BTreeSet::new();
    for want in wants {
        if wants.len() > 1 && !names.insert(&want.lock) {
            return Err(invalid_argument(
                format!("lock {:?} is named twice", want.lock.as_str()),
                "name each lock of a group once",
            ));
        }
        check_mode(want)?;
    }
    Ok(())
}

fn check_mode(want: &LockSpec) -> Result<(), Fault> {
    let Mode::Permits { take, of } = want.mode else { return Ok(()) };
    if take == 0 || take > of {
        return Err(invalid_argument(
            format!("{take} of {of} permits of lock {:?}", want.lock.as_str()),
            "take at least 1 permit and at most as many as there are",
        ));
    }
    Ok(())
}

fn check_ttl(ttl_ms: u64) -> Result<(), Fault> {
    if (MIN_TTL_MS..=DAY_MS).contains(&ttl_ms) {
        return Ok(());
    }
    Err(invalid_argument(
        format!("a lease of {ttl_ms} ms is not between {MIN_TTL_MS} ms and {DAY_MS} ms (24 h)"),
        "ask for one that is, and renew it for as long as you need the lock",
    ))
}

fn check_wait(wait_ms: u64) -> Result<(), Fault> {
    if wait_ms <= DAY_MS {
        return Ok(());
    }
    Err(invalid_argument(
        format!("a wait of {wait_ms} ms is longer than {DAY_MS} ms (24 h)"),
        "wait less, then ask again",
    ))
}

fn check_text(what: &str, text: &str) -> Result<(), Fault> {
    if text.len() <= META_MAX {
        return Ok(());
    }
    let message = format!("{what} is {} bytes long", text.len());
    Err(Fault::new(Code::LimitReached, message).hint(format!("at most {META_MAX} bytes")))
}

fn invalid_argument(message: impl Into<String>, hint: impl Into<String>) -> Fault {
    Fault::new(Code::InvalidArgument, message).hint(hint)
}
