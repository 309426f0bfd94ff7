//! Real nginx and HAProxy with the configurations of `docker/proxies`.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dsync_core::access::Right;
use dsync_harness::process::load_balancer::{Balancer, BalancerPlan, LoadBalancer};
use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::{Web, ask, ask_with};
use dsync_harness::process::{Cluster, Dev, dsctl};
use dsync_harness::source::root;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::closed::{closed_plan, secret};

const BOTH: [Balancer; 2] = [Balancer::Nginx, Balancer::Haproxy];

fn read_proxy_manual() -> String {
    fs::read_to_string(root().join("docs/operate/proxies.md")).unwrap()
}

fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.nodes.iter().map(|node| node.listen.clone()).collect()
}

async fn start_proxy(plan: BalancerPlan, nodes: &[String]) -> LoadBalancer {
    let balancer = LoadBalancer::start(plan, nodes).await;
    wait_until_ready(&balancer.address).await;
    balancer
}

async fn wait_until_ready(address: &str) {
    let is_ready = async || (ask(address, "GET /readyz", b"").await.status == 200).then_some(());
    wait_until("a node to be ready", is_ready).await;
}

/// Waits until the three nodes of `dsd dev` are ready, and returns their addresses. Each of them
/// accepts requests for every role.
async fn ready_addresses(dev: &Dev) -> Vec<String> {
    let nodes = [&dev.lock, &dev.queue, &dev.cache].map(String::clone).to_vec();
    for node in &nodes {
        wait_until_ready(node).await;
    }
    nodes
}

/// Starts a proxy with the configuration lines that the manual gives for closed clusters.
pub(super) async fn start_proxy_for_closed_cluster(
    kind: Balancer,
    cluster: &Cluster,
) -> LoadBalancer {
    let authority = cluster.folder().join("dsync.pem");
    fs::write(&authority, &cluster.dsctl(&["ca"]).await.expect(0).stdout).unwrap();
    let documented = |beginning: &str| {
        let line = read_proxy_manual()
            .lines()
            .find(|line| line.starts_with(beginning))
            .unwrap()
            .to_owned();
        line.replace("/etc/dsync.pem", authority.to_str().unwrap())
    };
    let before = |text: &'static str, line: String| (text, &*format!("{line} {text}").leak());
    let edits = match kind {
        Balancer::Nginx => vec![
            ("proxy_pass http:", "proxy_pass https:"),
            before("proxy_http_version", documented("proxy_ssl_verify ")),
        ],
        Balancer::Haproxy => vec![before("check inter", documented("ssl verify "))],
        Balancer::HaproxyTcp => {
            vec![before("check inter", format!("check-{}", documented("ssl verify ")))]
        }
    };
    let plan = BalancerPlan { edits: edits.leak(), ..BalancerPlan::of(kind) };
    for node in &cluster.nodes {
        wait_until("a node to be ready", async || {
            let mut web = Web::open_tls(&node.listen).await;
            web.send_request("GET /readyz", &[], b"").await;
            (web.read_response().await?.status == 200).then_some(())
        })
        .await;
    }
    LoadBalancer::start(plan, &addresses(cluster)).await
}

async fn wait_for_waiters(node: &str, lock: &str, count: usize) {
    wait_until("the waiters to change", async || {
        let shown = ask(node, &format!("GET /v1/lock/show/{lock}"), b"").await.json();
        (shown["waiters"].as_array()?.len() == count).then_some(())
    })
    .await;
}

#[test]
fn the_proxy_settings_in_the_manual_match_the_shipped_configurations() {
    let manual = read_proxy_manual();
    let rows = manual.lines().skip_while(|line| !line.starts_with("| a proxy must")).skip(2);
    let rows: Vec<Vec<&str>> =
        rows.take_while(|row| !row.is_empty()).map(|row| row.split('|').collect()).collect();
    assert!(rows.len() > 5, "{rows:?}");
    for (column, file) in [(3, "nginx.conf"), (4, "haproxy.cfg")] {
        let text = fs::read_to_string(root().join("docker/proxies").join(file)).unwrap();
        let quoted = rows.iter().flat_map(|row| row[column].split('`').skip(1).step_by(2));
        for line in quoted.filter(|line| !line.starts_with("X-Accel")) {
            assert!(text.contains(line), "{file} has no {line:?}");
        }
    }
}

#[tokio::test]
async fn names_bodies_and_events_pass_through_a_proxy_unchanged() {
    let dev = Dev::start();
    let nodes = ready_addresses(&dev).await;
    for kind in BOTH {
        let proxy = start_proxy(BalancerPlan::of(kind), &nodes).await;
        let address = &proxy.address;
        let mut events = Web::open(address).await;
        events.send_request("GET /v1/lock/events", &[], b"").await;
        events.read_until("events of locks").await;
        // nginx handles each of these request forms in a different `location` block.
        let key = format!("{kind:?}");
        let keyed = Some(("Idempotency-Key", &*key));
        let ways = [("&poll=9s", None), ("&poll=9s", keyed), ("", None), ("&field=name", None)];
        for (number, (more, header)) in ways.into_iter().enumerate() {
            let name = format!("{key}{number}%2F%2Fu%2F..%2Fa%20%25%3F");
            let line = format!("POST /v1/lock/acquire/{name}?wait=1m{more}");
            let grant = ask_with(address, &line, header.as_slice(), br#"{"ttl": "7m"}"#).await;
            let name = format!("{key}{number}//u/../a %?");
            assert!(grant.status == 200 && grant.text().contains(&name), "{}", grant.text());
            events.read_until(&name).await;
        }
        let value = vec![b'x'; 200_000];
        ask(address, "PUT /v1/cache/key/long", &value).await.expect(200);
        assert_eq!(ask(address, "GET /v1/cache/key/long", b"").await.body, value);
        let mut page = Web::open(address).await;
        page.send(b"GET /v1/lock/list HTTP/1.1\r\nHost: evil.example.org\r\n\r\n").await;
        page.read_response().await.unwrap().expect(421);
    }
}

#[tokio::test]
async fn a_client_that_disconnects_from_the_proxy_leaves_the_wait_queue() {
    let dev = Dev::start();
    let nodes = ready_addresses(&dev).await;
    ask(&dev.lock, "POST /v1/lock/acquire/x?ttl=10m", b"").await.expect(200);
    for kind in BOTH {
        let proxy = start_proxy(BalancerPlan::of(kind), &nodes).await;
        let mut gone = Web::open(&proxy.address).await;
        gone.send_request("POST /v1/lock/acquire/x?wait=1h&field=token", &[], b"").await;
        wait_for_waiters(&dev.lock, "x", 1).await;
        drop(gone);
        wait_for_waiters(&dev.lock, "x", 0).await;
    }
}

/// Forwards one request. If it is a `PUT` and `cuts` is set, closes the connection instead of
/// forwarding the response.
async fn relay(mut client: TcpStream, node: String, cuts: Arc<AtomicBool>) -> std::io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    let mut method = [0; 3];
    client.read_exact(&mut method).await?;
    node.write_all(&method).await?;
    let (mut requests, mut to_client) = client.split();
    let (mut answers, mut to_node) = node.split();
    let answer = async {
        let mut whole = vec![0; 4_096];
        let length = answers.read(&mut whole).await?;
        if &method == b"PUT" && cuts.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&whole[..length]);
        to_client.write_all(text.replacen("\r\n", "\r\nConnection: close\r\n", 1).as_bytes()).await
    };
    tokio::select! {
        answered = answer => answered,
        copied = tokio::io::copy(&mut requests, &mut to_node) => copied.map(drop),
    }
}

#[tokio::test]
async fn a_write_whose_response_is_lost_is_never_reported_as_refused() {
    let dev = Dev::start();
    let cuts = Arc::new(AtomicBool::new(false));
    let mut relays = Vec::new();
    for node in ready_addresses(&dev).await {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        relays.push(listener.local_addr().unwrap().to_string());
        let cuts = Arc::clone(&cuts);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, node.clone(), Arc::clone(&cuts)));
            }
        });
    }
    let absent = ("If-None-Match", "*");
    let key = ("Idempotency-Key", "one");
    for (kind, headers, status) in [
        (Balancer::Nginx, &[absent][..], 200),
        (Balancer::Nginx, &[absent, key], 200),
        (Balancer::Haproxy, &[absent], 502),
        (Balancer::Haproxy, &[absent, key], 200),
    ] {
        let proxy = start_proxy(BalancerPlan::of(kind), &relays).await;
        cuts.store(true, Ordering::Relaxed);
        let line = format!("PUT /v1/cache/key/{kind:?}{}", headers.len());
        let answer = ask_with(&proxy.address, &line, headers, b"mine").await;
        assert_eq!(answer.status, status, "{kind:?} {headers:?}: {}", answer.text());
        assert!(!cuts.load(Ordering::Relaxed), "no answer was lost");
    }
}

#[tokio::test]
async fn proxied_waits_with_an_idempotency_key_survive_a_node_crash() {
    for kind in BOTH {
        let mut cluster = Cluster::start(3).await;
        let nodes = addresses(&cluster);
        let leader = cluster.wait_for_leader().await.at;
        cluster.wait_for_convergence().await;
        let proxy = start_proxy(BalancerPlan::of(kind), &nodes).await;
        let held = ask(&proxy.address, "POST /v1/lock/acquire/x?ttl=10m", b"").await.expect(200);
        // The proxy sends one waiter of each kind to each node.
        let mut waiters = Vec::new();
        for wait in ["20s", "1h&field=token"] {
            for _ in 0..3 {
                let mut web = Web::open(&proxy.address).await;
                let key = waiters.len().to_string();
                let line = format!("POST /v1/lock/acquire/x?shared&owner={key}&wait={wait}");
                web.send_request(&line, &[("Idempotency-Key", &key)], b"").await;
                waiters.push(web);
            }
            wait_for_waiters(&nodes[leader], "x", waiters.len()).await;
        }
        cluster.node((leader + 1) % 3).kill();
        let release = format!("POST /v1/lock/release/x?token={}", held["token"].as_str().unwrap());
        ask_with(&proxy.address, &release, &[("Idempotency-Key", "r")], b"").await.expect(200);
        for waiter in &mut waiters {
            let answer = waiter.read_response().await.unwrap();
            assert_eq!(answer.status, 200, "{kind:?}: {}", answer.text());
        }
        let shown = ask(&nodes[leader], "GET /v1/lock/show/x", b"").await.expect(200);
        assert_eq!(shown["holders"].as_array().unwrap().len(), 6, "{kind:?}: {shown}");
    }
}

#[tokio::test]
async fn nginx_keeps_serving_after_every_node_has_recently_failed() {
    let mut cluster = Cluster::start(3).await;
    let edits = &[("fail_timeout=5s", "fail_timeout=1h")];
    let plan = BalancerPlan { edits, ..BalancerPlan::of(Balancer::Nginx) };
    let proxy = start_proxy(plan, &addresses(&cluster)).await;
    for at in 0..3 {
        cluster.node(at).kill();
        for _ in 0..6 {
            assert_eq!(ask(&proxy.address, "GET /livez", b"").await.status, 200, "node {at}");
        }
        cluster.node(at).spawn();
        wait_until("the node to listen", async || {
            Web::try_open(&cluster.nodes[at].listen).await.ok()
        })
        .await;
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_closed_cluster_is_reachable_with_the_documented_proxy_settings() {
        let cluster = Cluster::start_plan(closed_plan("")).await;
        let token = format!("Bearer {}", secret().token(Right::Writer).expose());
        for kind in BOTH {
            let proxy = start_proxy_for_closed_cluster(kind, &cluster).await;
            let line = format!("POST /v1/lock/acquire/{kind:?}");
            ask(&proxy.address, &line, b"").await.expect(401);
            ask_with(&proxy.address, &line, &[("Authorization", &token)], b"").await.expect(200);
            // The wait spans three health checks of each node. If they failed, HAProxy would end it.
            let wait = format!("{line}?wait=4s");
            ask_with(&proxy.address, &wait, &[("Authorization", &token)], b"").await.expect(423);
            wait_until_ready(&proxy.address).await;
        }
        let proxy = start_proxy_for_closed_cluster(Balancer::HaproxyTcp, &cluster).await;
        dsctl::run(&proxy.address, &["lock", "acquire", "tcp"]).await.expect(0);
    }

    #[tokio::test]
    async fn proxies_allow_a_long_wait_that_is_requested_in_the_body() {
        let dev = Dev::start();
        let nodes = ready_addresses(&dev).await;
        ask(&dev.lock, "POST /v1/lock/acquire/x?ttl=10m", b"").await.expect(200);
        let edited = |kind, edits| BalancerPlan { edits, ..BalancerPlan::of(kind) };
        let nginx = edited(Balancer::Nginx, &[("read_timeout 35s", "read_timeout 1s")]);
        let haproxy = edited(Balancer::Haproxy, &[("timeout server 35s", "timeout server 1s")]);
        let nginx = start_proxy(nginx, &nodes).await;
        let haproxy = start_proxy(haproxy, &nodes).await;
        let waits = async |proxy: &LoadBalancer, query: &str, body: &str| {
            let line = format!("POST /v1/lock/acquire/x{query}");
            ask(&proxy.address, &line, body.as_bytes()).await.expect(423);
        };
        tokio::join!(
            waits(&nginx, "?field=token", r#"{"wait": "3s"}"#),
            waits(&haproxy, "?field=token", r#"{"wait": "3s"}"#),
            waits(&haproxy, "", r#"{"wait": "3s", "field": "token"}"#),
        );
    }
}
