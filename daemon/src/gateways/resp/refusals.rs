//! Records refused Redis commands so that the doctor can report them. Arguments are omitted because
//! they contain values and passwords.

use dsync_core::Code;
use dsync_core::resp::reply::Reply;
use dsync_core::resp::table;
use dsync_core::work::refusals::Refused;

use crate::gateways::node::ScopedClient;
use crate::inbound::Authenticator;

/// Commands whose refusal is not recorded, because libraries and exporters work without them.
const OPTIONAL_COMMANDS: [&str; 7] =
    ["CLIENT", "COMMAND", "CONFIG", "LATENCY", "MEMORY", "MODULE", "SLOWLOG"];
/// Maximum length of a recorded command name. A longer word is not a command, and could contain
/// arbitrary data.
const NAME_MAX: usize = 20;

pub(super) const TOKEN_FIX: &str =
    "set the client's password to a token with the required right: `dsctl token create`";
pub(super) const VALUE_SIZE_FIX: &str = "change the client to store smaller or compressed values";
pub(super) const LESS_WORK_FIX: &str =
    "change the client to read or move fewer elements at a time: see docs/reference/guarantees.md";

pub(super) fn record_refusal(
    authenticator: &dyn Authenticator,
    node: Option<&ScopedClient>,
    code: Code,
    asked: &str,
    why: &str,
    fix: &str,
) {
    let refused = Refused { protocol: "resp", code, asked, name: None, why, fix: Some(fix) };
    authenticator.record_refusal(node.map(|node| node.access.caller()), refused);
}

/// Records a refusal of the command `name`, if `reply` is an error that the doctor should report.
pub(super) fn record_if_refused(
    authenticator: &dyn Authenticator,
    node: Option<&ScopedClient>,
    name: &[u8],
    reply: &Reply,
) {
    let Reply::Error(text) = reply else { return };
    let is_name =
        name.len() <= NAME_MAX && name.iter().all(|c| c.is_ascii_alphabetic() || b"._".contains(c));
    let upper = if is_name { String::from_utf8_lossy(name).to_uppercase() } else { String::new() };
    let unsupported =
        "see docs/clients/redis.md for the supported commands; use a Redis server for the others";
    let (code, why, fix) = match text.split_once(' ') {
        _ if OPTIONAL_COMMANDS.contains(&upper.as_str()) => return,
        _ if table::find(name).is_none() => {
            (Code::InvalidArgument, "dsync does not support this command", unsupported)
        }
        Some(("NOAUTH" | "NOPERM", why)) => (Code::Denied, why, TOKEN_FIX),
        Some(("ERR" | "REFUSED", why)) => (Code::InvalidArgument, why, unsupported),
        Some(_) | None => return,
    };
    record_refusal(authenticator, node, code, &format!("the Redis command {upper}"), why, fix);
}
