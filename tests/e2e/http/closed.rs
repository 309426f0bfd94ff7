//! HTTP on closed clusters (those with a secret): tokens, and certificates that common clients
//! accept.

use std::path::Path;
use std::process::{Command, Stdio};

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::ask;
use dsync_harness::process::{Access, Cluster, Plan, dsctl, machines};
use serde_json::json;
use tempfile::TempDir;

pub(super) fn secret() -> ClusterSecret {
    ClusterSecret::new([1; 32])
}

async fn start_closed_node(lines: &str) -> Cluster {
    Cluster::start_plan(Plan { size: 1, ..closed_plan(lines) }).await
}

/// Returns the plan of a closed cluster, and makes the test's clients use its admin token.
pub(super) fn closed_plan(lines: &str) -> Plan {
    Access::of(&[secret()], Right::Admin).enter();
    let lines = format!("CLUSTER_SECRET={}\n{lines}\n", secret().print());
    Plan { lines, ..Plan::default() }
}

/// Runs a program, checks that it succeeds, and returns its stdout and stderr.
fn run_ok(program: &str, arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let mut command = Command::new(program);
    let run = command.args(arguments).envs(variables.iter().copied()).output().unwrap();
    let said = String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned();
    assert!(run.status.success(), "{program} {arguments:?}: {said}");
    said
}

/// Runs curl with a token, and returns the response body followed by the status code.
fn curl(authority: &Path, token: &str, arguments: &[&str]) -> String {
    let bearer = format!("Authorization: Bearer {token}");
    let authority = authority.to_str().unwrap();
    let own = ["-sS", "--cacert", authority, "-H", &bearer, "-w", "%{http_code}"];
    run_ok("curl", &[&own[..], arguments].concat(), &[])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usual_clients_verify_the_node_certificate() {
    let cluster = start_closed_node("TLS_NAMES=locks.example.org").await;
    let folder = TempDir::new().unwrap();
    let authority = folder.path().join("dsync.pem");
    let printed = cluster.dsctl(&["ca"]).await;
    std::fs::write(&authority, &printed.expect(0).stdout).unwrap();
    let port = cluster.nodes[0].listen.rsplit(':').next().unwrap().to_owned();
    let token = secret().token(Right::Writer);
    let token = token.expose();
    for host in ["127.0.0.1", "localhost", "locks.example.org"] {
        let url = format!("https://{host}:{port}/v1/lock/acquire/{host}?field=mode");
        let there = format!("{host}:{port}:127.0.0.1");
        let held = curl(&authority, token, &["--resolve", &there, "-X", "POST", &url]);
        assert_eq!(held, "exclusive\n200", "{host}");
    }
    let file = authority.to_str().unwrap();
    let url = format!("https://localhost:{port}/v1/lock/list");
    // Programs on Windows Server 2019 use TLS 1.2 at most.
    assert!(curl(&authority, token, &["--tls-max", "1.2", &url]).ends_with("200"));
    let python = "import ssl, sys, urllib.request as r\n\
        c = ssl.create_default_context(cafile=sys.argv[1])\n\
        c.verify_flags |= ssl.VERIFY_X509_STRICT\n\
        q = r.Request(sys.argv[2], headers={'Authorization': 'Bearer ' + sys.argv[3]})\n\
        print(r.urlopen(q, context=c).status)";
    assert_eq!(run_ok("python3", &["-c", python, file, &url, token], &[]), "200\n");
    let node = "fetch(process.argv[1], {headers: {Authorization: `Bearer ${process.argv[2]}`}})\
        .then(answer => console.log(answer.status))";
    let extra = [("NODE_EXTRA_CA_CERTS", file)];
    assert_eq!(run_ok("node", &["-e", node, &url, token], &extra), "200\n");
    // wget sends a password only after the server has asked for one.
    let options = ["-qO-", "--ca-certificate", file, "--user", "x", "--password", token, &url];
    assert!(run_ok("wget", &options, &[]).contains("LockList"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_grant_access_only_within_their_role_and_prefix() {
    let folder = TempDir::new().unwrap();
    let tokens = folder.path().join("tokens").display().to_string();
    let make =
        ["token", "create", "web", "--role", "writer", "--prefix", "web/", "--file", &tokens];
    let made = dsctl::run("", &[&make[..], &["-o", "json"]].concat()).await.ok();
    let limited = made["token"].as_str().unwrap();
    // Prefix tokens go in a separate file, because nodes of the first release cannot parse them.
    let listed = |file: &str| std::fs::read_to_string(file).unwrap().contains(" web ");
    assert!(!listed(&tokens) && listed(&format!("{tokens}.limited")));
    let cluster = start_closed_node(&format!("TOKENS_FILE={tokens}")).await;
    let authority = folder.path().join("dsync.pem");
    std::fs::write(&authority, &cluster.dsctl(&["ca"]).await.expect(0).stdout).unwrap();
    let address = &cluster.nodes[0].listen;
    let ask_as = |token: &str, method: &str, route: &str| {
        let answer =
            curl(&authority, token, &["-X", method, &format!("https://{address}/v1/{route}")]);
        answer.split_at(answer.len() - 3).1.to_owned()
    };
    let reader = secret().token(Right::Reader);
    assert_eq!(ask_as(reader.expose(), "GET", "lock/list"), "200");
    assert_eq!(ask_as(reader.expose(), "POST", "lock/acquire/a"), "403");
    assert_eq!(ask_as("dsync-admin-guessed", "GET", "lock/list"), "401");
    for (method, route, status) in [
        ("POST", "lock/acquire/web/a", "200"),
        ("POST", "lock/acquire/other", "403"),
        ("POST", "lock/acquire?names=web/b&names=other", "403"),
        ("GET", "lock/list?prefix=web/", "200"),
        ("GET", "lock/list", "200"),
        ("GET", "lock/deadlocks", "403"),
        ("GET", "lock/show/other", "403"),
        ("POST", "queue/pause/web/q", "403"),
    ] {
        assert_eq!(ask_as(limited, method, route), status, "{method} {route}");
    }
    // A prefix token must not cancel another caller's ticket, whose session id is easy to guess.
    let writer = secret().token(Right::Writer);
    let url = format!("https://{address}/v1/lock/acquire/web/a?wait=10m&poll=0");
    let ticket = curl(&authority, writer.expose(), &["-X", "POST", &url]);
    let ticket: serde_json::Value = serde_json::from_str(ticket.trim_end_matches("202")).unwrap();
    let session = ticket["session"].as_str().unwrap();
    assert_eq!(ask_as(limited, "POST", &format!("lock/cancel/{session}")), "410");
    assert_eq!(ask_as(writer.expose(), "POST", &format!("lock/cancel/{session}")), "200");
    // Prefix tokens are refused on the native protocol, which `dsctl` uses.
    let mut command = dsctl::command(address, &["lock", "list"]);
    command.env("DSCTL_TOKEN", limited);
    dsctl::run_command(command).await.expect(77);
    let plain = ask(address, "GET /v1/lock/list", b"").await;
    assert!(plain.status == 400 && plain.text().contains("HTTPS"), "{}", plain.text());
}

/// Clients with a reader token may use only their share of the memory for large requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_uploads_with_reader_tokens_do_not_block_writers() {
    let cluster = start_closed_node("MAX_ARRIVING_BYTES=4194304").await;
    let folder = TempDir::new().unwrap();
    let authority = folder.path().join("dsync.pem");
    let long = folder.path().join("long");
    std::fs::write(&authority, &cluster.dsctl(&["ca"]).await.expect(0).stdout).unwrap();
    std::fs::write(&long, vec![b'x'; 1 << 20]).unwrap();
    let url = format!("https://{}/v1/lock/acquire/a", cluster.nodes[0].listen);
    let body = format!("@{}", long.display());
    let reader = format!("Authorization: Bearer {}", secret().token(Right::Reader).expose());
    let slow = ["-sS", "--limit-rate", "10k", "--data-binary", &body, "-H", &reader, "--cacert"];
    let mut readers = Vec::new();
    for _ in 0..4 {
        let mut curl = Command::new("curl");
        curl.args(slow).arg(&authority).arg(&url).stdout(Stdio::null()).stderr(Stdio::null());
        readers.push(curl.spawn().unwrap());
    }
    wait_until("readers to wait for each other", async || {
        cluster.nodes[0].logged().contains("MAX_ARRIVING_BYTES").then_some(())
    })
    .await;
    let writer = secret().token(Right::Writer);
    let body = "x".repeat(100_000);
    assert!(curl(&authority, writer.expose(), &["-d", &body, &url]).ends_with("400"));
    for mut reader in readers {
        assert!(reader.try_wait().unwrap().is_none(), "the writer had to wait for a reader");
        reader.kill().unwrap();
        reader.wait().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_token_sees_no_other_names_and_its_mixed_batch_is_denied() {
    let folder = TempDir::new().unwrap();
    let [tokens, authority, batch] =
        ["tokens", "dsync.pem", "batch"].map(|name| folder.path().join(name));
    let make =
        format!("token create web --role admin --prefix web/ -o json --file {}", tokens.display());
    let made = dsctl::run("", &make.split(' ').collect::<Vec<_>>()).await.ok();
    let cluster = start_closed_node(&format!("TOKENS_FILE={}", tokens.display())).await;
    std::fs::write(&authority, &cluster.dsctl(&["ca"]).await.expect(0).stdout).unwrap();
    let ask_as = |token: &str, route: &str, more: &[&str]| {
        let url = format!("https://{}/v1/{route}", cluster.nodes[0].listen);
        curl(&authority, token, &[more, &[&url]].concat())
    };
    let limited = made["token"].as_str().unwrap();
    let reader = secret().token(Right::Reader);
    let held = cluster.dsctl(&["lock", "acquire", "hidden", "-o", "json"]).await.ok();
    let token = held["token"].as_str().unwrap();
    cluster
        .dsctl(&["lock", "force-release", "hidden", "--token", token, "--reason", "x"])
        .await
        .expect(0);
    assert!(ask_as(reader.expose(), "node/info", &[]).contains("hidden"), "it is a warning");
    let info = ask_as(limited, "node/info", &[]);
    assert!(info.ends_with("200") && !info.contains("hidden"), "{info}");
    for (method, route) in [("GET", "logs"), ("GET", "events"), ("POST", "raft/probe")] {
        assert!(ask_as(limited, route, &["-X", method]).ends_with("403"), "{route}");
    }
    // The batch is split into several requests, and the first one alone would be allowed.
    let keys = (0..255).map(|at| format!("web/{at}")).chain(["other".to_owned()]);
    let items: Vec<_> = keys.map(|key| json!({"key": key, "value": "x".repeat(4_000)})).collect();
    std::fs::write(&batch, json!({"items": items}).to_string()).unwrap();
    let denied =
        ask_as(limited, "cache/mset", &["--data-binary", &format!("@{}", batch.display())]);
    assert!(denied.ends_with("403"), "{denied}");
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn go_and_node_clients_verify_the_node_certificate() {
        let cluster = machines::start(1, &closed_plan("").lines).await;
        let authority = cluster.dsctl(&["ca"]).await.expect(0).stdout.clone();
        let token = secret().token(Right::Writer);
        for mut demo in super::super::quick::client_demo_commands(&cluster.nodes[0].listen) {
            let mut run = |token: &str, authority: &str| {
                let output =
                    demo.env("DSYNC_TOKEN", token).env("CA_PEM", authority).output().unwrap();
                let said = [output.stdout, output.stderr].concat();
                (output.status.success(), String::from_utf8_lossy(&said).into_owned())
            };
            let (done, said) = run(token.expose(), &authority);
            assert!(done && said.contains("hello ann"), "{said}");
            let (done, said) = run(token.expose(), "");
            assert!(!done && said.contains("certificate"), "without the CA: {said}");
            let (done, said) = run("", &authority);
            assert!(!done && said.contains("token"), "without the token: {said}");
        }
    }

    /// Java is tested separately because it has its own trust stores.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn java_verifies_the_node_certificate() {
        let cluster = start_closed_node("").await;
        let folder = TempDir::new().unwrap();
        let authority = folder.path().join("dsync.pem");
        std::fs::write(&authority, &cluster.dsctl(&["ca"]).await.expect(0).stdout).unwrap();
        let address = cluster.nodes[0].listen.replace("127.0.0.1", "localhost");
        let url = &format!("https://{address}/v1/lock/list");
        let token = secret().token(Right::Writer);
        let token = token.expose();
        let store = folder.path().join("store").display().to_string();
        let import = ["-importcert", "-noprompt", "-storepass", "changeit", "-keystore", &store];
        run_ok("keytool", &[&import[..], &["-file", authority.to_str().unwrap()]].concat(), &[]);
        let code = "import java.net.URI; import java.net.http.*;\n\
        class Status { public static void main(String[] a) throws Exception {\n\
        var ask = HttpRequest.newBuilder(URI.create(a[0])).header(\"Authorization\", \"Bearer \" + a[1]);\n\
        var body = HttpResponse.BodyHandlers.ofString();\n\
        System.out.println(HttpClient.newHttpClient().send(ask.build(), body).statusCode()); } }";
        let file = folder.path().join("Status.java");
        std::fs::write(&file, code).unwrap();
        let trust = format!("-Djavax.net.ssl.trustStore={store}");
        let open = "-Djavax.net.ssl.trustStorePassword=changeit";
        assert_eq!(
            run_ok("java", &[&trust, open, file.to_str().unwrap(), url, token], &[]),
            "200\n"
        );
    }
}
