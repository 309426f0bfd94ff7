//! The cache that formats 1 to 6 kept in Redis, and the script calls that [import](crate::cache::import) it.
//!
//! All keys start with `dsync:{dsync-cache}:`.
//!
//! | key | type | content |
//! |---|---|---|
//! | `state` | hash | `version`, `policy` and `view`. Formats 1 and 2 call it `s` |
//! | `beats` | hash | a heartbeat for each node. Formats 1 and 2 call it `b` |
//! | `n` | sorted set | the names of all keys, including some that have expired |
//! | `k:KEY` | hash | `v`: value, `n`: version, `t`: tags, `z`: size, pin and stale window, `b` and `c`: earlier versions, `i` and `o`: id and outcome of the last write |
//! | `m` | hash | the fence and the load of each key that has one |
//! | `r` | hash | the pending removals |
//! | `heir` | string | the [`Heir`]; only the import writes it |
//!
//! The other keys are indexes, which the import does not need.

mod decode;
mod heir;

pub(crate) use self::decode::heartbeat_member;
pub use self::decode::{FencePage, Head, KeyPage, scan_cursor};
pub use self::heir::{Heir, Plan};
use crate::cache::op::Key;
use crate::compat::format::Format;
use crate::redis::Call;

/// The key that holds the state in formats 1 and 2.
pub const STATE_KEY: &str = "dsync:{dsync-cache}:s";
/// The key that holds the heartbeats in formats 1 and 2.
pub const HEARTBEAT_KEY: &str = "dsync:{dsync-cache}:b";

/// The script that runs every [`Request`].
pub const SCRIPT: &str = concat!(
    include_str!("../../redis/lua/format.lua"),
    "local function fence()\n",
    include_str!("../../redis/lua/fence.lua"),
    "end\n",
    include_str!("redis/import.lua"),
);

/// An operation of the [`SCRIPT`]. One with a `claim` returns nil if Redis does not have that claim.
#[derive(Debug, Clone, Copy)]
pub enum Request<'a> {
    /// Reads the [`Head`].
    Head,
    /// Fences the old nodes, and stores the claim unless another one takes precedence.
    Claim(&'a str),
    /// Reads a [`KeyPage`].
    Keys {
        /// Without a claim, the values are zeros of the right length.
        claim: Option<&'a str>,
        /// The cursor of the previous page.
        after: Option<&'a Key>,
    },
    /// Reads a [`FencePage`].
    Fences {
        /// `None` if the data is only being measured.
        claim: Option<&'a str>,
        /// 0, or the cursor of the previous page. It is valid only on the same connection.
        cursor: u64,
    },
    /// Deletes some of the old keys, and returns a [`scan_cursor`].
    Delete {
        /// The claim of the finished import.
        claim: &'a str,
        /// 0, or the previous cursor. It is valid only on the same connection.
        cursor: u64,
    },
}

impl Request<'_> {
    /// Encodes the request.
    pub fn call(self) -> Call {
        let (operation, first, second) = match self {
            Self::Head => ("head", "", String::new()),
            Self::Claim(claim) => ("claim", heir::cluster_of(claim), claim.to_owned()),
            Self::Keys { claim, after } => {
                let from = after.map_or_else(|| "-".to_owned(), |key| format!("({key}"));
                ("keys", claim.unwrap_or_default(), from)
            }
            Self::Fences { claim, cursor } => {
                ("fences", claim.unwrap_or_default(), cursor.to_string())
            }
            Self::Delete { claim, cursor } => ("delete", claim, cursor.to_string()),
        };
        let format = Format::OLDEST_SERVED.to_string();
        let args = [format.as_str(), "state", "beats", operation, first, &second];
        Call {
            keys: [STATE_KEY, HEARTBEAT_KEY].map(Vec::from).into(),
            args: args.map(Vec::from).into(),
        }
    }
}
