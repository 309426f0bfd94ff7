//! Parsers for the arguments of the lock verbs.

use dsync_core::lock::{SessionId, Token};
use dsync_core::protocol::name::Name;

use super::reject_flag_like_value;

/// Parses a fencing token, which is a positive integer.
pub fn token(text: &str) -> Result<Token, String> {
    match text.parse::<u64>() {
        Ok(number) if number > 0 => Ok(Token(number)),
        _ => Err(format!("{text:?} is not a token; `dsctl lock show NAME` lists the tokens")),
    }
}

/// Parses a session id.
pub fn session(text: &str) -> Result<SessionId, String> {
    let hint = "`dsctl lock acquire -o json` prints it";
    text.parse().map(SessionId).map_err(|_| format!("{text:?} is not a session; {hint}"))
}

/// Parses a reason, which is a single line of at most 255 bytes.
pub fn reason(text: &str) -> Result<Name, String> {
    reject_flag_like_value(text)?;
    Name::parse("reason", text.trim()).map_err(|fault| fault.message)
}
