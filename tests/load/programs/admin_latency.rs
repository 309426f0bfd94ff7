//! Measures the latency of small writes while each operator query or bulk command runs on a cluster
//! with many records: `served [RECORDS] [SECONDS] [ROLE]`.
//!
//! Run by `tests/bench served`.
//!
//! Prints each p99 relative to that of the empty cluster, and then the memory use of the nodes.
//! Exits with 1 if a write was refused, a command failed or the leader changed, because a slow
//! machine is no excuse for those.

use std::process::ExitCode;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::load::admin_latency::{LatencyRig, WriteLatencies};

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: u64| {
        arguments.next().map_or(default, |text| text.parse().expect("a whole number"))
    };
    let records = number(1_000_000);
    let lasts = Duration::from_secs(number(5));
    let only = arguments.next().and_then(|text| Role::parse(&text));
    println!(
        "| cluster | beside | it took | p99 of small writes | of that of the empty cluster | longest | refused |"
    );
    println!("|---|---|---|---|---|---|---|");
    let mut faults = 0;
    let mut memory = Vec::new();
    for (role, on_redis) in
        [(Role::Lock, false), (Role::Queue, false), (Role::Queue, true), (Role::Cache, false)]
    {
        if only.is_some_and(|only| only != role) {
            continue;
        }
        let name = format!("{role}, {}", if on_redis { "Redis" } else { "Raft" });
        let mut served = LatencyRig::start(role, on_redis, lasts).await;
        let (failed, took) = measure_cluster(&name, &mut served, records).await;
        faults += failed;
        memory.push(took);
    }
    println!("\n| cluster | a node, empty | with all records | at most |\n|---|---|---|---|");
    for line in memory {
        println!("{line}");
    }
    if faults == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints all latency rows for one cluster. Returns the number of failures and the cluster's row of
/// the memory table.
async fn measure_cluster(name: &str, served: &mut LatencyRig, records: u64) -> (usize, String) {
    let empty = served.measure_during(None).await;
    let mut faults = print_latency_row(name, "nothing, empty", &empty, empty.p99);
    let (before, _) = served.memory();
    served.fill(records).await;
    let full = served.memory().0;
    let leader = served.leader().await;
    let full_one = served.measure_during(None).await;
    faults += print_latency_row(name, "nothing", &full_one, empty.p99);
    for command in served.commands() {
        let beside = served.measure_during(Some(command)).await;
        faults += print_latency_row(name, command, &beside, empty.p99);
    }
    let after = served.leader().await;
    if leader != after {
        println!("the leader changed: {leader:?}, {after:?}");
        faults += 1;
    }
    let [before, full, most] = [before, full, served.memory().1].map(|kib| kib >> 10);
    (faults, format!("| {name} | {before} MiB | {full} MiB | {most} MiB |"))
}

fn print_latency_row(name: &str, command: &str, beside: &WriteLatencies, empty: Duration) -> usize {
    let times = beside.p99.as_secs_f64() / empty.as_secs_f64();
    let ms = beside.p99.as_secs_f64() * 1_000.0;
    let refused = beside.refused.len();
    let took = beside.lasted.as_secs_f64();
    let longest = beside.longest.as_secs_f64() * 1_000.0;
    println!(
        "| {name} | `{command}` | {took:.1} s | {ms:.1} ms | {times:.1}x | {longest:.0} ms | {refused} |"
    );
    for why in beside.refused.iter().chain(&beside.failed) {
        println!("{why}");
    }
    refused + beside.failed.len()
}
