use super::{file, problems, resolve_file, resolve_with_valid_node, setting, warnings};
use crate::config::{
    EnvFile, EnvLine, Inputs, Key, LogFormat, Redis, Secret, Store, Timers, removed_settings,
    resolve,
};
use crate::node::Role;

#[test]
fn basic_node_file_resolves_with_defaults() {
    let resolved = resolve_file(
        "NODE_ID=lock-node-1\nNODE_TYPE=lock\nNODE_HOST=10.0.0.1\nNODE_PORT=8001\n\
         PEER_ADDRESSES=http://10.0.0.2:8001, http://10.0.0.3:8001/\n\
         REDIS_HOST=localhost\nREDIS_PORT=6380\nCLUSTER_SECRET=x\n",
    )
    .unwrap();
    let config = &resolved.config;
    assert_eq!((config.node_id.as_str(), config.role), ("lock-node-1", Role::Lock));
    assert_eq!(config.listen_address(), "10.0.0.1:8001");
    assert_eq!(config.advertise, "10.0.0.1:8001");
    assert_eq!(config.peers, ["10.0.0.2:8001", "10.0.0.3:8001"]);
    assert_eq!(config.cluster, Vec::<String>::new());
    assert_eq!(config.data_dir, "data/lock/lock-node-1");
    assert_eq!(config.store, Store::Raft);
    assert_eq!(config.redis.as_ref().map(|r| (r.host.as_str(), r.port)), Some(("localhost", 6380)));
    assert_eq!(config.timers, Timers::default());
    assert_eq!((config.lock_delay_ms, config.lock_wound_grace_ms), (1_000, 2_000));
    assert_eq!((config.log_format, config.log_level.as_str()), (LogFormat::Text, "info"));
    assert_eq!(config.metrics_addr, None);
    assert_eq!(warnings(&resolved), Vec::<String>::new());
}

/// Each case adds one invalid setting to an otherwise valid node.
#[test]
fn bad_values_are_named_with_key_line_and_value() {
    for (line, why) in [
        ("NODE_HOST=a:8001", "NODE_HOST: \"a:8001\" is not a host name: it contains ':'"),
        ("NODE_HOST=http://a", "NODE_HOST: \"http://a\" is not a host name"),
        ("NODE_HOST=${HOST}", "NODE_HOST contains \"${HOST}\", but variables are not expanded"),
        ("NODE_ADVERTISE=a:0", "NODE_ADVERTISE: \"a:0\": \"0\" is not a port"),
        (
            "NODE_ADVERTISE=0.0.0.0",
            "NODE_ADVERTISE: cannot advertise the wildcard address \"0.0.0.0\"",
        ),
        ("DATA_DIR=~/dsync", "DATA_DIR: \"~/dsync\": ~ and $ are not expanded here"),
        ("STORE=disk", "STORE: \"disk\" is not a store"),
        ("STORE=redis", "STORE=redis does not work for lock nodes: they always use Raft"),
        ("REDIS_HOST=redis:6379", "REDIS_HOST: \"redis:6379\" is not a host name"),
        ("REDIS_HOST=redis://:hunter2@redis:6379", "REDIS_HOST: \"…@redis:6379\""),
        ("REDIS_PORT=tcp://10.0.0.1:6379", "REDIS_PORT: \"tcp://10.0.0.1:6379\" is not a port"),
        ("REDIS_DB=-1", "REDIS_DB: \"-1\" is not a whole number from 0 to 65535"),
        ("REDIS_ALLOW_UNSAFE=perhaps", "REDIS_ALLOW_UNSAFE: \"perhaps\" is neither true nor false"),
        ("REDIS_SENTINELS=s1", "REDIS_SENTINELS: "),
        ("REDIS_USERNAME=u", "REDIS_USERNAME is set but REDIS_PASSWORD is not"),
        ("RAFT_HEARTBEAT_MS=0", "\"0\" is not a whole number from 10 to 60000"),
        ("RAFT_HEARTBEAT_MS=1e3", "\"1e3\" is not a whole number"),
        ("RAFT_HEARTBEAT_MS=200", "RAFT_ELECTION_MIN_MS=300 is less than twice"),
        ("RAFT_ELECTION_MIN_MS=600", "RAFT_ELECTION_MAX_MS=600 is not larger than"),
        ("RAFT_ELECTION_MAX_MS=300", "RAFT_ELECTION_MAX_MS=300 is not larger than"),
        ("LOCK_DELAY_MS=60001", "\"60001\" is not a whole number from 0 to 60000"),
        ("LOCK_DELAY_MS=1s", "LOCK_DELAY_MS: \"1s\" is not a whole number"),
        ("LOCK_DELAY_MS=1000000000000000000000", "is not a whole number"),
        ("LOCK_WOUND_GRACE_MS=NaN", "LOCK_WOUND_GRACE_MS: \"NaN\""),
        ("LOG_FORMAT=xml", "LOG_FORMAT: \"xml\" is not a log format"),
        ("LOG_LEVEL=loud", "LOG_LEVEL: \"loud\" is not a log level"),
        ("LOG_LEVEL=info,dsd=", "LOG_LEVEL: \"dsd=\" is not a log level"),
        ("METRICS_ADDR=localhost", "METRICS_ADDR: \"localhost\" has no port"),
        ("METRICS_ADDR=127.0.0.1:8001", "has the same port as the node itself"),
        ("METRICS_ADDR=0.0.0.0:8001", "has the same port as the node itself"),
        ("REDIS_PASSWORD=a\u{7}b", "REDIS_PASSWORD contains the control character '\\u{7}'"),
    ] {
        let refused = resolve_with_valid_node(line).unwrap_err();
        let found = problems(&refused);
        assert_eq!(found.len(), 1, "{line}: {found:?}");
        assert!(found[0].starts_with("node.env:5: ") && found[0].contains(why), "{found:?}");
        assert!(!refused.problems[0].fix.is_empty(), "{line}");
        assert!(!refused.to_string().contains("hunter2"), "{refused}");
    }
}

#[test]
fn invalid_node_ids_ports_and_types_are_rejected() {
    let rest = "NODE_TYPE=lock\nNODE_PORT=8001\n";
    let long = "x".repeat(65);
    for bad in ["..", ".a", "a/b", "a b", "a\tb", "é", "a:1", long.as_str(), "-x", "${HOSTNAME}"] {
        let found = problems(&resolve_file(&format!("NODE_ID={bad}\n{rest}")).unwrap_err());
        assert_eq!(found.len(), 1, "{bad}: {found:?}");
        assert!(found[0].starts_with("node.env:1: "), "{found:?}");
    }
    for good in ["1", "node-lock-1", "node_lock_1", "4f2a.local", &"x".repeat(64)] {
        assert_eq!(resolve_file(&format!("NODE_ID={good}\n{rest}")).unwrap().config.node_id, good);
    }
    for port in ["0", "65536", "http", "80 01", "8001.0"] {
        let text = format!("NODE_ID=a\nNODE_TYPE=lock\nNODE_PORT={port}");
        let found = problems(&resolve_file(&text).unwrap_err());
        assert_eq!(
            found,
            [format!("node.env:3: NODE_PORT: \"{port}\" is not a port, a number from 1 to 65535")]
        );
    }
    for role in ["locks", "raft", "1"] {
        let text = format!("NODE_ID=a\nNODE_PORT=1\nNODE_TYPE={role}");
        let found = problems(&resolve_file(&text).unwrap_err());
        assert_eq!(found, [format!("node.env:3: NODE_TYPE: \"{role}\" is not a node type")]);
    }
}

#[test]
fn missing_required_keys_are_reported() {
    let found = problems(&resolve_file("NODE_ID=\n").unwrap_err());
    assert_eq!(
        found,
        [
            "not set: NODE_TYPE is required and has no default",
            "node.env:1: NODE_ID is required and has no default",
            "not set: NODE_PORT is required and has no default",
        ]
    );
}

#[test]
fn own_address_is_removed_from_peers_with_a_warning() {
    for (host, own) in [
        ("127.0.0.1", "127.0.0.1:8001"),
        ("127.0.0.1", "http://localhost:8001/"),
        ("localhost", "[::1]:8001"),
        ("0.0.0.0", "localhost:8001"),
        ("0.0.0.0", "box:8001"),
        ("::", "127.0.0.1:8001"),
        ("10.0.0.7", "10.0.0.7:8001"),
    ] {
        let resolved = resolve_file(&format!(
            "NODE_ID=a\nNODE_TYPE=lock\nNODE_HOST={host}\nNODE_PORT=8001\n\
             PEER_ADDRESSES={own},other:8001\nCLUSTER_SECRET=x\n"
        ))
        .unwrap();
        assert_eq!(resolved.config.peers, ["other:8001"], "{host} {own}");
        let found = warnings(&resolved);
        let named =
            found.iter().any(|w| w.contains("PEER_ADDRESSES contains this node's own address"));
        assert!(named, "{host} {own}: {found:?}");
    }
}

#[test]
fn advertised_address_is_derived_from_host_unless_set() {
    let at = |lines: &str| {
        let text = format!(
            "NODE_ID=a\nNODE_TYPE=lock\nNODE_PORT=8001\nPEER_ADDRESSES=p:1\nCLUSTER_SECRET=x\n{lines}"
        );
        resolve_file(&text).unwrap()
    };
    assert_eq!(at("").config.advertise, "127.0.0.1:8001");
    assert_eq!(at("NODE_HOST=::1").config.advertise, "[::1]:8001");
    assert_eq!(at("NODE_HOST=[::1]").config.listen_address(), "[::1]:8001");
    assert_eq!(at("NODE_HOST=localhost").config.listen_address(), "127.0.0.1:8001");
    assert_eq!(at("NODE_ADVERTISE=node_lock_1").config.advertise, "node_lock_1:8001");
    assert_eq!(at("NODE_ADVERTISE=http://Node:9/").config.advertise, "node:9");
    assert_eq!(at("NODE_ADVERTISE=::1").config.advertise, "[::1]:8001");
    let everywhere = at("NODE_HOST=0.0.0.0");
    assert_eq!(everywhere.config.advertise, "box:8001");
    assert!(warnings(&everywhere)[0].contains("set that name as NODE_ADVERTISE"), "{everywhere:?}");
    assert_eq!(warnings(&at("NODE_HOST=0.0.0.0\nNODE_ADVERTISE=n:1")), Vec::<String>::new());
}

/// A whole cluster can run on one machine, with a different loopback address for each node.
#[test]
fn peers_may_share_a_port_on_different_loopback_addresses() {
    let resolved = resolve_file(
        "NODE_ID=a\nNODE_TYPE=lock\nNODE_HOST=127.0.0.2\nNODE_PORT=8001\n\
         PEER_ADDRESSES=127.0.0.1:8001,127.0.0.3:8001\n",
    )
    .unwrap();
    assert_eq!(resolved.config.peers, ["127.0.0.1:8001", "127.0.0.3:8001"]);
    assert_eq!(resolved.config.member_addresses().len(), 3);
    assert_eq!(warnings(&resolved), [""; 0]);
}

#[test]
fn loopback_listener_with_remote_peers_gets_a_warning() {
    let found = |lines: &str| {
        let text = format!("NODE_ID=a\nNODE_TYPE=lock\nNODE_PORT=8001\n{lines}");
        warnings(&resolve_file(&text).unwrap()).join("\n")
    };
    let why = found("PEER_ADDRESSES=10.0.0.2:8001,10.0.0.3:8001");
    assert!(why.contains("NODE_HOST=127.0.0.1 can only be reached from this machine"), "{why}");
    // No warning if another address is advertised, or if the peer is a host name, which may refer
    // to this machine.
    assert_eq!(found("PEER_ADDRESSES=10.0.0.2:8001\nNODE_ADVERTISE=10.0.0.1:8001"), "");
    assert_eq!(found("PEER_ADDRESSES=db2:8002"), "");
}

#[test]
fn kubernetes_service_variables_are_ignored_with_a_warning() {
    for (role, port) in [("lock", 6379), ("queue", 6380)] {
        let lines = format!(
            "NODE_ID=a\nNODE_TYPE={role}\nNODE_PORT=9001\nPEER_ADDRESSES=b:1\nREDIS_HOST=redis\n\
             REDIS_PORT={port}\n"
        );
        let of_services = ["REDIS_PORT", "NODE_PORT"]
            .map(|name| (name.to_owned(), "tcp://10.0.0.1:6379".to_owned()));
        let inputs = Inputs {
            files: vec![file("node.env", &lines)],
            environment: of_services.to_vec(),
            ..Inputs::default()
        };
        let resolved = resolve(inputs).unwrap();
        assert_eq!(resolved.config.redis.as_ref().unwrap().port, port);
        assert_eq!(resolved.config.port, 9001);
        let found = warnings(&resolved).join("\n");
        assert!(found.contains("REDIS_PORT=tcp://10.0.0.1:6379 was set by Kubernetes"), "{found}");
    }
}

#[test]
fn members_are_equal_however_they_are_spelt() {
    let members = |port: u16, peers: &str| {
        let text = format!("NODE_ID=a\nNODE_TYPE=lock\nNODE_PORT={port}\nPEER_ADDRESSES={peers}");
        resolve_file(&text).unwrap().config.member_addresses()
    };
    let first = members(8001, "localhost:8002,127.0.0.1:8003");
    assert_eq!(first, ["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"]);
    assert_eq!(first, members(8003, "http://LOCALHOST:8001/, localhost:8002,"));
}

#[test]
fn node_without_peers_gets_a_warning() {
    assert_eq!(
        warnings(&resolve_file("NODE_ID=a\nNODE_TYPE=lock\nNODE_PORT=1\n").unwrap()),
        ["not set: PEER_ADDRESSES lists no other node: this node forms a cluster of one"]
    );
}

#[test]
fn misspelled_list_of_nodes_is_refused_unless_another_line_has_one() {
    for (typo, meant) in [("JION", "JOIN"), ("PEER_ADDRESES", "PEER_ADDRESSES")] {
        let text = format!("NODE_ID=a\nNODE_TYPE=lock\nNODE_PORT=1\n{typo}=localhost:2\n");
        let refusal = resolve_file(&text).unwrap_err().to_string();
        assert!(refusal.contains(&format!("write {meant}, or delete")), "{refusal}");
        assert!(resolve_file(&format!("{text}{meant}=localhost:2\n")).is_ok());
    }
}

#[test]
fn store_is_derived_from_role_and_redis_settings() {
    let store = |lines: &str| {
        resolve_file(&format!("NODE_ID=a\nNODE_PORT=1\n{lines}"))
            .map(|resolved| resolved.config.store)
    };
    assert_eq!(store("NODE_TYPE=queue"), Ok(Store::Raft));
    assert_eq!(store("NODE_TYPE=queue\nREDIS_HOST=r"), Ok(Store::Redis));
    assert_eq!(store("NODE_TYPE=cache\nREDIS_HOST=r\nSTORE=raft"), Ok(Store::Raft));
    assert_eq!(store("NODE_TYPE=lock\nREDIS_HOST=r"), Ok(Store::Raft));
    assert_eq!(store("NODE_TYPE=queue\nREDIS_SENTINELS=s:1,s:2"), Ok(Store::Redis));
    assert_eq!(store("NODE_TYPE=queue\nREDIS_CLUSTER=c:1"), Ok(Store::Redis));
    for (lines, why) in [
        (
            "REDIS_SENTINELS=s:1\nREDIS_CLUSTER=c:1",
            "REDIS_SENTINELS and REDIS_CLUSTER are both set",
        ),
        ("REDIS_CLUSTER=c:1\nREDIS_DB=3", "REDIS_DB=3: a Redis Cluster has only database 0"),
    ] {
        let refused = store(&format!("NODE_TYPE=queue\n{lines}")).unwrap_err();
        assert_eq!(problems(&refused), [format!("node.env:5: {why}")]);
    }
    let refused = store("NODE_TYPE=queue\nSTORE=redis").unwrap_err();
    assert_eq!(problems(&refused), ["node.env:4: STORE=redis, but REDIS_HOST is not set"]);
}

#[test]
fn cache_uses_raft_and_imports_if_the_settings_select_redis() {
    for (lines, imports) in [
        ("", false),
        ("REDIS_HOST=r", true),
        ("REDIS_HOST=r\nSTORE=redis", true),
        ("REDIS_SENTINELS=s:1,s:2", true),
        ("REDIS_HOST=r\nSTORE=raft", false),
        ("REDIS_CLUSTER=c:1", false),
        ("STORE=redis", false),
    ] {
        let text = format!("NODE_ID=a\nNODE_PORT=1\nNODE_TYPE=cache\n{lines}");
        let config = resolve_file(&text).unwrap().config;
        assert_eq!((config.store, config.imports_cache), (Store::Raft, imports), "{lines}");
    }
}

#[test]
fn removed_setting_gives_one_warning_wherever_it_is_set() {
    for name in removed_settings() {
        let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let line = EnvLine { number: 1, key: name.to_owned(), value: "x".to_owned() };
        let file = EnvFile { name: "node.env".to_owned(), lines: vec![line] };
        for (in_file, in_environment) in [(true, false), (false, true), (true, true)] {
            let mut environment = vec![
                variable("NODE_ID", "a"),
                variable("NODE_PORT", "1"),
                variable("NODE_TYPE", "cache"),
                variable("JOIN", "b:1,c:1"),
            ];
            environment.extend(in_environment.then(|| variable(name, "x")));
            let files = in_file.then(|| file.clone()).into_iter().collect();
            let warnings =
                resolve(Inputs { environment, files, ..Inputs::default() }).unwrap().warnings;
            assert_eq!(warnings.len(), 1, "{warnings:?}");
            let expected = format!("{name} no longer has an effect");
            assert!(warnings[0].message.starts_with(&expected), "{warnings:?}");
        }
    }
}

#[test]
fn secrets_are_masked_everywhere() {
    let resolved = resolve_with_valid_node(
        "REDIS_HOST=r\nREDIS_USERNAME=u\nREDIS_PASSWORD= a$b#c \nREDIS_DB=3\nREDIS_TLS=Yes\n",
    )
    .unwrap();
    assert_eq!(
        resolved.config.redis,
        Some(Redis {
            host: "r".to_owned(),
            port: 6379,
            username: Some("u".to_owned()),
            password: Some(Secret::new(" a$b#c ")),
            db: 3,
            sentinels: Vec::new(),
            sentinel_master: "mymaster".to_owned(),
            cluster: Vec::new(),
            allow_unsafe: false,
            absolute_names: Vec::new(),
            tls: true,
            tls_ca: None,
        })
    );
    assert_eq!(setting(&resolved, Key::RedisPassword), ("****", "node.env:7"));
    assert!(!format!("{resolved:?}").contains("a$b"));
}

#[test]
fn node_id_auto_generates_a_name_from_the_host_name() {
    let mut resolved = resolve_file("NODE_ID=auto\nNODE_TYPE=queue\nNODE_PORT=9001\n").unwrap();
    assert!(resolved.needs_name());
    assert_eq!(resolved.config.data_dir, "data/queue/auto-box-9001");
    let name = resolved.generate_node_name(0x1f);
    assert_eq!(name, "box-0000001f");
    resolved.set_node_name(&name).unwrap();
    assert!(!resolved.needs_name());
    assert_eq!(resolved.config.node_id, "box-0000001f");
    assert_eq!(setting(&resolved, Key::NodeId), ("box-0000001f", "node.env:1"));
    for bad in ["", "a\nb", "../x"] {
        assert!(resolved.set_node_name(bad).is_err(), "{bad:?}");
    }
    resolved.config.node_id.clear();
}

#[test]
fn raft_timers_are_validated_against_each_other() {
    let timers =
        |lines: &str| resolve_with_valid_node(lines).map(|resolved| resolved.config.timers);
    let good = "RAFT_HEARTBEAT_MS=50\nRAFT_ELECTION_MIN_MS=150\nRAFT_ELECTION_MAX_MS=300\n";
    let meant = Timers { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 300 };
    assert_eq!(timers(good), Ok(meant));
    let found = timers("RAFT_HEARTBEAT_MS=500\nRAFT_ELECTION_MIN_MS=900\n").unwrap_err();
    assert_eq!(found.problems.len(), 2);
    assert_eq!(found.problems[0].place, "node.env:6");
    assert_eq!(found.problems[0].fix, "RAFT_ELECTION_MIN_MS=1500");
    assert_eq!(found.problems[1].fix, "RAFT_ELECTION_MAX_MS=1800");
}

#[test]
fn log_level_accepts_per_target_filters() {
    let level = |text: &str| {
        resolve_with_valid_node(&format!("LOG_LEVEL={text}\n")).unwrap().config.log_level
    };
    assert_eq!(level("WARN"), "warn");
    assert_eq!(level("info, dsd::raft=debug ,"), "info,dsd::raft=debug");
    assert_eq!(level("off"), "off");
}
