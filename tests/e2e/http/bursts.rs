//! Bursts of connections from a single non-loopback address, as a proxy or busy client opens them.

use std::process::Command;

use dsync_core::access::Right;
use dsync_harness::process::load_balancer::Balancer;
use dsync_harness::process::namespace::Namespace;
use dsync_harness::process::web::Web;
use dsync_harness::process::{Cluster, Plan};
use dsync_harness::wire::raise_open_file_limit;
use futures::future::join_all;

use super::closed::{closed_plan, secret};
use super::proxies::start_proxy_for_closed_cluster;

const CLIENT: &str = "10.99.0.1";
const BURST: usize = 1_000;
/// A long handshake timeout, so that the test's connections do not time out on a busy machine.
const LONG_HANDSHAKE_TIMEOUT: &str = "GREET_TIMEOUT_MS=30000";

/// Makes every connection within the namespace come from [`CLIENT`].
fn use_non_loopback_source(_: &Namespace) {
    raise_open_file_limit();
    let route = format!("route replace table local local 127.0.0.1 dev lo src {CLIENT}");
    for arguments in [format!("address add {CLIENT}/32 dev lo"), route] {
        let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap());
        let status = Command::new("ip").args(arguments.split(' ')).env("PATH", path).status();
        assert!(status.unwrap().success(), "ip {arguments}");
    }
}

/// Opens `size` connections, and only then acquires a different lock on each of them.
async fn acquire_in_burst(names: &str, size: usize, connect: impl AsyncFn() -> Web) {
    let token = format!("Bearer {}", secret().token(Right::Writer).expose());
    let mut all = join_all((0..size).map(|_| connect())).await;
    for (number, web) in all.iter_mut().enumerate() {
        let line = format!("POST /v1/lock/acquire/{names}/{number}");
        web.send_request(&line, &[("Authorization", &token)], b"").await;
    }
    for web in &mut all {
        let grant = web.read_response().await.unwrap().expect(200);
        assert!(grant["owner"].as_str().unwrap().ends_with(CLIENT), "{grant}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_cluster_serves_a_burst() {
    let Some(network) = Namespace::enter() else { return };
    use_non_loopback_source(&network);
    let cluster =
        Cluster::start_plan(Plan { lines: LONG_HANDSHAKE_TIMEOUT.to_owned(), ..Plan::default() })
            .await;
    let follower = &cluster.nodes[(cluster.wait_for_leader().await.at + 1) % 3].listen;
    acquire_in_burst("direct", BURST, async || Web::open(follower).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_cluster_serves_a_burst_also_through_nginx() {
    let Some(network) = Namespace::enter() else { return };
    use_non_loopback_source(&network);
    let cluster = Cluster::start_plan(closed_plan(LONG_HANDSHAKE_TIMEOUT)).await;
    acquire_in_burst("direct", BURST, async || Web::open_tls(&cluster.nodes[0].listen).await).await;
    let nginx = start_proxy_for_closed_cluster(Balancer::Nginx, &cluster).await;
    acquire_in_burst("nginx", 200, async || Web::open(&nginx.address).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_are_closed_and_do_not_block_other_clients() {
    let Some(network) = Namespace::enter() else { return };
    use_non_loopback_source(&network);
    let cluster = Cluster::start(1).await;
    let address = &cluster.nodes[0].listen;
    let silent = join_all((0..BURST).map(|_| Web::open(address))).await;
    acquire_in_burst("beside", 50, async || Web::open(address).await).await;
    for web in silent {
        assert_eq!(web.end().await, "");
    }
}

/// With 1024 file descriptors, a node has 448 slots for clients and 224 for handshakes.
#[tokio::test]
async fn low_descriptor_limit_still_admits_a_burst_below_the_client_limit() {
    raise_open_file_limit();
    let plan = Plan { size: 1, lines: LONG_HANDSHAKE_TIMEOUT.to_owned(), ..Plan::default() };
    let mut cluster = Cluster::start_plan(plan).await;
    cluster.node(0).kill();
    cluster.node(0).ulimit = Some("-n 1024".to_owned());
    cluster.node(0).spawn();
    cluster.wait_for_leader().await;
    let address = &cluster.nodes[0].listen;
    let mut all = join_all((0..400).map(|_| Web::open(address))).await;
    // The node accepts in order, so it has accepted all others when it answers the last.
    all.push(Web::open(address).await);
    for web in all.iter_mut().rev() {
        web.send_request("GET /v1/lock/list", &[], b"").await;
        web.read_response().await.unwrap().expect(200);
    }
}
