//! A task that waits for the Redis disk or a replica on behalf of all writes of a node.
//!
//! Redis waits only for the writes of the connection that asks. So each round writes a marker key,
//! which is ordered after all writes that were already answered, and waits for that key.
//!
//! `WAITAOF` alone proves nothing with `appendfsync everysec`, because Valkey and Redis 7.4 also
//! answer it whenever their last sync *began* less than a second ago (redis/redis#13793). Its reply
//! is trusted only if a probe has shown that the server does not answer early. With any other
//! server, the marker is written a second after the write. Even an early answer then means that a
//! sync began after the write, and `INFO` shows when that sync has ended.

use std::time::Duration;

use dsync::api::Durability;
use dsync_core::config::Redis;
use dsync_core::protocol::error::CausedFault;
use dsync_ops::human::millis;
use redis::{RedisResult, Value};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::CONFIRM;
use crate::store::redis::connect::{self, CannotConnect, RESPONSE_TIMEOUT, RedisConnection};
use crate::store::redis::fault::{error_message, server_restarted_fault, unreachable_fault};
use crate::store::redis::server::{Flush, Server};
use crate::task::spawn;

/// The marker key that is written before each request for a confirmation.
const MARK: &str = "dsync:wait";
/// The time between two syncs with `appendfsync everysec`, and a margin for the server's clock.
const HOLD: Duration = Duration::from_millis(1_010);
/// Extra delay that lets writes which arrive close together share a round.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// Pause between rounds, because writes that arrive during a round would miss the next sync.
///
/// The server begins no sync for a second after the last one, so the pause adds no latency unless a
/// sync takes half a second.
const BETWEEN_SYNCS: Duration = Duration::from_millis(500);
/// Polling interval for a running sync.
const POLL: Duration = Duration::from_millis(10);
/// Interval at which an untrusted server is probed again, because it may have been too busy for a
/// conclusive probe.
const PROBE: Duration = Duration::from_secs(10);
/// Capacity of the channel of writes to the task. Each queue has at most one write in it.
const BACKLOG: usize = 1_024;

/// A handle to the confirmation task, which ends when the last handle is dropped.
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
    /// Notified when the write is confirmed, and dropped if it cannot be confirmed.
    confirmed: oneshot::Sender<()>,
}

impl Confirmer {
    /// Connects to `server`, which must still be the master, and starts the confirmation task.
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
        // A write that waits for the disk may be delayed twice, so allow twice the time.
        let limit = if is_disk { CONFIRM * 2 } else { CONFIRM };
        Ok(Self { writes, limit, has_waitaof })
    }

    pub(super) fn is_running(&self) -> bool {
        !self.writes.is_closed()
    }

    /// Returns whether all writes that the server has answered so far are confirmed before the
    /// timeout.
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

/// Opens another connection to the `known` server. Fails if the run id has changed, because another
/// process cannot confirm the earlier writes.
async fn open(redis: &Redis, known: &Server) -> Result<(RedisConnection, Server), CausedFault> {
    let not_now = |why| match why {
        CannotConnect::NotNow(fault) => fault,
        CannotConnect::Refused(fault) => CausedFault { retryable: true, ..fault },
    };
    let (connection, address) =
        connect::connect_to_master(redis, RESPONSE_TIMEOUT + CONFIRM).await.map_err(not_now)?;
    let mut wire = RedisConnection::One(connection);
    let server = connect::query_server(&mut wire)
        .await
        .map_err(|error| unreachable_fault(&address, &error))?;
    if !server.runs.keys().eq(known.runs.keys()) {
        return Err(server_restarted_fault(&address));
    }
    Ok((wire, server.infer_first_rewrite(known)))
}

struct Task {
    redis: Redis,
    wire: RedisConnection,
    /// The server's state at the end of the last round.
    server: Server,
    /// When the server was last seen to postpone a sync. The delay before the marker restarts from
    /// then.
    delayed: Instant,
    /// The state of disk confirmation, or `None` if this task waits for a replica.
    disk: Option<Disk>,
    arrivals: mpsc::Receiver<Write>,
    waiting: Vec<Write>,
}

/// What is known about how the server syncs its append-only file.
#[derive(Clone, Copy)]
struct Disk {
    has_waitaof: bool,
    /// True if a probe showed that the server does not answer `WAITAOF` early.
    believed: bool,
    next_probe: Instant,
    next_round: Instant,
}

/// The result of one confirmation round.
enum Round {
    /// All writes that Redis had acknowledged by this time are confirmed as durable.
    Until(Instant),
    /// The server's sync behavior changed during the round, so it must be repeated.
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
            let mut round = self.run_confirmation_round().await;
            if round.as_ref().is_err_and(|error| error.code().is_none()) {
                // The server may have closed the idle connection, so reconnect once.
                let Ok((wire, _)) = open(&self.redis, &self.server).await else { return };
                self.wire = wire;
                round = self.run_confirmation_round().await;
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

    async fn run_confirmation_round(&mut self) -> RedisResult<Round> {
        let Some(mut disk) = self.disk else {
            let marked = self.write_marker().await?;
            let mut wait = redis::cmd("WAIT");
            let count: u64 = wait.arg(1).arg(millis(CONFIRM)).query_async(&mut self.wire).await?;
            return Ok(if count > 0 { Round::Until(marked) } else { Round::Failed });
        };
        let round = if self.server.flush > Flush::Soon {
            self.round_with_fsync_always(disk).await
        } else {
            self.round_with_fsync_everysec(&mut disk).await
        };
        // Stop trusting the server after a failed round, because with `appendfsync no` every server
        // passes the probe.
        disk.believed &= matches!(round, Ok(Round::Until(_) | Round::Again));
        self.disk = Some(disk);
        round
    }

    /// Runs a round for `appendfsync always`, with which no server answers early.
    async fn round_with_fsync_always(&mut self, disk: Disk) -> RedisResult<Round> {
        let was_sure = self.server.syncs_every_write();
        let marked = self.write_marker().await?;
        let answered = disk.has_waitaof && waitaof(&mut self.wire, 1).await?;
        self.refresh_server().await?;
        let is_sure = self.server.syncs_every_write();
        Ok(if self.server.flush <= Flush::Soon || !disk.has_waitaof && is_sure && !was_sure {
            Round::Again
        } else if answered || !disk.has_waitaof && is_sure {
            Round::Until(marked)
        } else {
            Round::Failed
        })
    }

    /// Runs a round for `appendfsync everysec`, or for a server whose settings cannot be read.
    async fn round_with_fsync_everysec(&mut self, disk: &mut Disk) -> RedisResult<Round> {
        if !disk.has_waitaof {
            self.refresh_server().await?;
            return Ok(if self.server.flush > Flush::Soon { Round::Again } else { Round::Failed });
        }
        if !disk.believed && Instant::now() >= disk.next_probe {
            disk.next_probe = Instant::now() + PROBE;
            disk.believed = self.probe_waitaof_reliability().await?;
        }
        if disk.believed {
            sleep_until(disk.next_round).await;
            self.refresh_server().await?;
            let round = self.confirm_synced_writes(Duration::ZERO).await;
            disk.next_round = Instant::now() + BETWEEN_SYNCS;
            return round;
        }
        let oldest = self.waiting.iter().map(|write| write.at).min();
        sleep_until(oldest.unwrap_or(self.delayed).max(self.delayed) + HOLD + BATCH_DELAY).await;
        self.confirm_synced_writes(HOLD).await
    }

    /// Confirms the writes that are at least `held` old. Also checks `INFO`, because a sync that
    /// has failed, or that closes the file before a rewrite, can make any server answer early.
    async fn confirm_synced_writes(&mut self, held: Duration) -> RedisResult<Round> {
        let marked = self.write_marker().await?;
        let answered = waitaof(&mut self.wire, 1).await?;
        let deadline = Instant::now() + CONFIRM;
        self.refresh_server().await?;
        while answered && self.server.file.syncing && Instant::now() < deadline {
            sleep(POLL).await;
            self.refresh_server().await?;
        }
        let until = marked.checked_sub(held).filter(|_| answered && !self.server.file.syncing);
        Ok(match until {
            Some(_) if self.delayed > marked => Round::Again,
            Some(until) => Round::Until(until),
            None => Round::Failed,
        })
    }

    /// Returns whether `WAITAOF` can be trusted: the server was idle between two `INFO` calls, and
    /// still reports a write as not synced. A server with the bug reports it as synced by then.
    async fn probe_waitaof_reliability(&mut self) -> RedisResult<bool> {
        // Try several times, because the first write after a pause is synced immediately, and other
        // clients may write in between.
        for _ in 0..5 {
            self.write_marker().await?;
            self.refresh_server().await?;
            let before = self.server.file.at_rest;
            self.refresh_server().await?;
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

    /// Collects the writes that have arrived, and then writes the marker key. Returns the time just
    /// before the marker was sent.
    async fn write_marker(&mut self) -> RedisResult<Instant> {
        while let Ok(write) = self.arrivals.try_recv() {
            self.waiting.push(write);
        }
        let marked = Instant::now();
        let mut mark = redis::cmd("SET");
        mark.arg(MARK).arg(1).arg("PX").arg(1_000).exec_async(&mut self.wire).await?;
        Ok(marked)
    }

    async fn refresh_server(&mut self) -> RedisResult<()> {
        let server = connect::query_server(&mut self.wire).await?.infer_first_rewrite(&self.server);
        if server.file.delays != self.server.file.delays {
            self.delayed = Instant::now();
        }
        self.server = server;
        Ok(())
    }
}

/// Returns whether the server reports that the marker is on its disk. With 0 `copies`, the server
/// does not wait.
async fn waitaof(wire: &mut RedisConnection, copies: u8) -> RedisResult<bool> {
    let mut wait = redis::cmd("WAITAOF");
    let counts: Vec<Value> = wait.arg(copies).arg(0).arg(millis(CONFIRM)).query_async(wire).await?;
    Ok(matches!(counts.first(), Some(Value::Int(1..))))
}
