//! Runs [scripts](crate::cache::scripts) within their time, and keeps their sources.

use std::time::Duration;

use super::script_host::{Running, ScriptHost};
use super::{Keyspace, Stop};
use crate::cache::effect::Effect;
use crate::cache::executor::Pace;
use crate::cache::op::Bytes;
use crate::cache::scripts::{Interpreter, Invocation, Script, SourceChange, Sources, Stopped};
use crate::cache::stream::Refusal;
use crate::cache::uses::hash_of;
use crate::resp::reply::Reply;

/// The time that the scripts of a transaction may take on an event loop.
const QUICK_TIME: Duration = Duration::from_millis(2);
/// The same for all transactions of one run of the executor.
const QUICK_TOTAL: Duration = Duration::from_millis(4);
/// The time that counts as one unit of work on an event loop.
const QUICK_NANOSECONDS_PER_WORK: u128 = 250;
/// The same on another thread, where a batch may take a quarter of a second. Otherwise each slow
/// script would need a commit of its own, and the writes behind it would wait for all of those.
const SLOW_NANOSECONDS_PER_WORK: u128 = 8_000;
/// Hashing this many bytes of a source counts as one unit of work.
const HASHED_BYTES_PER_WORK: usize = 32;

/// How a command names its script.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ScriptName<'a> {
    Source(&'a [u8]),
    Digest(&'a [u8]),
}

impl<'a> Keyspace<'a> {
    /// Returns all work so far, including the time that scripts have taken.
    pub(in crate::cache) fn effort(&self) -> usize {
        let unit = match self.setup.pace {
            Pace::Quick => QUICK_NANOSECONDS_PER_WORK,
            Pace::Slow => SLOW_NANOSECONDS_PER_WORK,
        };
        let of_scripts = self.script_time.as_nanos() / unit;
        self.work.saturating_add(of_scripts.try_into().unwrap_or(usize::MAX))
    }

    fn interpreter(&self) -> Result<&'a dyn Interpreter, Reply> {
        self.interpreter.ok_or_else(|| Reply::refusal("scripts are not available here"))
    }

    /// Runs a script. With `is_read_only`, its writes fail.
    pub(crate) fn evaluate(
        &mut self,
        name: ScriptName<'_>,
        keys: &[&[u8]],
        arguments: &[&[u8]],
        is_read_only: bool,
    ) -> Result<Reply, Reply> {
        let interpreter = self.interpreter()?;
        let stored;
        let (digest, source) = match name {
            ScriptName::Source(source) if is_read_only => (self.digest(source)?, source),
            ScriptName::Source(source) => (self.keep_script(source, false)?, source),
            ScriptName::Digest(digest) => {
                let unknown = "NOSCRIPT No matching script. Please use EVAL.";
                stored = self.find_script(digest).ok_or_else(|| Reply::Error(unknown.into()))?;
                (String::from_utf8_lossy(digest).to_ascii_lowercase(), stored.as_slice())
            }
        };
        let flags = interpreter.flags(source);
        if is_read_only && flags.is_some_and(|flags| !flags.no_writes) {
            return Err(Reply::error(
                "Can not execute a script with write flag using *_ro command.",
            ));
        }
        let may_write = !is_read_only && flags.is_none_or(|flags| !flags.no_writes);
        let (script, seed, db) = (Script { digest: &digest, source }, self.random(), self.db);
        self.running = Some(Running::default());
        let reply = self.with_time_limit(&digest, |keyspace, time_limit| {
            let invocation = Invocation { script, keys, arguments, seed, time_limit };
            interpreter.run(invocation, &mut ScriptHost { keyspace, may_write })
        });
        (self.running, self.db) = (None, db);
        if reply.is_ok() {
            let id = self.script_id(&digest);
            interpreter.with_overruns(&mut |overruns| overruns.record_finished(id));
        }
        // Redis would have run the rest of the script, so its author expects no partial effect.
        if let Some(why) = reply.as_ref().ok().and_then(Reply::refusal_text) {
            self.abort(why.to_owned());
        }
        reply
    }

    /// Includes the prefixes, so that no token can cause a pause for another one's script.
    fn script_id(&self, digest: &str) -> u64 {
        hash_of(0, &(digest, &self.rights.prefixes))
    }

    /// Gives `work` the time that is left for the transaction's scripts, and stops the transaction
    /// if `work` is stopped.
    fn with_time_limit<T>(
        &mut self,
        digest: &str,
        work: impl FnOnce(&mut Self, Duration) -> Result<T, Stopped>,
    ) -> Result<T, Reply> {
        let interpreter = self.interpreter()?;
        let id = self.script_id(digest);
        let (begun, mut allowance) = (interpreter.now(), Ok(Duration::ZERO));
        interpreter.with_overruns(&mut |overruns| allowance = overruns.allowance(id, begun));
        let allowance = allowance.map_err(|pause| {
            let seconds = pause.as_secs() + 1;
            self.abort(format!(
                "the script has exceeded its limits repeatedly, and is refused for {seconds} s"
            ));
            Reply::Nil
        })?;
        let used = self.script_time.saturating_sub(self.checkpoint.script_time);
        let time_limit = match self.setup.pace {
            Pace::Quick => {
                QUICK_TIME.saturating_sub(used).min(QUICK_TOTAL.saturating_sub(self.script_time))
            }
            Pace::Slow => allowance.saturating_sub(used),
        };
        let done = if time_limit.is_zero() { Err(Stopped::Time) } else { work(self, time_limit) };
        let now = interpreter.now();
        let elapsed = now.saturating_sub(begun);
        self.script_time += elapsed;
        done.map_err(|why| {
            self.stop(stop_for(why, self.setup.pace, allowance));
            if matches!(self.stop, Some(Stop::Refused(Refusal::Aborted(_)))) {
                // One caller's oversized data must not pause a script that all callers share.
                interpreter.with_overruns(&mut |it| {
                    if why == Stopped::Time {
                        it.record(id, used + elapsed, now);
                    } else {
                        it.charge(used + elapsed, now);
                    }
                });
            }
            // The transaction has stopped, so nobody gets this reply.
            Reply::Nil
        })
    }

    fn digest(&mut self, source: &[u8]) -> Result<String, Reply> {
        self.spend(source.len() / HASHED_BYTES_PER_WORK)?;
        Ok(self.interpreter()?.digest(source))
    }

    fn with_sources<T>(&self, look: impl Fn(&Sources) -> T) -> T {
        self.sources.as_ref().map_or_else(|| self.source.read(|it| look(&it.scripts)), &look)
    }

    /// Returns the source with a digest, which may be in upper case.
    pub(crate) fn find_script(&mut self, digest: &[u8]) -> Option<Bytes> {
        // Changes of sources are not tracked by key, so a read depends on the last entry.
        self.lists_keys = true;
        self.work += 1;
        let digest = std::str::from_utf8(digest).ok()?.to_ascii_lowercase();
        self.with_sources(|sources| sources.get(&digest)).map(|(source, _)| source)
    }

    /// Keeps a source unless it is known, and returns its digest.
    ///
    /// # Errors
    /// The script does not compile.
    pub(crate) fn keep_script(&mut self, source: &[u8], is_loaded: bool) -> Result<String, Reply> {
        let (interpreter, digest) = (self.interpreter()?, self.digest(source)?);
        match self.with_sources(|sources| sources.get(&digest)) {
            Some((_, was_loaded)) if was_loaded || !is_loaded => return Ok(digest),
            Some(_) => self.change_sources(SourceChange::Drop { digest: digest.clone() }, 0),
            None => self
                .with_time_limit(&digest, |_, limit| interpreter.check(source, limit))?
                .map_or(Ok(()), Err)?,
        }
        let length = source.len();
        if let Some(victims) = self.with_sources(|sources| sources.victims(length, is_loaded)) {
            self.spend(4 * victims.len())?;
            for digest in victims {
                self.change_sources(SourceChange::Drop { digest }, 0);
            }
            let (digest, source) = (digest.clone(), source.into());
            self.change_sources(SourceChange::Keep { digest, source, is_loaded }, length);
        }
        Ok(digest)
    }

    /// Drops all sources.
    pub(crate) fn flush_scripts(&mut self) {
        if self.rights.prefixes.is_some() {
            let why = "all tokens share the scripts, so a token with prefixes cannot flush them";
            return self.stop(Stop::Refused(Refusal::Denied(why.to_owned())));
        }
        self.change_sources(SourceChange::DropAll, 0);
    }

    fn change_sources(&mut self, change: SourceChange, bytes: usize) {
        let source = self.source;
        self.sources.get_or_insert_with(|| source.read(|it| it.scripts.clone())).apply(&change);
        self.log(Effect::Script(change), bytes);
    }
}

/// Returns what becomes of a transaction whose script was stopped.
fn stop_for(why: Stopped, pace: Pace, allowance: Duration) -> Stop {
    let why = match (why, pace) {
        (_, Pace::Quick) => return Stop::TooSlow,
        (Stopped::Time | Stopped::Host, _) => {
            format!("the script has exceeded its time limit of {} ms", allowance.as_millis())
        }
        (Stopped::Memory, _) => "the script needs more than 64 MiB of memory".to_owned(),
        (Stopped::Stack, _) => "the calls of the script are nested too deeply".to_owned(),
        (Stopped::ReplySize, _) => "the reply of the script is longer than 8 MiB".to_owned(),
    };
    Stop::Refused(Refusal::Aborted(why))
}
