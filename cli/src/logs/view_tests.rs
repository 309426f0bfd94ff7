//! Snapshot tests of log lines and events in every output format.

use dsync::api::{LogLevel, LogLine};
use dsync_ops::Answer as _;
use dsync_ops::logs::{Kind, LogLineList, Logged, NodeEventList};

use crate::output_snapshots::assert_view_snapshot;

fn sample(node: &str, at_ms: u64, event: Option<&str>) -> Logged {
    let event = event.map(|name| ("event".to_owned(), name.to_owned()));
    let term = ("term".to_owned(), "3".to_owned());
    let line = LogLine {
        seq: 17,
        at_ms,
        level: if event.is_some() { LogLevel::Info } else { LogLevel::Warn },
        target: "dsd::raft".to_owned(),
        message: "something\tis so".to_owned(),
        fields: event.into_iter().chain([term]).collect(),
    };
    Logged { node: node.to_owned(), line }
}

#[test]
fn log_and_event_output_matches_snapshots() {
    let event = sample("node-lock-1", 1_769_879_109_250, Some("leader-changed"));
    let items = vec![event.clone(), sample("n2", 1_769_879_109_251, None)];
    assert_view_snapshot("logs", &LogLineList { items, unreachable: Vec::new(), width: 11 }.view());
    assert_view_snapshot("event-next", &event.view(Kind::Events, 11));
    assert_view_snapshot(
        "events",
        &NodeEventList { items: vec![event], unreachable: Vec::new(), width: 11 }.view(),
    );
}
