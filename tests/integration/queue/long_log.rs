//! Tests that a log with few but large entries is compacted by its size in bytes, without losing
//! jobs.

use std::time::Duration;

use dsd::app::bootstrap::{Host, RunningNode};
use dsd::app::dev::{self, Ports as DevPorts};
use dsd::app::run::real_host;
use dsd::raft::EngineOptions;
use dsd::telemetry::{Recent, Telemetry};
use dsync::api::{AdminReply, AdminRequest, RaftStatus};
use dsync::queue::{Consumer, ConsumerOptions, Job, Producer};
use dsync::{CallOptions, Client};
use dsync_core::config::LimitsConfig;
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_harness::jobs::stats;
use dsync_harness::process::cluster::{ELECTION_PATIENCE, client_of};
use dsync_harness::process::ports::Ports;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

const JOBS: u8 = 12;
const SIZE: usize = 400 * 1024;

async fn start(port: u16, folder: &TempDir) -> RunningNode {
    let ports = DevPorts { queue: vec![port], ..DevPorts::default() };
    let config = dev::node(Role::Queue, 0, &ports, folder.path());
    let engine = EngineOptions { log_bytes: 1 << 20, ..EngineOptions::default() };
    let host = Host { engine, ..real_host(1, &LimitsConfig::default()) };
    let telemetry = Telemetry::new(Recent::default());
    RunningNode::start(config, Vec::new(), telemetry, host).await.unwrap()
}

async fn status(client: &Client) -> Option<RaftStatus> {
    let answer = client.admin(AdminRequest::RaftStatus, CallOptions::default()).await.ok()?;
    let AdminReply::Raft(status) = answer.result.ok()? else { return None };
    Some(*status)
}

#[tokio::test]
async fn the_log_is_compacted_by_size_without_losing_jobs() {
    let folder = TempDir::new().unwrap();
    let mut ports = Ports::claim();
    let port = ports.take();
    let client = client_of(vec![format!("127.0.0.1:{port}")], "test");
    let node = start(port, &folder).await;
    let producer = Producer::new(&client, "films").unwrap();
    for number in 0..JOBS {
        producer.push(Job::new(vec![number; SIZE])).await.unwrap();
    }
    let passing = Producer::new(&client, "trailers").unwrap();
    let taker = Consumer::new(&client, "trailers", ConsumerOptions::new("test")).unwrap();
    let deadline = Instant::now() + ELECTION_PATIENCE;
    while status(&client).await.is_none_or(|status| status.purged < u64::from(JOBS) / 2) {
        assert!(Instant::now() < deadline, "nothing was removed: {:?}", status(&client).await);
        // The log may grow as large as its snapshot, so the first jobs alone may not trigger
        // compaction. Pushing and acknowledging a job grows the log but not the state.
        passing.push(Job::new(vec![0; SIZE])).await.unwrap();
        taker.next(ELECTION_PATIENCE).await.unwrap().unwrap().ack().await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
    drop(taker);
    node.stop().await;

    let node = start(port, &folder).await;
    let consumer = Consumer::new(&client, "films", ConsumerOptions::new("test")).unwrap();
    for number in 0..JOBS {
        let job = consumer.next(ELECTION_PATIENCE).await.unwrap().unwrap();
        assert_eq!((job.payload().len(), job.payload().first()), (SIZE, Some(&number)));
        job.ack().await.unwrap();
    }
    let films = Name::parse("queue", "films").unwrap();
    let left = stats(&client, &films).await.unwrap();
    assert_eq!((left.ready, left.leased, left.totals.acked), (0, 0, u64::from(JOBS)));
    node.stop().await;
}
