//! Redis protocol clients that work on the keys of [`super::work`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::aio::{ConnectionLike as _, MultiplexedConnection};
use redis::{AsyncConnectionConfig, FromRedisValue, Value};
use tokio::time::sleep;

use super::{Mix, Work};
use crate::cache::journal::{Content, Observed};

/// The prefix of these clients' names in the journal.
pub const NAME: &str = "resp";

/// Why a command has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The command had no effect.
    NotDone,
    /// The command may take effect.
    Unknown,
}

/// A client of one node. It never retries a command, and reconnects after a failure.
#[derive(Debug)]
pub struct RespClient {
    client: redis::Client,
    patience: Duration,
    connection: Option<MultiplexedConnection>,
}

impl RespClient {
    /// Creates a client that uses RESP version `protocol`, and waits up to `patience` for each
    /// reply.
    pub fn new(address: &str, protocol: u32, patience: Duration) -> Self {
        let client = redis::Client::open(format!("redis://{address}/?protocol=resp{protocol}"));
        Self { client: client.expect("the address is good"), patience, connection: None }
    }

    /// Pipelines the commands, and returns the reply to the last one. Arguments must not contain
    /// spaces.
    ///
    /// # Errors
    /// A fault has kept the last command from succeeding.
    pub async fn send<T: FromRedisValue>(&mut self, commands: &[&str]) -> Result<T, Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let mut pipeline = redis::pipe();
        for command in commands {
            pipeline.add_command(redis::Cmd::new()).arg(command.split(' ').collect::<Vec<_>>());
        }
        let replies = connection.req_packed_commands(&pipeline, 0, commands.len()).await;
        let mut replies = replies.map_err(|error| {
            assert!(error.is_io_error(), "{commands:?}: {error}");
            Failure::Unknown
        })?;
        let reply = replies.pop().expect("each command has a reply");
        classify_error(&reply).map_or(Ok(()), Err)?;
        self.connection = Some(connection);
        Ok(redis::from_redis_value(reply).unwrap_or_else(|error| panic!("{commands:?}: {error}")))
    }

    async fn connect(&self) -> Result<MultiplexedConnection, Failure> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(self.patience))
            .set_response_timeout(Some(self.patience));
        let connection = self.client.get_multiplexed_async_connection_with_config(&config).await;
        connection.map_err(|_| Failure::NotDone)
    }
}

/// Classifies an error reply by whether the command may have taken effect. A transaction fails
/// as a whole.
fn classify_error(reply: &Value) -> Option<Failure> {
    if let Value::Array(items) = reply {
        return items.iter().find_map(classify_error);
    }
    let Value::ServerError(error) = reply else { return None };
    match error.code() {
        "MASTERDOWN" | "TRYAGAIN" | "OOM" => Some(Failure::NotDone),
        "UNCERTAIN" => Some(Failure::Unknown),
        _ => panic!("no fault explains {error:?}"),
    }
}

/// Sends random commands until `work.stop` is set, as [`super::work`] does.
pub async fn work(
    number: u32,
    seed: u64,
    mix: Mix,
    mut connections: Vec<RespClient>,
    work: Arc<Work>,
) {
    let mut rng = StdRng::seed_from_u64(seed ^ u64::from(number) << 16);
    let client = format!("{NAME}-{number}");
    for serial in (0_u64..).take_while(|_| !work.stop.load(Ordering::Relaxed)) {
        let at = rng.random_range(0..connections.len());
        let user = connections.get_mut(at).expect("below the length");
        let [which, second, third] = [(); 3].map(|()| rng.random_range(0..mix.keys + mix.counters));
        let name = mix.name(which);
        let begun = work.journal.now();
        let note = |name: &str, seen| work.journal.record(&client, name, begun, seen);
        if rng.random_range(0..100) < mix.reads {
            let several = [name, mix.name(second), mix.name(third)];
            let names = several.get(..rng.random_range(1..=3)).expect("there are three");
            for (name, value) in names.iter().zip(read(user, names).await) {
                note(name, Observed::Found(content(value)));
            }
        } else if which < mix.keys && second < mix.keys && which != second && rng.random_ratio(1, 4)
        {
            let names = [name, mix.name(second)];
            let values = ["a", "b"].map(|end| format!("{client}:{serial}{end}"));
            let seen = PairChange::choose(&mut rng).execute(user, &names, &values).await;
            for (name, seen) in names.iter().zip(seen) {
                for seen in seen {
                    note(name, seen);
                }
            }
        } else if which < mix.keys {
            let value = format!("{client}:{serial}");
            let ttl_ms = (mix.ttl_ms > 0).then(|| rng.random_range(1..=mix.ttl_ms));
            let change = Change::choose(&mut rng, ttl_ms, mix.deletes);
            change.execute(user, &name, value).await.into_iter().for_each(|seen| note(&name, seen));
        } else {
            increment(user, &name, rng.random())
                .await
                .into_iter()
                .for_each(|seen| note(&name, seen));
        }
        let pause = rng.random_range(0..mix.pause_ms);
        sleep(Duration::from_millis(pause)).await;
    }
}

fn content(value: Option<String>) -> Content {
    value.map_or(Content::Nothing, Content::Value)
}

/// Reads the values of these keys. Returns an empty list if the read fails.
async fn read(user: &mut RespClient, names: &[String]) -> Vec<Option<String>> {
    let values = match names {
        [name] => user.send(&[&format!("GET {name}")]).await.map(|value| vec![value]),
        _ => user.send(&[&format!("MGET {}", names.join(" "))]).await,
    };
    values.inspect(|values| assert_eq!(values.len(), names.len())).unwrap_or_default()
}

#[derive(Debug, Clone, Copy)]
enum Change {
    /// `SET` with a condition and an optional TTL in milliseconds.
    Set(SetCondition, Option<u64>),
    GetSet,
    Transaction,
    Delete,
}

#[derive(Debug, Clone, Copy)]
enum SetCondition {
    Always,
    IfAbsent,
    IfPresent,
}

impl Change {
    fn choose(rng: &mut StdRng, ttl_ms: Option<u64>, deletes: bool) -> Self {
        let ttl_ms = ttl_ms.filter(|_| rng.random_ratio(1, 3));
        match rng.random_range(0..10) {
            0 | 1 => Self::Set(SetCondition::IfAbsent, ttl_ms),
            2 => Self::Set(SetCondition::IfPresent, ttl_ms),
            3 => Self::GetSet,
            4 => Self::Transaction,
            5 | 6 if deletes => Self::Delete,
            _ => Self::Set(SetCondition::Always, ttl_ms),
        }
    }

    async fn execute(self, user: &mut RespClient, name: &str, value: String) -> Vec<Observed> {
        let mut seen = Vec::new();
        let refused = Observed::Refused(value.clone());
        let stored = |before| vec![Observed::Stored(value.clone(), before)];
        let result = match self {
            Self::Set(only, ttl_ms) => {
                let ends = |ttl_ms| Observed::Ends(value.clone(), Duration::from_millis(ttl_ms));
                seen.extend(ttl_ms.map(ends));
                let (flag, if_met, if_not) = match only {
                    SetCondition::Always => ("", None, None),
                    SetCondition::IfAbsent => {
                        (" NX", Some(Content::Nothing), Some(Content::Something))
                    }
                    SetCondition::IfPresent => {
                        (" XX", Some(Content::Something), Some(Content::Nothing))
                    }
                };
                let ttl = ttl_ms.map_or_default(|ttl_ms| format!(" PX {ttl_ms}"));
                user.send(&[&format!("SET {name} {value}{flag}{ttl}")]).await.map(|is_met| {
                    let unmet = || Observed::Found(if_not.expect("it had a condition"));
                    if is_met { stored(if_met) } else { vec![refused.clone(), unmet()] }
                })
            }
            Self::GetSet => {
                let old = user.send(&[&format!("GETSET {name} {value}")]).await;
                old.map(|old| stored(Some(content(old))))
            }
            Self::Transaction => {
                let get = format!("GET {name}");
                let set = format!("SET {name} {value}");
                let replies = user.send(&["MULTI", &get, &set, &get, "EXEC"]).await;
                replies.map(|(old, (), new): (_, _, String)| {
                    assert_eq!(new, value, "a transaction on {name} reads what it has written");
                    stored(Some(content(old)))
                })
            }
            Self::Delete => return delete(user, name).await.into_iter().collect(),
        };
        seen.extend(result.unwrap_or_else(|failure| match failure {
            Failure::NotDone => vec![refused],
            Failure::Unknown if matches!(self, Self::Set(SetCondition::IfAbsent, _)) => {
                vec![Observed::Perhaps(value)]
            }
            // As the manual says, a write that times out may evict the value that it would have
            // replaced.
            Failure::Unknown => vec![Observed::Perhaps(value), Observed::PerhapsDeleted],
        }));
        seen
    }
}

/// An atomic change of two keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PairChange {
    /// `MSETNX`.
    IfAbsent,
    /// A transaction that reads and sets both keys.
    Transaction,
    /// A transaction that sets both keys unless one has changed since it was read.
    Watched,
}

impl PairChange {
    fn choose(rng: &mut StdRng) -> Self {
        match rng.random_range(0..3) {
            0 => Self::IfAbsent,
            1 => Self::Transaction,
            _ => Self::Watched,
        }
    }

    /// Returns what was observed of each key.
    async fn execute(
        self,
        user: &mut RespClient,
        names: &[String; 2],
        values: &[String; 2],
    ) -> Vec<Vec<Observed>> {
        let result = self.replace(user, names, values).await;
        let observed = |(at, value): (usize, &String)| match &result {
            Ok(Some(before)) => {
                vec![Observed::Stored(value.clone(), before.get(at).cloned().map(content))]
            }
            Ok(None) | Err(Failure::NotDone) => vec![Observed::Refused(value.clone())],
            Err(Failure::Unknown) if self == Self::IfAbsent => {
                vec![Observed::Perhaps(value.clone())]
            }
            Err(Failure::Unknown) => {
                vec![Observed::Perhaps(value.clone()), Observed::PerhapsDeleted]
            }
        };
        values.iter().enumerate().map(observed).collect()
    }

    /// Returns the values that were replaced, or `None` if the condition was not met.
    async fn replace(
        self,
        user: &mut RespClient,
        [a, b]: &[String; 2],
        [x, y]: &[String; 2],
    ) -> Result<Option<Vec<Option<String>>>, Failure> {
        let (get, set_a, set_b) =
            (format!("MGET {a} {b}"), format!("SET {a} {x}"), format!("SET {b} {y}"));
        match self {
            Self::IfAbsent => {
                let is_set: bool = user.send(&[&format!("MSETNX {a} {x} {b} {y}")]).await?;
                Ok(is_set.then(|| vec![None, None]))
            }
            Self::Transaction => {
                let (before, (), ()) = user.send(&["MULTI", &get, &set_a, &set_b, "EXEC"]).await?;
                Ok(Some(before))
            }
            Self::Watched => {
                let watch = format!("WATCH {a} {b}");
                user.send::<()>(&[&watch]).await.map_err(|_| Failure::NotDone)?;
                let before = user.send(&[&get]).await.map_err(|_| Failure::NotDone)?;
                let reply: Value = user.send(&["MULTI", &set_a, &set_b, "EXEC"]).await?;
                Ok((reply != Value::Nil).then_some(before))
            }
        }
    }
}

async fn delete(user: &mut RespClient, name: &str) -> Option<Observed> {
    match user.send(&[&format!("DEL {name}")]).await {
        Ok(true) => Some(Observed::Removed),
        Ok(false) => Some(Observed::Found(Content::Nothing)),
        Err(Failure::NotDone) => None,
        Err(Failure::Unknown) => Some(Observed::PerhapsDeleted),
    }
}

/// Increments a counter once, or twice in a transaction.
async fn increment(user: &mut RespClient, name: &str, twice: bool) -> Vec<Observed> {
    let add = format!("INCR {name}");
    let sums = if twice {
        user.send(&["MULTI", &add, &add, "EXEC"]).await.map(|(first, second): (i64, i64)| {
            assert_eq!(first + 1, second, "nothing comes between in a transaction on {name}");
            vec![first, second]
        })
    } else {
        user.send(&[&add]).await.map(|sum| vec![sum])
    };
    match sums {
        Ok(sums) => sums.into_iter().map(Observed::Summed).collect(),
        Err(Failure::NotDone) => Vec::new(),
        Err(Failure::Unknown) => vec![Observed::PerhapsCounted; 1 + usize::from(twice)],
    }
}
