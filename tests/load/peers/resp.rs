//! Workloads that use the Redis protocol.

use redis::aio::MultiplexedConnection;
use redis::{Pipeline, cmd, pipe};

use crate::{PAYLOAD, Result, Run, Times, repeat};

/// The reply to XREADGROUP: streams, their entries, and the fields of each.
type Streams = Vec<(String, Vec<(String, Vec<Vec<u8>>)>)>;

fn random_key(count: u32) -> String {
    format!("key:{:012}", fastrand::u32(..count))
}

fn append_waitaof(commands: &mut Pipeline) -> &mut Pipeline {
    commands.cmd("WAITAOF").arg(&[1, 1, 0]).ignore()
}

pub async fn set(mut redis: MultiplexedConnection, is_synced: bool, run: Run<'_>) -> Result<Times> {
    repeat(run, async || {
        let mut commands = pipe();
        commands.set(random_key(100_000), PAYLOAD);
        if is_synced {
            append_waitaof(&mut commands);
        }
        Ok(commands.exec_async(&mut redis).await?)
    })
    .await
}

pub async fn mixed(mut redis: MultiplexedConnection, run: Run<'_>) -> Result<Times> {
    repeat(run, async || {
        let key = random_key(1_000);
        let command = if fastrand::u8(..10) == 0 {
            redis::Cmd::set(key, PAYLOAD)
        } else {
            redis::Cmd::get(key)
        };
        Ok(command.exec_async(&mut redis).await?)
    })
    .await
}

pub async fn stream(mut redis: MultiplexedConnection, name: &str, run: Run<'_>) -> Result<Times> {
    let create = ["CREATE", "jobs", "workers", "0", "MKSTREAM"];
    if let Err(error) = cmd("XGROUP").arg(&create).exec_async(&mut redis).await
        && error.code() != Some("BUSYGROUP")
    {
        return Err(error.into());
    }
    let (mut add, mut read) = (pipe(), pipe());
    append_waitaof(add.cmd("XADD").arg(&["jobs", "*", "payload"]).arg(PAYLOAD));
    append_waitaof(
        read.cmd("XREADGROUP")
            .arg(&["GROUP", "workers", name, "COUNT", "1", "STREAMS", "jobs", ">"]),
    );
    repeat(run, async || {
        add.exec_async(&mut redis).await?;
        let (streams,): (Streams,) = read.query_async(&mut redis).await?;
        let (id, _) = streams.first().and_then(|it| it.1.first()).ok_or("the stream is empty")?;
        let mut ack = pipe();
        ack.cmd("XACK").arg(&["jobs", "workers", id]).cmd("XDEL").arg(&["jobs", id]);
        Ok(append_waitaof(&mut ack).exec_async(&mut redis).await?)
    })
    .await
}
