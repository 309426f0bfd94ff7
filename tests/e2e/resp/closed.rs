//! A cluster with a secret: TLS, tokens, their rights and their prefixes.

use std::process::Command;

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::process::resp::{Resp, frame};
use dsync_harness::process::{Access, Cluster, Plan, dsctl};
use tempfile::TempDir;

async fn connect_with_token(token: &str, address: &str) -> Resp {
    let mut client = Resp::open(address).await;
    assert_eq!(client.call(["AUTH", token]).await, "+OK");
    client
}

async fn unauthenticated_clients_are_refused(address: &str, token: &str) {
    let mut client = Resp::open(address).await;
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
    let no_auth = "-NOAUTH Authentication required.";
    client.expect(&[("GET pay", no_auth), ("AUTH x", wrong), ("HELLO 3 AUTH a b", wrong)]).await;
    client.expect(&[("SENTINEL MASTERS", no_auth), ("INFO", no_auth), ("MULTI", no_auth)]).await;
    assert!(client.ask("HELLO 3").await.starts_with("-NOAUTH HELLO must be called"));
    assert!(client.call(["HELLO", "3", "AUTH", "anybody", token]).await.starts_with("%7"));
    client.expect(&[("GET none", "_"), ("RESET", "+RESET"), ("GET pay", no_auth)]).await;
    client.send(b"*2\r\n$4\r\nAUTH\r\n$100000\r\n").await;
    assert_eq!(
        client.reply().await,
        "-ERR Protocol error: large commands are not allowed before AUTH"
    );
}

async fn a_prefix_token_reaches_only_its_own_keys(client: &mut Resp) {
    let denied = "-NOPERM this token is only for names that begin with web/, not for pay";
    for command in ["GET pay", "MGET web/a pay", "MSET web/b 1 pay 1", "TTL pay", "DEL pay"] {
        assert_eq!(client.ask(command).await, denied, "{command}");
    }
    // A command with this many arguments is read in parts.
    let pairs = (0..33_000).map(|n| format!("web/{n} 1")).collect::<Vec<_>>().join(" ");
    for command in [format!("MSET {pairs} pay 1"), format!("MSET pay 1 {pairs}")] {
        assert_eq!(client.ask(&command).await, denied);
        assert_eq!(client.ask("EXISTS web/0 web/32999").await, ":0");
    }
    assert!(client.ask("WATCH pay").await.starts_with("-NOPERM"));
    client.expect(&[("UNWATCH", "+OK"), ("SET web/a 1", "+OK"), ("GET web/a", "$1 1")]).await;
    client.expect(&[("KEYS *", "*1 $5 web/a"), ("KEYS p*", "*0"), ("DBSIZE", ":1")]).await;
    client.expect(&[("SCAN 0", "*2 $1 0 *1 $5 web/a"), ("RANDOMKEY", "$5 web/a")]).await;
    client.expect(&[("FLUSHDB", "+OK"), ("DBSIZE", ":0"), ("SET web/a 1", "+OK")]).await;
    client.expect(&[("FLUSHALL", "+OK"), ("DBSIZE", ":0")]).await;
}

/// Without a ticket, a client that lacks `TCP_NODELAY` waits for a delayed ACK after its handshake.
#[tokio::test]
async fn a_resumed_tls_session_needs_a_token_again() {
    const CLIENT: &str = r#"
import socket, ssl, sys
host, port = sys.argv[1].split(":")
context, session = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), None
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
for command in (f"AUTH {sys.argv[2]}", "GET key"):
    with context.wrap_socket(socket.create_connection((host, port), 10), session=session) as tls:
        tls.sendall(f"{command}\r\n".encode())
        print(tls.recv(100).split()[0].decode(), tls.session_reused)
        session = tls.session
"#;
    let secret = ClusterSecret::new([1; 32]);
    Access::of(std::slice::from_ref(&secret), Right::Admin).enter();
    let lines = format!("CLUSTER_SECRET={}", secret.print());
    let plan = Plan { size: 1, role: Some(Role::Cache), lines, ..Plan::default() };
    let cluster = Cluster::start_plan(plan).await;
    let token = secret.token(Right::Reader);
    let mut python = Command::new("python3");
    let output = python.args(["-c", CLIENT, &cluster.nodes[0].listen, token.expose()]).output();
    let output = output.expect("Python starts");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "+OK False\n-NOAUTH True\n", "{output:?}");
}

#[tokio::test]
async fn token_rights_prefixes_and_revocation_are_enforced() {
    let folder = TempDir::new().unwrap();
    let secret = ClusterSecret::new([1; 32]);
    let file = |name| folder.path().join(name).display().to_string();
    let token = |line: &str| format!("token {line} --file {} -o json", file("tokens"));
    let make = token("create web --role admin --prefix web/");
    let limited = dsctl::run("", &make.split(' ').collect::<Vec<_>>()).await.ok();
    Access::of(std::slice::from_ref(&secret), Right::Admin).enter();
    let lines =
        format!("STORE=raft\nCLUSTER_SECRET={}\nTOKENS_FILE={}", secret.print(), file("tokens"));
    let plan = Plan { size: 1, role: Some(Role::Cache), lines, ..Plan::default() };
    let cluster = Cluster::start_plan(plan).await;
    let address = &cluster.nodes[0].listen;
    let [reader, writer] = [Right::Reader, Right::Writer].map(|right| secret.token(right));

    let mut client = connect_with_token(writer.expose(), address).await;
    // The node answers `GET` from its replica, and could leak the value to other clients that way.
    client.expect(&[("SET pay 9", "+OK"), ("GET pay", "$1 9")]).await;
    assert!(client.ask("FLUSHDB").await.starts_with("-NOPERM"));
    let no_set = "-NOPERM this user has no permissions to run the 'set' command";
    connect_with_token(reader.expose(), address)
        .await
        .expect(&[("GET pay", "$1 9"), ("SET pay 1", no_set)])
        .await;
    unauthenticated_clients_are_refused(address, reader.expose()).await;
    let mut web = connect_with_token(limited["token"].as_str().unwrap(), address).await;
    a_prefix_token_reaches_only_its_own_keys(&mut web).await;
    assert!(cluster.nodes[0].logged().contains("admin action: FLUSHALL"));
    let mut slow = connect_with_token(limited["token"].as_str().unwrap(), address).await;
    slow.call(["SET", "web/big", &"x".repeat(100_000)]).await;
    slow.ask("GET web/big").await;
    // The replies exceed the socket buffers, so the node is still sending them when the token is
    // revoked.
    slow.send(&frame(["GET", "web/big"]).repeat(1_500)).await;
    dsctl::run(address, &token("revoke web").split(' ').collect::<Vec<_>>()).await.expect(0);
    assert_eq!(web.reply().await, "", "a revoked token is disconnected");
    let mut answered = 0;
    while !slow.reply().await.is_empty() {
        answered += 1;
    }
    assert!(answered < 1_000, "also within a pipeline: {answered}");

    std::fs::write(file("ca.pem"), &cluster.dsctl(&["ca"]).await.expect(0).stdout).unwrap();
    let redis_cli = |options: &[&str]| {
        let mut command = Command::new(dsync_harness::process::redis::program("redis-cli"));
        command.args(["-p", address.split_once(':').unwrap().1]).args(options).args(["GET", "pay"]);
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    };
    assert_eq!(redis_cli(&["--tls", "--cacert", &file("ca.pem"), "-a", reader.expose()]), "9\n");
    assert!(
        redis_cli(&[]).starts_with("REFUSED this cluster is closed: connect by TLS (rediss://)")
    );
}
