//! Detects a Redis that is slow, and names the commands that block it.

use super::{About, CheckId, Explanation, Fix, Problem};
use crate::redis::errors::redis_cli;
use crate::text::{abridged, duration};

/// A periodic check of Redis that takes this long is slow.
pub const SLOW_CHECK_MS: u64 = 500;
/// A command that takes this long delays all other clients noticeably.
const SLOW_COMMAND_MS: u64 = 100;
/// How long slow checks and commands count.
const RECENT_MS: u64 = 60_000;
/// Maximum length of a text that comes from Redis.
const TEXT_MAX: usize = 80;

/// A command that has blocked Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlowCommand {
    /// The name of the command. Its arguments are left out, because they may be secret.
    pub name: String,
    /// How long the command took.
    pub took_ms: u64,
    /// The address and the name of the client that sent it, if known.
    pub client: Option<String>,
}

impl SlowCommand {
    /// Returns the command with the highest mean time in the reply to `INFO commandstats`.
    pub fn from_statistics(info: &str) -> Option<Self> {
        let commands = info.lines().filter_map(|line| {
            let (name, fields) = line.strip_prefix("cmdstat_")?.split_once(':')?;
            let mean = fields.split(',').find_map(|it| it.strip_prefix("usec_per_call="))?;
            let took_ms = mean.split('.').next()?.trim().parse::<u64>().ok()? / 1_000;
            Some(Self { name: name.to_owned(), took_ms, client: None })
        });
        commands.max_by_key(|command| command.took_ms)
    }
}

/// The recent slow checks of a node's Redis.
#[derive(Debug, Default)]
pub struct SlowRedis {
    /// The times of the last two slow checks. A single one is an incident, such as a restart.
    checks: [Option<u64>; 2],
    cause: Option<SlowCommand>,
}

impl SlowRedis {
    /// Records that a check was slow although Redis is running, with its slowest recent command.
    pub fn record(&mut self, now: u64, slowest: Option<SlowCommand>) {
        self.checks = [self.checks[1], Some(now)];
        self.cause = slowest.filter(|command| command.took_ms >= SLOW_COMMAND_MS);
    }

    /// Returns a warning if the Redis at `server` has repeatedly been slow.
    pub fn problem(&self, now: u64, server: &str) -> Option<Problem> {
        self.checks[0].filter(|at| at + RECENT_MS > now)?;
        let Some(SlowCommand { name, took_ms, client }) = &self.cause else {
            let what = Explanation::new(format!("Redis at {server} is slow"));
            return Some(warning(what, slow_redis_fix(server)));
        };
        let name = abridged(&name.to_uppercase(), TEXT_MAX);
        let from = client.as_ref().map(|it| format!(" from {}", abridged(it, TEXT_MAX)));
        let from = from.unwrap_or_default();
        let what = Explanation::new(format!("Redis at {server} is slow: {name}{from} blocks it"))
            .detail(&format!("That command takes {}", duration(*took_ms)));
        let fix = format!(
            "stop the program that sends {name} ({} SLOWLOG GET lists each call and its client), or \
             give dsync a Redis of its own",
            redis_cli(server)
        );
        Some(warning(what, Fix::from(fix)))
    }
}

fn warning(what: Explanation, fix: Fix) -> Problem {
    Problem::warning(CheckId::RedisSpeed, what).about(About::Store).fix(fix)
}

/// Returns the fix for a Redis that is slow for an unknown reason.
pub fn slow_redis_fix(server: &str) -> Fix {
    Fix::from(format!(
        "look for slow commands ({} SLOWLOG GET), and check the disk, CPU and network of Redis",
        redis_cli(server)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_slow_checks_name_the_slowest_command_for_a_minute() {
        let info = "cmdstat_get:calls=9,usec=90,usec_per_call=10.00,failed_calls=0\r\n\
                    cmdstat_keys:calls=2,usec=4000000,usec_per_call=2000000.00\r\n";
        let mut log = SlowRedis::default();
        log.record(0, SlowCommand::from_statistics(info));
        assert_eq!(log.problem(1, "r:1"), None);
        log.record(5_000, SlowCommand::from_statistics(info));
        let summary = log.problem(6_000, "r:1").unwrap().what.summary;
        assert_eq!(summary, "Redis at r:1 is slow: KEYS blocks it");
        assert_eq!(log.problem(60_000, "r:1"), None);
    }
}
