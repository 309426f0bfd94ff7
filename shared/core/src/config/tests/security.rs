//! Access control: invalid values, and missing settings.

use super::{GOOD, file, problems, resolve_with_valid_node, warnings};
use crate::config::{
    Inputs, LimitsConfig, files_to_read, is_accessible_to_others, resolve, secret_files,
};

/// Returns the problems that `lines` cause in an otherwise valid node file.
fn problems_for_lines(lines: &str) -> Vec<String> {
    let refused = resolve_with_valid_node(lines).unwrap_err();
    assert!(refused.problems.iter().all(|problem| !problem.fix.is_empty()), "{refused}");
    problems(&refused)
}

#[test]
fn limits_are_validated_against_their_ranges() {
    for (key, value, least, most) in [
        ("MAX_CLIENTS", "0", 1, 1_000_000),
        ("MAX_CLIENTS", "many", 1, 1_000_000),
        ("MAX_NODES", "0", 1, 65_536),
        ("MAX_UNGREETED", "65537", 1, 65_536),
        ("MAX_UNGREETED_PER_ADDRESS", "-1", 1, 65_536),
        ("MAX_IN_FLIGHT", "4097", 1, 4_096),
        ("MAX_IN_FLIGHT", "18446744073709551616", 1, 4_096),
        ("GREET_TIMEOUT_MS", "99", 100, 60_000),
        ("GREET_TIMEOUT_MS", "3s", 100, 60_000),
        ("IDLE_TIMEOUT_MS", "999", 1_000, 86_400_000),
        ("WRITE_STALL_MS", "1e4", 100, 86_400_000),
    ] {
        let why = format!("{key}: \"{value}\" is not a whole number from {least} to {most}");
        assert_eq!(problems_for_lines(&format!("{key}={value}")), [format!("node.env:5: {why}")]);
    }
    let lines = "MAX_CLIENTS=1\nMAX_UNGREETED=2\nMAX_UNGREETED_PER_ADDRESS=3\nMAX_IN_FLIGHT=4\n\
                 MAX_NODES=5\nMAX_ARRIVING_BYTES=5000000\nMAX_MEMORY_BYTES=2GiB\n\
                 GREET_TIMEOUT_MS=500\nIDLE_TIMEOUT_MS=6000\nWRITE_STALL_MS=700\nHTTP=off\n";
    let meant = LimitsConfig {
        clients: 1,
        nodes: 5,
        ungreeted: 2,
        ungreeted_per_address: 3,
        in_flight: 4,
        arriving_bytes: 5_000_000,
        memory_bytes: Some(2 << 30),
        greet_ms: 500,
        idle_ms: 6_000,
        write_stall_ms: 700,
        http: false,
        sqs: true,
        resp: true,
    };
    assert_eq!(resolve_with_valid_node(lines).unwrap().config.limits, meant);
    // The discovery connections of two peers would leave none for the leader's log.
    for few in [1, 4] {
        let why = format!("MAX_NODES={few} is too small for the nodes in PEER_ADDRESSES");
        let found = problems_for_lines(&format!("MAX_NODES={few}"));
        assert!(
            found.len() == 1 && found[0].starts_with(&format!("node.env:5: {why}")),
            "{found:?}"
        );
    }
}

#[test]
fn secret_files_lists_every_file_that_holds_a_secret() {
    let lines = "CLUSTER_SECRET=x\nREDIS_PASSWORD_FILE=p\nTOKENS_FILE=t\n";
    let mut inputs =
        Inputs { files: vec![file("node.env", &format!("{GOOD}{lines}"))], ..Inputs::default() };
    inputs.texts.push(("p".to_owned(), Ok("y".to_owned())));
    let settings = resolve(inputs).unwrap().settings;
    let files = secret_files(&settings);
    assert_eq!(files, [("REDIS_PASSWORD_FILE", "p"), ("CLUSTER_SECRET", "node.env")]);
    assert!(
        is_accessible_to_others(0o644)
            && is_accessible_to_others(0o602)
            && !is_accessible_to_others(0o660)
    );
}

#[test]
fn incomplete_or_conflicting_security_settings_are_rejected() {
    for (lines, why) in [
        (
            "CLUSTER_SECRET_PREVIOUS=x",
            "node.env:5: CLUSTER_SECRET_PREVIOUS is set, CLUSTER_SECRET is not",
        ),
        (
            "CLUSTER_SECRET=x\nCLUSTER_SECRET_FILE=f",
            "node.env:6: CLUSTER_SECRET and CLUSTER_SECRET_FILE are both set",
        ),
        (
            "TOKENS_FILE=tokens",
            "node.env:5: TOKENS_FILE is set, but without CLUSTER_SECRET no token is required",
        ),
        (
            "CLUSTER_SECRET=x\nTLS_CA=ca.pem\nTLS_KEY=key.pem",
            "not set: TLS_CA, TLS_CERT and TLS_KEY must be set together",
        ),
        (
            "TLS_CA=ca.pem\nTLS_CERT=cert.pem\nTLS_KEY=key.pem",
            "node.env:5: TLS_CA is set, but CLUSTER_SECRET is still required for client tokens",
        ),
        ("REDIS_TLS_CA=ca.pem", "node.env:5: REDIS_TLS_CA is set, REDIS_TLS is not"),
        ("REDIS_TLS=perhaps", "node.env:5: REDIS_TLS: \"perhaps\" is neither true nor false"),
        (
            "REDIS_PASSWORD=x\nREDIS_PASSWORD_FILE=f",
            "node.env:6: REDIS_PASSWORD and REDIS_PASSWORD_FILE are both set",
        ),
        ("DSYNC_INSECURE=2", "node.env:5: DSYNC_INSECURE: \"2\" is neither true nor false"),
    ] {
        assert_eq!(problems_for_lines(lines), [why], "{lines}");
    }
    for lines in ["NODE_HOST=0.0.0.0\nNODE_ADVERTISE=a:1", "METRICS_ADDR=0.0.0.0:9"] {
        let [open] = &problems_for_lines(lines)[..] else { panic!("{lines}: one problem") };
        assert!(open.contains("=0.0.0.0 without CLUSTER_SECRET would give access"), "{open}");
        assert!(resolve_with_valid_node(&format!("{lines}\nDSYNC_INSECURE=1")).is_ok());
    }
}

#[test]
fn secret_files_are_read_and_empty_or_unreadable_ones_are_rejected() {
    for name in ["CLUSTER_SECRET_FILE", "REDIS_PASSWORD_FILE"] {
        let good = GOOD.replace("NODE_TYPE=lock", "NODE_TYPE=queue");
        let with = |text: Result<&str, &str>| {
            let text = text.map(str::to_owned).map_err(str::to_owned);
            resolve(Inputs {
                files: vec![file("node.env", &format!("{good}REDIS_HOST=r\n{name}=f\n"))],
                host_name: "box".to_owned(),
                texts: vec![("f".to_owned(), text)],
                ..Inputs::default()
            })
        };
        let config = with(Ok(" hunter2\n")).unwrap().config;
        let redis = config.redis.and_then(|redis| redis.password);
        let secret = config.security.secret.or(redis).unwrap();
        assert_eq!(secret.expose(), "hunter2");
        for (text, why) in
            [(Ok(" \n"), "is empty"), (Err("cannot be read: gone"), "cannot be read: gone")]
        {
            let refused = with(text).unwrap_err();
            // The file name is omitted, because it may be the secret itself.
            let told = format!("node.env:6: the file in {name} {why}");
            assert_eq!(problems(&refused), [told]);
        }
    }
}

/// All nodes may share one environment, while only some can read the Redis password file.
#[test]
fn a_lock_node_needs_no_secret_of_redis() {
    let inputs =
        inputs_with_secret_files("REDIS_HOST=r\nREDIS_USERNAME=u\nREDIS_PASSWORD_FILE=shut", &[]);
    let config = resolve(inputs).unwrap().config;
    assert!(config.redis.is_some_and(|redis| redis.password.is_none()));
}

/// Returns the inputs of a valid node with extra lines and variables. The secret files `a` and
/// `also-a` contain "a", and so on. The file `none` is blank, and `shut` is unreadable.
fn inputs_with_secret_files(lines: &str, environment: &[(&str, &str)]) -> Inputs {
    let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    let mut inputs = Inputs {
        files: vec![file("node.env", &format!("{GOOD}{lines}\n"))],
        environment: environment.iter().map(pair).collect(),
        host_name: "box".to_owned(),
        ..Inputs::default()
    };
    let read = |file: String| match file.as_str() {
        "shut" => (file, Err("cannot be read: shut".to_owned())),
        "none" => (file, Ok("\n".to_owned())),
        name => {
            let text = name.trim_start_matches("also-").to_owned();
            (file, Ok(text))
        }
    };
    inputs.texts = files_to_read(&inputs).into_iter().map(read).collect();
    inputs
}

#[test]
fn secret_overridden_by_the_environment_gets_a_warning() {
    let environment = [("CLUSTER_SECRET_FILE", "a"), ("CLUSTER_SECRET_PREVIOUS_FILE", "none")];
    let told =
        |lines: &str| warnings(&resolve(inputs_with_secret_files(lines, &environment)).unwrap());
    assert_eq!(told(""), [""; 0]);
    for same in ["CLUSTER_SECRET_FILE=a", "CLUSTER_SECRET_FILE=also-a"] {
        assert_eq!(told(same), [""; 0], "{same}");
    }
    for other in
        ["CLUSTER_SECRET_FILE=b", "CLUSTER_SECRET_FILE=shut", "CLUSTER_SECRET_PREVIOUS_FILE=b"]
    {
        let [warning] = &told(other)[..] else { panic!("{other}: one warning") };
        let key = other.split('=').next().unwrap();
        assert!(
            warning.starts_with(&format!("node.env:5: {key} has no effect here: ")),
            "{warning}"
        );
    }
    let by_value = resolve(inputs_with_secret_files(
        "CLUSTER_SECRET=hunter2",
        &[("CLUSTER_SECRET", "hunter3")],
    ));
    let [warning] = &warnings(&by_value.unwrap())[..] else { panic!("one warning") };
    assert!(warning.contains("CLUSTER_SECRET has no effect") && !warning.contains("hunter"));
}

#[test]
fn previous_secret_file_may_be_empty() {
    let other = |lines: &str| {
        let resolved =
            resolve(inputs_with_secret_files(lines, &[("CLUSTER_SECRET_FILE", "a")])).unwrap();
        let previous = resolved.config.security.previous.clone();
        (previous.map(|secret| secret.expose().to_owned()), warnings(&resolved).len())
    };
    assert_eq!(other("CLUSTER_SECRET_PREVIOUS_FILE=none"), (None, 0));
    assert_eq!(other("CLUSTER_SECRET_PREVIOUS_FILE=b"), (Some("b".to_owned()), 0));
    assert_eq!(
        other("CLUSTER_SECRET_PREVIOUS_FILE=none\nCLUSTER_SECRET_PREVIOUS=b"),
        (Some("b".to_owned()), 0)
    );
    // A previous secret that equals the current one has no effect, so it causes a warning.
    assert_eq!(other("CLUSTER_SECRET_PREVIOUS_FILE=also-a"), (Some("a".to_owned()), 1));
    let shut = resolve(inputs_with_secret_files(
        "CLUSTER_SECRET_PREVIOUS_FILE=shut",
        &[("CLUSTER_SECRET_FILE", "a")],
    ));
    assert_eq!(problems(&shut.unwrap_err()).len(), 1);
}
