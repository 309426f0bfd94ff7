//! The alert rules and the dashboard use only metrics that nodes export, and labels that the
//! documented Prometheus configuration sets.

use std::collections::BTreeSet;
use std::process::Command;

use dsync_core::node::Role;
use dsync_harness::process::node::http_get;
use dsync_harness::process::{Cluster, Plan};
use dsync_harness::source::root;

/// Returns the `dsync_*` metric names in `text`, without suffixes such as `_total` or `_bucket`.
fn metric_names(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let ours = words.filter(|word| word.starts_with("dsync_"));
    let stem = |word: &str| {
        let ends = ["_bucket", "_sum", "_count", "_total", "_info"];
        let stem = ends.iter().find_map(|end| word.strip_suffix(end));
        stem.unwrap_or(word).to_owned()
    };
    ours.map(stem).collect()
}

#[tokio::test]
async fn alerts_and_the_dashboard_query_only_existing_metrics() {
    // An idle node does not export these metrics. The alert and doctor tests cover them.
    let mut known = metric_names(
        "dsync_certificate_left_seconds dsync_refusals dsync_queue_warning dsync_queue_depth \
         dsync_queue_oldest_job_seconds dsync_last_backup_timestamp_seconds",
    );
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let lines = if role == Role::Lock { "" } else { "STORE=raft\n" };
        let plan = Plan { size: 1, role: Some(role), lines: lines.to_owned(), ..Plan::default() };
        let cluster = Cluster::start_plan(plan).await;
        let node = cluster.nodes.first().expect("one node");
        known.extend(metric_names(&http_get(&node.metrics, "/metrics").await));
    }
    let folder = root().join("docker/observability");
    for file in ["alerts.yml", "grafana/dsync.json"] {
        let text = std::fs::read_to_string(folder.join(file)).expect("the file is there");
        let asked = metric_names(&text);
        assert!(asked.len() > 5, "{file} asks for {asked:?}");
        // `dsync_scaled` is the name of a Prometheus job, not of a metric.
        let missing: Vec<&String> =
            asked.difference(&known).filter(|name| *name != "dsync_scaled").collect();
        assert!(missing.is_empty(), "{file}: no node has {missing:?}; they have {known:?}");
    }
}

#[test]
fn the_documentation_has_a_prometheus_config_that_fits_the_alert_rules() {
    let page = std::fs::read_to_string(root().join("docs/reference/metrics.md"))
        .expect("the page is there");
    let config = page.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next());
    let config = config.expect("the page has a configuration");
    let file = tempfile::NamedTempFile::new().expect("the temporary folder is writable");
    std::fs::write(file.path(), config).expect("the file is writable");
    let mut check = Command::new("promtool");
    check.args(["check", "config", "--syntax-only"]).arg(file.path());
    let run = check.output().expect("promtool is there: tests/run installs it");
    assert!(run.status.success(), "{}{config}", String::from_utf8_lossy(&run.stderr));
    let targets = config.split("- targets:").skip(1).collect::<Vec<_>>();
    let has_role = |target: &&str| target.contains("labels: {role: ");
    assert!(!targets.is_empty() && targets.iter().all(has_role), "{config}");
    assert!(config.contains("job_name: dsync"), "the rules ask for that job");
}
