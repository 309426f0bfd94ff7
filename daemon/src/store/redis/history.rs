//! Distinguishes the successive data sets of one Redis process.
//!
//! The run id identifies a process. However, a server that was briefly a replica holds the data of
//! its master afterwards, under the same run id and on the same connections. Each promotion gives
//! the server a new replication id. That id also changes when the first replica or backup connects,
//! which changes no data, so it is used only if the server reports a promotion.

use redis::RedisResult;

use super::connect::RedisConnection;

/// Returns the replication id of a server that was promoted. Returns an empty string for any other
/// server, and for a Redis Cluster.
pub(super) async fn query_promotion_id(connection: &mut RedisConnection) -> RedisResult<String> {
    let RedisConnection::One(one) = connection else { return Ok(String::new()) };
    let mut info = redis::cmd("INFO");
    Ok(parse_promotion(&info.arg("replication").query_async::<String>(one).await?))
}

fn parse_promotion(info: &str) -> String {
    let get = |name: &str| info.lines().find_map(|line| line.trim_end().strip_prefix(name));
    let was_promoted = get("second_repl_offset:").is_some_and(|offset| offset != "-1");
    get("master_replid:").filter(|_| was_promoted).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replication_id_is_reported_only_after_a_promotion() {
        let info = |offset| {
            format!("master_replid:0f\r\nmaster_replid2:a1\r\nsecond_repl_offset:{offset}\r\n")
        };
        assert_eq!(
            [parse_promotion(&info(-1)), parse_promotion(&info(15)), parse_promotion("")],
            ["", "0f", ""]
        );
    }
}
