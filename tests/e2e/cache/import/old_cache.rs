//! Writes a cache into Redis in the layout of format 6, with more keys than the recordings have.

use dsync_harness::process::Redis;

const PREFIX: &str = "dsync:{dsync-cache}:";
/// The version counter, which is above the version of every key.
pub(super) const VERSION: u64 = 5_000_000;

/// The cache's keys in one Redis server.
pub(super) struct OldCache(redis::Connection);

fn key(name: &str) -> String {
    format!("{PREFIX}{name}")
}

impl OldCache {
    pub(super) fn of(redis: &Redis) -> Self {
        Self(redis.connection())
    }

    /// Stores `key/1` to `key/COUNT` with their numbers as versions, the pinned key `lock`, and the
    /// fence 8 for `lock` and for the missing key `deleted`.
    pub(super) fn fill(&mut self, count: u64, policy: &str) {
        for first in (1..=count).step_by(10_000) {
            let mut page = redis::pipe();
            for number in first..=count.min(first + 9_999) {
                let name = format!("key/{number}");
                page.cmd("HSET").arg(key(&format!("k:{name}")));
                page.arg(("v", format!("value {number}"), "n", number, "t", "all", "z", 616));
                for index in ["n", "t:all"] {
                    page.cmd("ZADD").arg((key(index), 0, &name));
                }
            }
            self.transaction(&mut page);
        }
        let mut rest = redis::pipe();
        rest.cmd("HSET").arg((key("k:lock"), "v", "owner", "n", 1, "t", "", "z", "800L"));
        rest.cmd("PEXPIRE").arg((key("k:lock"), 3_600_000));
        rest.cmd("ZADD").arg((key("n"), 0, "lock"));
        // This fence expires in the year 2286.
        for name in ["lock", "deleted"] {
            rest.cmd("HSET").arg((key("m"), name, "00000000000000000008 9999999999999   "));
        }
        rest.cmd("HSET").arg((key("state"), "version", VERSION, "policy", policy));
        rest.cmd("MSET").arg((key("format"), 6, key("s"), "moved", key("b"), "moved"));
        self.transaction(&mut rest);
    }

    /// A transaction needs only one sync of the append-only file.
    fn transaction(&mut self, commands: &mut redis::Pipeline) {
        commands.atomic().exec(&mut self.0).unwrap();
    }

    fn set_field(&mut self, hash: &str, field: &str, value: &[u8]) {
        redis::cmd("HSET").arg(key(hash)).arg(field).arg(value).exec(&mut self.0).unwrap();
    }

    pub(super) fn set_policy(&mut self, policy: &str) {
        self.set_field("state", "policy", policy.as_bytes());
    }

    /// Stores a view with these members.
    pub(super) fn set_view(&mut self, nodes: &[&str], lease_ms: u64) {
        let length = |count: usize| u16::try_from(count).unwrap().to_be_bytes().to_vec();
        let text = |text: &str| [length(text.len()), text.into()].concat();
        let number = |number: u64| number.to_be_bytes().to_vec();
        let mut view = vec![vec![1], number(1), text("run"), length(nodes.len())];
        for node in nodes {
            view.extend([text(node), number(1), text("127.0.0.1:1"), number(lease_ms), vec![0]]);
        }
        view.extend([length(0), vec![0]]);
        self.set_field("state", "view", &view.concat());
    }

    /// Stores an unfinished removal of the keys with `prefix`, up to `version`.
    pub(super) fn begin_removal(&mut self, version: u64, prefix: &str) {
        self.set_field("r", "1", format!("{version} node-cache-1\np{prefix}").as_bytes());
    }

    pub(super) fn claim(&mut self) -> Option<String> {
        redis::cmd("GET").arg(key("heir")).query(&mut self.0).unwrap()
    }

    pub(super) fn set_claim(&mut self, claim: &str) {
        redis::cmd("SET").arg(key("heir")).arg(claim).exec(&mut self.0).unwrap();
    }

    pub(super) fn delete(&mut self, names: &[&str]) {
        let keys: Vec<String> = names.iter().map(|name| key(name)).collect();
        redis::cmd("DEL").arg(keys).exec(&mut self.0).unwrap();
    }

    pub(super) fn wait_for_replicas(&mut self, count: u64) {
        let confirmed: u64 = redis::cmd("WAIT").arg(count).arg(30_000).query(&mut self.0).unwrap();
        assert_eq!(confirmed, count);
    }

    /// Returns the sorted names of all keys, without their common prefix.
    pub(super) fn keys(&mut self) -> Vec<String> {
        let all: Vec<String> = redis::cmd("KEYS").arg(key("*")).query(&mut self.0).unwrap();
        let mut names: Vec<String> = all.iter().map(|name| name.replacen(PREFIX, "", 1)).collect();
        names.sort();
        names
    }

    /// Checks that only the fence and the finished claim are left.
    pub(super) fn assert_deleted(&mut self) {
        assert_eq!(self.keys(), ["b", "format", "heir", "s"]);
        let format: u16 = redis::cmd("GET").arg(key("format")).query(&mut self.0).unwrap();
        assert_eq!(format, 7);
        assert_eq!(self.claim().unwrap().split(' ').nth(1), Some("done"));
    }
}
