//! A script and its hash.
//!
//! Redis Functions are not used because a server has only one version of them, and nodes of two
//! versions may share a Redis.

use std::sync::Arc;

use redis::Cmd;

/// A Lua script, called by its hash.
#[derive(Debug, Clone)]
pub struct Script {
    text: Arc<str>,
    hash: String,
}

impl Script {
    /// Creates a script.
    pub fn new(text: &str) -> Self {
        Self { text: text.into(), hash: redis::Script::new(text).get_hash().to_owned() }
    }

    /// Returns the `EVALSHA` command that calls this script.
    pub(super) fn evalsha_command(&self, keys: &[Vec<u8>], args: &[Vec<u8>]) -> Cmd {
        let mut call = redis::cmd("EVALSHA");
        call.arg(&self.hash).arg(keys.len());
        for part in keys.iter().chain(args) {
            call.arg(part.as_slice());
        }
        call
    }

    /// Returns the command that loads this script into the server.
    pub(super) fn load_command(&self) -> Cmd {
        let mut load = redis::cmd("SCRIPT");
        load.arg("LOAD").arg(&*self.text);
        load
    }
}
