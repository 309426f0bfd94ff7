//! Distinguishes the successive data sets of one Redis process.
//!
//! The run id names a process. But a server that was a replica for a moment has the data of its master
//! since, under the same run id and on the same connections. Each promotion gives it a new replication id.
//! That id also changes when the first replica or backup connects, which changes no data, so it only
//! counts while the server remembers a promotion.

use redis::RedisResult;

use super::connect::RedisConnection;

/// Goes before a script, whose last argument is then the promotion that the caller knows. Only a check in the
/// same step keeps a write from other data. A server that hides `INFO` from scripts is checked by its nodes
/// alone, every few seconds.
pub(super) const GUARD: &str = "do \
    local known, info = table.remove(ARGV), redis.pcall('INFO', 'replication') \
    if type(info) == 'string' then \
      local now = string.find(info, 'second_repl_offset:%d') \
        and string.match(info, 'master_replid:(%x+)') or '' \
      if now ~= known or string.find(info, 'role:slave', 1, true) then \
        return redis.error_reply('REPLACED it is or was a replica since this node connected') \
      end \
    end \
  end ";

/// The replication id of a server that was promoted; empty for any other, and for a Redis Cluster.
pub(super) async fn promotion(connection: &mut RedisConnection) -> RedisResult<String> {
    let RedisConnection::One(one) = connection else { return Ok(String::new()) };
    let mut info = redis::cmd("INFO");
    Ok(read(&info.arg("replication").query_async::<String>(one).await?))
}

fn read(info: &str) -> String {
    let get = |name: &str| info.lines().find_map(|line| line.trim_end().strip_prefix(name));
    let was_promoted = get("second_repl_offset:").is_some_and(|offset| offset != "-1");
    get("master_replid:").filter(|_| was_promoted).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_promotion_counts() {
        let info = |offset| {
            format!("master_replid:0f\r\nmaster_replid2:a1\r\nsecond_repl_offset:{offset}\r\n")
        };
        assert_eq!([read(&info(-1)), read(&info(15)), read("")], ["", "0f", ""]);
    }
}
