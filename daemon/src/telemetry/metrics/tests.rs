//! Tests of the metrics page that Prometheus scrapes.

use dsync_core::Code;

use super::*;

fn line<'a>(page: &'a str, name: &str) -> &'a str {
    page.lines().find(|line| line.starts_with(name)).unwrap_or("missing")
}

#[test]
fn every_metric_is_on_the_page_from_the_start() {
    let page = Metrics::new().encode().unwrap();
    for name in [
        "dsync_build_info{version=",
        "dsync_connections{plane=\"client\"} 0",
        "dsync_connections_refused_total{why=\"stranger\"} 0",
        "dsync_requests_held_back_total{why=\"arriving\"} 0",
        "dsync_raft_state{state=\"forming\"} 1",
        "dsync_raft_state{state=\"leader\"} 0",
        "dsync_raft_term 0",
        "dsync_raft_committed_index 0",
        "dsync_raft_applied_index 0",
        "dsync_raft_differing_members 0",
        "dsync_raft_leader_changes_total 0",
        "dsync_raft_elections_total{reason=\"leader_silent\"} 0",
        "dsync_raft_fsync_duration_seconds_count 0",
        "dsync_lock_sessions 0",
        "dsync_lock_locks 0",
        "dsync_lock_waiters 0",
        "dsync_lock_grants_total 0",
        "dsync_lock_expirations_total{what=\"session\"} 0",
        "dsync_queue_jobs_total{event=\"pushed\"} 0",
        "dsync_queue_consumers_waiting 0",
        "dsync_queue_redis_up 0",
    ] {
        assert!(line(&page, name).starts_with(name), "{name} in\n{page}");
    }
    assert!(page.ends_with("# EOF\n"));
}

#[test]
fn metrics_reference_lists_exactly_the_registered_metrics() {
    let document = include_str!("../../../../docs/reference/metrics.md");
    let metrics = Metrics::new();
    metrics.record_request(RequestKind::Push, Outcome(Ok(())), Duration::from_millis(1));
    metrics.work.add_placeholder_series();
    metrics.process.add_placeholder_series();
    let page = metrics.encode().unwrap();
    let names = page.lines().filter_map(|line| line.strip_prefix("# HELP "));
    let names: Vec<&str> = names.filter_map(|line| line.split(' ').next()).collect();
    assert!(names.len() > 15, "{names:?}");
    let listed: Vec<&str> = document
        .lines()
        .filter_map(|line| line.strip_prefix("| `dsync_"))
        .flat_map(|line| line.split(" | ").next().unwrap_or_default().split(", `dsync_"))
        .map(|name| name.trim_end_matches('`'))
        .map(|name| name.trim_end_matches("_total").trim_end_matches("_info"))
        .collect();
    let known: Vec<&str> = names.iter().filter_map(|name| name.strip_prefix("dsync_")).collect();
    for name in &known {
        assert!(listed.contains(name), "dsync_{name} is not in docs/reference/metrics.md");
    }
    for name in &listed {
        assert!(
            known.contains(name),
            "docs/reference/metrics.md names dsync_{name}: there is none"
        );
    }
}

#[test]
fn recorded_events_appear_on_the_metrics_page() {
    let metrics = Metrics::new();
    metrics.set_open_connections(Plane::Client, 7);
    metrics.record_request(RequestKind::Acquire, Outcome(Ok(())), Duration::from_millis(3));
    metrics.record_request(
        RequestKind::Acquire,
        Outcome(Err(Code::WouldBlock)),
        Duration::from_secs(60),
    );
    assert_eq!(metrics.connections.get_or_create(&ByPlane { plane: Plane::Client }).get(), 7);
    metrics.record_fsync(Duration::from_micros(70));
    metrics.set_raft_state(RaftState::Leader);
    metrics.record_election(ElectionReason::LeaderSilent);
    metrics.record_expirations(Expired::Session, 7);
    metrics.record_expirations(Expired::Session, 0);
    let page = metrics.encode().unwrap();
    for expected in [
        "dsync_requests_total{kind=\"acquire\",outcome=\"ok\"} 1",
        "dsync_requests_total{kind=\"acquire\",outcome=\"would_block\"} 1",
        "dsync_request_duration_seconds_bucket{le=\"0.0032\",kind=\"acquire\"} 1",
        "dsync_request_duration_seconds_bucket{le=\"+Inf\",kind=\"acquire\"} 2",
        "dsync_raft_fsync_duration_seconds_bucket{le=\"0.0001\"} 1",
        "dsync_raft_state{state=\"forming\"} 0",
        "dsync_raft_state{state=\"leader\"} 1",
        "dsync_raft_elections_total{reason=\"leader_silent\"} 1",
        "dsync_lock_expirations_total{what=\"session\"} 7",
    ] {
        assert_eq!(line(&page, expected), expected, "{page}");
    }
}

#[test]
fn number_of_series_is_bounded() {
    let metrics = Metrics::new();
    for kind in RequestKind::ALL {
        for result in Code::ALL.map(Err).into_iter().chain([Ok(())]) {
            metrics.record_request(*kind, Outcome(result), Duration::ZERO);
        }
    }
    let series = metrics.encode().unwrap().lines().filter(|l| !l.starts_with('#')).count();
    assert!(series < 1_200, "{series}");
}
