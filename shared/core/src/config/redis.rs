//! Settings of the connection to Redis.

use super::address::{parse_host, parse_port};
use super::identity::{absolute_names_in, read_addresses as address_list};
use super::tuning::{parse_bool, parse_number};
use super::values::Values;
use super::{Address, Key, Redis};

/// The master name in the example configuration of Sentinel.
const SENTINEL_MASTER: &str = "mymaster";

pub(super) fn read_redis_config(values: &mut Values) -> Option<Redis> {
    const HOST_FIX: &str = "a host name or an IP address without a port, such as \
                            REDIS_HOST=localhost (REDIS_HOST=redis under Compose)";
    const PORT_FIX: &str = "REDIS_PORT=6379";
    const TLS_FIX: &str = "REDIS_TLS=true or REDIS_TLS=false";
    const UNSAFE_FIX: &str = "REDIS_ALLOW_UNSAFE=true or REDIS_ALLOW_UNSAFE=false";
    let host = values.read(Key::RedisHost, None, HOST_FIX, |text| parse_host(text).map(Some));
    let port = values.read(Key::RedisPort, 6379, PORT_FIX, parse_port);
    let db = values.read(Key::RedisDb, 0, "REDIS_DB=0", |text| {
        parse_number(text, 0, u64::from(u16::MAX)).map(|db| u16::try_from(db).unwrap_or_default())
    });
    let tls = values.read(Key::RedisTls, false, TLS_FIX, parse_bool);
    let tls_ca = values.get(Key::RedisTlsCa).map(|given| given.value);
    values.record_effective(Key::RedisTlsCa, tls_ca.clone().unwrap_or_default());
    if tls_ca.is_some() && !tls {
        let place = values.location_of(Key::RedisTlsCa);
        values.problem(&place, "REDIS_TLS_CA is set, REDIS_TLS is not", "REDIS_TLS=true");
    }
    let username = values.get(Key::RedisUsername).map(|given| given.value);
    let password = values.read_secret(Key::RedisPassword, Key::RedisPasswordFile);
    if let (Some(_), None) = (&username, &password) {
        let place = values.location_of(Key::RedisUsername);
        values.problem(&place, "REDIS_USERNAME is set but REDIS_PASSWORD is not", "set both");
    }
    values.record_effective(Key::RedisHost, host.clone().unwrap_or_default());
    values.record_effective(Key::RedisPort, port.to_string());
    values.record_effective(Key::RedisUsername, username.clone().unwrap_or_default());
    values.record_effective(Key::RedisDb, db.to_string());
    values.record_effective(Key::RedisTls, tls.to_string());
    let sentinels = read_address_strings(values, Key::RedisSentinels);
    let cluster = read_address_strings(values, Key::RedisCluster);
    let sentinel_master = read_sentinel_master(values, !sentinels.is_empty());
    let allow_unsafe = values.read(Key::RedisAllowUnsafe, false, UNSAFE_FIX, parse_bool);
    values.record_effective(Key::RedisAllowUnsafe, allow_unsafe.to_string());
    if !sentinels.is_empty() && !cluster.is_empty() {
        let place = values.location_of(Key::RedisCluster);
        let message = "REDIS_SENTINELS and REDIS_CLUSTER are both set";
        values.problem(&place, message, "keep the one that matches your Redis");
    }
    if !cluster.is_empty() && db != 0 {
        let place = values.location_of(Key::RedisDb);
        values.problem(
            &place,
            format!("REDIS_DB={db}: a Redis Cluster has only database 0"),
            "REDIS_DB=0",
        );
    }
    if host.is_none() && sentinels.is_empty() && cluster.is_empty() {
        return None;
    }
    let host = host.unwrap_or_default();
    Some(Redis {
        host,
        port,
        username,
        password,
        db,
        tls,
        tls_ca,
        sentinels,
        sentinel_master,
        cluster,
        allow_unsafe,
        absolute_names: absolute_names_in(
            values,
            &[Key::RedisHost, Key::RedisSentinels, Key::RedisCluster],
        ),
    })
}

fn read_address_strings(values: &mut Values, key: Key) -> Vec<String> {
    let list: Vec<String> = address_list(values, key).iter().map(Address::to_string).collect();
    values.record_effective(key, list.join(","));
    list
}

fn read_sentinel_master(values: &mut Values, has_sentinels: bool) -> String {
    let master = values.get(Key::RedisSentinelMaster).map(|given| given.value);
    if master.is_some() && !has_sentinels {
        let message = "REDIS_SENTINEL_MASTER has no effect without REDIS_SENTINELS".to_owned();
        values.warn_about_mistake(&values.location_of(Key::RedisSentinelMaster), message);
    }
    let sentinel_master = master.unwrap_or_else(|| SENTINEL_MASTER.to_owned());
    values.record_effective(Key::RedisSentinelMaster, sentinel_master.clone());
    sentinel_master
}
