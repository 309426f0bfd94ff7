//! Durations and settings are read as people write them, unless they are ambiguous.

use super::shell_doubts::Shell;

/// The ways to give a job the time to live in `$TTL`: a flag, a JSON line and HTTP.
const PUSHES: [&str; 3] = [
    r#"dsctl queue push q x --ttl "$TTL""#,
    r#"echo "{\"payload\": 1, \"ttl\": \"$TTL\"}" | dsctl queue push q --jsonl"#,
    r#"curl -sS --fail-with-body -d x "http://$DSCTL_ENDPOINTS/v1/queue/push/q?ttl=${TTL// /+}""#,
];

#[tokio::test]
async fn flags_json_lines_and_http_take_the_same_durations() {
    let shell = Shell::start();
    for push in PUSHES {
        for good in ["1w", "2hours", "1.5h", "1h 30min"] {
            shell.run(&format!("TTL='{good}'; {push}")).await.expect(0);
        }
        for (bad, why) in [
            ("5M", "could mean minutes or months"),
            ("1y", "has no fixed length"),
            ("1h30", "ends without a unit"),
        ] {
            let run = shell.run(&format!("TTL={bad}; ! {push} 2>&1")).await;
            assert!(run.expect(0).stdout.contains(why), "{push}: {}", run.stdout);
        }
    }
}

/// Returns a script that prints the settings of a node whose file has `line`.
fn print_config(line: &str) -> String {
    format!(
        "umask 077; printf '%s\\n' NODE_TYPE=all '{line}' > node.env
        dsd --env-file node.env --print-config"
    )
}

#[tokio::test]
async fn settings_take_the_spellings_of_other_programs() {
    let shell = Shell::start();
    for (key, given, meant) in [
        ("MAX_MEMORY_BYTES", "2g", "2147483648"),
        ("CACHE_MEMORY_BYTES", "512Mi", "536870912"),
        ("CACHE_MEMORY_BYTES", "1.5 GB", "1610612736"),
        ("MAX_ARRIVING_BYTES", "32MiB", "33554432"),
        ("LOG_LEVEL", "WARNING,dsd=critical", "warn,dsd=error"),
        ("METRICS_ADDR", ":9100", "127.0.0.1:9100"),
        ("REDIS_PASSWORD", "$ecret${of}mine", "****"),
    ] {
        let run = shell.run(&print_config(&format!("{key}={given}"))).await;
        let is_setting = |line: &str| line.split_whitespace().take(2).eq([key, meant]);
        assert!(run.expect(0).stdout.lines().any(is_setting), "{key}: {}", run.stdout);
    }
    for line in
        ["CACHE_MEMORY_BYTES=1,5GB", "CACHE_MEMORY_BYTES=99999999999t", "MAX_ARRIVING_BYTES=2g"]
    {
        shell.run(&print_config(line)).await.expect(78);
    }
    let run = shell.run("LOG_LEVEL=loud timeout 20 dsd dev --free-ports").await;
    assert!(run.expect(78).stderr.contains("is not a log level"), "{}", run.stderr);
}

#[tokio::test]
async fn an_unexpanded_variable_is_refused_unless_the_environment_overrides_it() {
    let shell = Shell::start();
    for (key, value, shown) in [
        ("REDIS_PASSWORD", "${REDIS_PASS}", "\"${REDIS_PASS}\""),
        ("REDIS_PASSWORD", "${REDIS_PASS:-hunter2}", "\"${REDIS_PASS}\""),
        ("REDIS_PASSWORD", "$REDIS_PASS", "a variable or a command"),
        ("REDIS_PASSWORD", "$(cat hunter2)", "a variable or a command"),
        ("REDIS_SENTINEL_MASTER", "redis-${STAGE}", "\"${STAGE}\""),
        ("NODE_PORT", "%PORT%", "\"%PORT%\""),
    ] {
        let script = print_config(&format!("{key}={value}"));
        let run = shell.run(&script).await;
        let said = &run.expect(78).stderr;
        let why = format!("node.env:2: {key} contains {shown}, but variables are not expanded");
        assert!(said.contains(&why) && said.contains("1 problem in"), "{said}");
        assert!(!said.contains("hunter2"), "{said}");
        shell.run(&format!("export {key}=8001; {script}")).await.expect(0);
    }
}
