//! One task that waits for the disk or a replica, for all writes of a node.
//!
//! The server waits for what the asking connection has written. So a round writes a mark, which
//! follows all writes that were answered before, and waits for that.
//!
//! `WAITAOF` alone proves nothing with `appendfsync everysec`: Valkey and Redis 7.4 also answer it
//! whenever their last sync *began* less than a second ago (redis/redis#13793). It is believed only
//! of a server that was seen not to do so. With any other, a write is held for a second before the
//! mark: then even an early answer means that a sync began after the write, and `INFO` tells when
//! that has ended.

use std::time::Duration;

use dsync::api::Durability;
use dsync_core::config::Redis;
use dsync_core::protocol::error::CausedFault;
use redis::{RedisResult, Value};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::CONFIRM;
use crate::store::redis::connect::{self, ANSWER, CannotConnect, RedisConnection};
use crate::store::redis::fault::{error_message, server_restarted_fault, unreachable_fault};
use crate::store::redis::server::{Flush, Server};
use crate::task::spawn;

/// Written before a confirmation is asked for.
const MARK: &str = "dsync:wait";
/// The time between two syncs with `appendfsync everysec`, and a margin for the server's clock.
const HOLD: Duration = Duration::from_millis(1_010);
/// Writes that are held for this much longer share a round.
const GATHER: Duration = Duration::from_millis(20);
/// The server begins no sync for a second after the last one, so this pause costs nothing unless
/// a sync takes half of that. Writes that come during a round would miss the next sync.
const BETWEEN_SYNCS: Duration = Duration::from_millis(500);
/// Polling interval for a running sync.
const POLL: Duration = Duration::from_millis(10);
/// Interval at which an untrusted server is probed again: it may have been too busy for a result.
const PROBE: Duration = Duration::from_secs(10);
/// Writes that the task has not seen yet. Each queue has one at most.
const BACKLOG: usize = 1_024;

/// A handle for the task, which ends when the last one is dropped.
#[derive(Clone)]
pub(super) struct Confirmer {
    writes: mpsc::Sender<Write>,
    limit: Duration,
    /// True if the server lets this user call `WAITAOF`.
    pub(super) has_waitaof: bool,
}

/// A write that the server has answered.
struct Write {
    at: Instant,
    /// Dropped if it cannot be confirmed.
    confirmed: oneshot::Sender<()>,
}

impl Confirmer {
    /// Connects to that server, which must still be the master.
    pub(super) async fn start(
        redis: Redis,
        server: Server,
        wanted: Durability,
    ) -> Result<Self, CausedFault> {
        let (mut wire, server) = open(&redis, &server).await?;
        let is_disk = wanted == Durability::Fsync;
        let has_waitaof = is_disk
            && match waitaof(&mut wire, 0).await {
                Ok(_) => true,
                Err(error) if matches!(error.code(), Some("ERR" | "NOPERM")) => false,
                Err(error) => return Err(CausedFault::unavailable(error_message(&error))),
            };
        let (writes, arrivals) = mpsc::channel(BACKLOG);
        let now = Instant::now();
        let disk = is_disk.then_some(Disk {
            has_waitaof,
            believed: false,
            next_probe: now,
            next_round: now,
        });
        spawn(
            Task { redis, wire, server, delayed: now, disk, arrivals, waiting: Vec::new() }.run(),
        );
        // A write may be held twice.
        let limit = if is_disk { CONFIRM * 2 } else { CONFIRM };
        Ok(Self { writes, limit, has_waitaof })
    }

    pub(super) fn is_running(&self) -> bool {
        !self.writes.is_closed()
    }

    /// True if all that the server has answered until now is confirmed in time.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn confirm(&self) -> bool {
        let (confirmed, answer) = oneshot::channel();
        let write = Write { at: Instant::now(), confirmed };
        let asked = async { self.writes.send(write).await.is_ok() && answer.await.is_ok() };
        timeout(self.limit, asked).await.unwrap_or(false)
    }
}

/// A connection to the same run of that server: another one knows nothing of its writes.
async fn open(redis: &Redis, known: &Server) -> Result<(RedisConnection, Server), CausedFault> {
    let not_now = |why| match why {
        CannotConnect::NotNow(fault) => fault,
        CannotConnect::Refused(fault) => CausedFault { retryable: true, ..fault },
    };
    let (connection, address) = connect::one(redis, ANSWER + CONFIRM).await.map_err(not_now)?;
    let mut wire = RedisConnection::One(connection);
    let server =
        connect::look(&mut wire).await.map_err(|error| unreachable_fault(&address, &error))?;
    if !server.runs.keys().eq(known.runs.keys()) {
        return Err(server_restarted_fault(&address));
    }
    Ok((wire, server.after(known)))
}

struct Task {
    redis: Redis,
    wire: RedisConnection,
    /// As it was at the end of the last round.
    server: Server,
    /// When it was last found to have put off a sync. Holding begins again then.
    delayed: Instant,
    /// `None`: it waits for a replica.
    disk: Option<Disk>,
    arrivals: mpsc::Receiver<Write>,
    waiting: Vec<Write>,
}

/// What is known of how the server syncs.
#[derive(Clone, Copy)]
struct Disk {
    has_waitaof: bool,
    /// True if a probe showed that the server does not answer `WAITAOF` early.
    believed: bool,
    next_probe: Instant,
    next_round: Instant,
}

/// What a round has found.
enum Round {
    /// Writes until then are confirmed.
    Until(Instant),
    /// Nothing yet: the server has changed.
    Again,
    /// The writes cannot be confirmed.
    Failed,
}

impl Task {
    async fn run(mut self) {
        loop {
            self.waiting.retain(|write| !write.confirmed.is_closed());
            if self.waiting.is_empty() {
                let Some(write) = self.arrivals.recv().await else { return };
                self.waiting.push(write);
            }
            let mut round = self.round().await;
            if round.as_ref().is_err_and(|error| error.code().is_none()) {
                // A server may close a connection that is idle.
                let Ok((wire, _)) = open(&self.redis, &self.server).await else { return };
                self.wire = wire;
                round = self.round().await;
            }
            match round {
                Ok(Round::Until(then)) => {
                    for write in self.waiting.extract_if(.., |write| write.at <= then) {
                        // The caller may have given up.
                        write.confirmed.send(()).ok();
                    }
                }
                Ok(Round::Again) => {}
                Ok(Round::Failed) | Err(_) => self.waiting.clear(),
            }
        }
    }

    async fn round(&mut self) -> RedisResult<Round> {
        let Some(mut disk) = self.disk else {
            let marked = self.mark().await?;
            let mut wait = redis::cmd("WAIT");
            let count: u64 = wait.arg(1).arg(millis(CONFIRM)).query_async(&mut self.wire).await?;
            return Ok(if count > 0 { Round::Until(marked) } else { Round::Failed });
        };
        let round = if self.server.flush > Flush::Soon {
            self.at_once(disk).await
        } else {
            self.each_second(&mut disk).await
        };
        // With `appendfsync no`, every server passes the probe.
        disk.believed &= matches!(round, Ok(Round::Until(_) | Round::Again));
        self.disk = Some(disk);
        round
    }

    /// With `appendfsync always`, no server answers early.
    async fn at_once(&mut self, disk: Disk) -> RedisResult<Round> {
        let was_sure = self.server.syncs_every_write();
        let marked = self.mark().await?;
        let answered = disk.has_waitaof && waitaof(&mut self.wire, 1).await?;
        self.look().await?;
        let is_sure = self.server.syncs_every_write();
        Ok(if self.server.flush <= Flush::Soon || !disk.has_waitaof && is_sure && !was_sure {
            Round::Again
        } else if answered || !disk.has_waitaof && is_sure {
            Round::Until(marked)
        } else {
            Round::Failed
        })
    }

    /// With `appendfsync everysec`, or settings that cannot be read.
    async fn each_second(&mut self, disk: &mut Disk) -> RedisResult<Round> {
        if !disk.has_waitaof {
            self.look().await?;
            return Ok(if self.server.flush > Flush::Soon { Round::Again } else { Round::Failed });
        }
        if !disk.believed && Instant::now() >= disk.next_probe {
            disk.next_probe = Instant::now() + PROBE;
            disk.believed = self.probe().await?;
        }
        if disk.believed {
            sleep_until(disk.next_round).await;
            self.look().await?;
            let round = self.synced(Duration::ZERO).await;
            disk.next_round = Instant::now() + BETWEEN_SYNCS;
            return round;
        }
        let oldest = self.waiting.iter().map(|write| write.at).min();
        sleep_until(oldest.unwrap_or(self.delayed).max(self.delayed) + HOLD + GATHER).await;
        self.synced(HOLD).await
    }

    /// Confirms the writes that have been `held` so long. A sync that has failed, or that closes the
    /// file before a rewrite, can make any server answer early.
    async fn synced(&mut self, held: Duration) -> RedisResult<Round> {
        let marked = self.mark().await?;
        let answered = waitaof(&mut self.wire, 1).await?;
        let deadline = Instant::now() + CONFIRM;
        self.look().await?;
        while answered && self.server.file.syncing && Instant::now() < deadline {
            sleep(POLL).await;
            self.look().await?;
        }
        let until = marked.checked_sub(held).filter(|_| answered && !self.server.file.syncing);
        Ok(match until {
            Some(_) if self.delayed > marked => Round::Again,
            Some(until) => Round::Until(until),
            None => Round::Failed,
        })
    }

    /// True if the server was idle for a turn and still reports a write as not synced: at that
    /// point, a server with the bug reports it as synced.
    async fn probe(&mut self) -> RedisResult<bool> {
        // The first write after a pause is synced at once, and others may write in between.
        for _ in 0..5 {
            self.mark().await?;
            self.look().await?;
            let before = self.server.file.at_rest;
            self.look().await?;
            let rested = before.is_some() && before == self.server.file.at_rest;
            if rested && !waitaof(&mut self.wire, 0).await? {
                return Ok(true);
            }
            if self.server.file.syncing {
                sleep(POLL * 5).await;
            }
        }
        Ok(false)
    }

    /// Takes in the writes that have arrived, and writes the mark after them. Returns when.
    async fn mark(&mut self) -> RedisResult<Instant> {
        while let Ok(write) = self.arrivals.try_recv() {
            self.waiting.push(write);
        }
        let marked = Instant::now();
        let mut mark = redis::cmd("SET");
        mark.arg(MARK).arg(1).arg("PX").arg(1_000).exec_async(&mut self.wire).await?;
        Ok(marked)
    }

    async fn look(&mut self) -> RedisResult<()> {
        let server = connect::look(&mut self.wire).await?.after(&self.server);
        if server.file.delays != self.server.file.delays {
            self.delayed = Instant::now();
        }
        self.server = server;
        Ok(())
    }
}

/// True if the server says that the mark is on its disk. With 0 `copies`, it does not wait.
async fn waitaof(wire: &mut RedisConnection, copies: u8) -> RedisResult<bool> {
    let mut wait = redis::cmd("WAITAOF");
    let counts: Vec<Value> = wait.arg(copies).arg(0).arg(millis(CONFIRM)).query_async(wire).await?;
    Ok(matches!(counts.first(), Some(Value::Int(1..))))
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(1_000)
}
