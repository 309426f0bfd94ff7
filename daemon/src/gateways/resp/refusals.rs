//! Tells the doctor of Redis commands that were refused. Arguments are left out: they are values and passwords.

use dsync_core::Code;
use dsync_core::resp::reply::Reply;
use dsync_core::resp::table;
use dsync_core::work::refusals::Refused;

use crate::gateways::node::Node;
use crate::inbound::Authenticator;

/// Libraries and exporters try these, and do without.
const OPTIONAL: [&str; 6] = ["CLIENT", "CONFIG", "LATENCY", "MEMORY", "MODULE", "SLOWLOG"];
/// A longer word is no command, and may be anything.
const NAME_MAX: usize = 20;

pub(super) const GIVE_A_TOKEN: &str =
    "give it a token with that right as its password: `dsctl token create`";
pub(super) const SMALLER: &str = "let it store smaller values, or compress them";

pub(super) fn note(
    to: &dyn Authenticator,
    node: Option<&Node>,
    code: Code,
    [asked, why, fix]: [&str; 3],
) {
    let refused = Refused { protocol: "resp", code, asked, name: None, why, fix: Some(fix) };
    to.refused(node.map(|node| node.access.caller()), refused);
}

/// Notes the reply to a command of that name, if it refuses it.
pub(super) fn of_command(to: &dyn Authenticator, node: Option<&Node>, name: &[u8], reply: &Reply) {
    let Reply::Error(text) = reply else { return };
    let is_name =
        name.len() <= NAME_MAX && name.iter().all(|c| c.is_ascii_alphabetic() || b"._".contains(c));
    let upper = if is_name { String::from_utf8_lossy(name).to_uppercase() } else { String::new() };
    let unsupported =
        "docs/clients/redis.md has what works; give that program a Redis for the rest";
    let (code, why, fix) = match text.split_once(' ') {
        _ if OPTIONAL.contains(&upper.as_str()) => return,
        _ if table::find(name).is_none() => {
            (Code::InvalidArgument, "dsync does not have it", unsupported)
        }
        Some(("NOAUTH" | "NOPERM", why)) => (Code::Denied, why, GIVE_A_TOKEN),
        Some(("ERR", why)) => (Code::InvalidArgument, why, unsupported),
        Some(_) | None => return,
    };
    note(to, node, code, [&format!("the Redis command {upper}"), why, fix]);
}
