//! The SQS protocol, with boto3 and Celery. Their programs are in `tests/suites/sqs`.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::process::web::{Web, ask, ask_with};
use dsync_harness::process::{Balancer, BalancerPlan, Cluster, LoadBalancer, Plan, dsctl, python};
use dsync_harness::source::root;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::closed::{closed_plan, secret};
use super::stores::{Nodes, Store};

/// Returns a Python command without the developer's environment and AWS files, which could refer to
/// a real account.
fn isolated_python() -> Command {
    let mut command = Command::new(python::interpreter_with("sqs-clients"));
    command.current_dir(root().join("tests/suites/sqs")).env_clear();
    command.envs([("PYTHONDONTWRITEBYTECODE", "1"), ("AWS_EC2_METADATA_DISABLED", "true")]);
    command.envs([("AWS_CONFIG_FILE", "/dev/null"), ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null")]);
    command
}

async fn assert_succeeds(mut command: Command) {
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}

fn pytest(scheme: &str, cluster: &Cluster, files: &[&str]) -> Command {
    let urls = cluster.nodes.iter().map(|node| format!("{scheme}://{}", node.listen));
    let mut command = isolated_python();
    command.args(["-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider"]).args(files);
    command.env("SQS_NODES", urls.collect::<Vec<_>>().join(","));
    command.env("DSCTL", dsync_harness::process::binaries::dsctl());
    command
}

async fn check_boto3_actions(store: Store) {
    let nodes = Nodes::start(Role::Queue, store, 3).await;
    let files = ["test_queues.py", "test_messages.py", "test_handles.py", "test_follow_ups.py"];
    assert_succeeds(pytest("http", &nodes.cluster, &files)).await;
}

#[tokio::test]
async fn every_sqs_action_works_with_boto3_on_raft() {
    check_boto3_actions(Store::Raft).await;
}

const RECEIVE: [(&str, &str); 1] = [("X-Amz-Target", "AmazonSQS.ReceiveMessage")];

#[tokio::test]
async fn an_sqs_poll_returns_no_messages_while_the_queue_is_unavailable() {
    let mut nodes = Nodes::start(Role::Queue, Store::Raft, 3).await;
    let addresses = nodes.addresses();
    let leader = nodes.cluster.wait_for_leader().await.at;
    let [stops, stays] = [1, 2].map(|next| (leader + next) % 3);
    let mut polls = Vec::new();
    for (at, wait) in [(stops, 20), (stays, 2)] {
        let mut web = Web::open(&addresses[at]).await;
        // Complete one request first, to be sure that the node has accepted the connection.
        web.send_request("GET /livez", &[], b"").await;
        web.read_response().await.unwrap();
        let poll = json!({ "QueueUrl": "q", "WaitTimeSeconds": wait }).to_string();
        web.send_request("POST /", &RECEIVE, poll.as_bytes()).await;
        ask(&addresses[at], "GET /v1/queue/list", b"").await.expect(200);
        polls.push(web);
    }
    nodes.cluster.nodes[stops].signal(Signal::TERM);
    nodes.cluster.node(leader).kill();
    for mut web in polls {
        assert_eq!(web.read_response().await.unwrap().expect(200), json!({}));
    }
    let poll = ask_with(&addresses[stays], "POST /", &RECEIVE, br#"{"QueueUrl":"q"}"#).await;
    assert_eq!(poll.expect(200), json!({}));
    let send = [("X-Amz-Target", "AmazonSQS.SendMessage")];
    let message = br#"{"QueueUrl":"q","MessageBody":"x"}"#;
    ask_with(&addresses[stays], "POST /", &send, message).await.expect(503);
}

#[tokio::test]
async fn a_celery_task_that_cannot_send_its_retry_in_an_outage_becomes_a_dead_letter() {
    let mut nodes = Nodes::start(Role::Queue, Store::Raft, 3).await;
    let address = nodes.addresses().swap_remove(0);
    let sqs = async |action: &str, mut request: Value| {
        request["QueueUrl"] = "q".into();
        let target = format!("AmazonSQS.{action}");
        let headers = [("X-Amz-Target", target.as_str())];
        ask_with(&address, "POST /", &headers, request.to_string().as_bytes()).await
    };
    let task = |retries: u32| {
        let envelope = json!({ "headers": { "id": "task", "retries": retries } });
        json!({ "MessageBody": BASE64_STANDARD.encode(envelope.to_string()) })
    };
    sqs("SendMessage", task(0)).await.expect(200);
    let received = sqs("ReceiveMessage", json!({ "VisibilityTimeout": 600 })).await.expect(200);

    nodes.cluster.node(1).kill();
    nodes.cluster.node(2).kill();
    sqs("SendMessage", task(1)).await.expect(503);
    nodes.cluster.node(1).spawn();
    nodes.cluster.wait_for_leader().await;

    let handle = &received["Messages"][0]["ReceiptHandle"];
    sqs("DeleteMessage", json!({ "ReceiptHandle": handle })).await.expect(200);
    assert_eq!(ask(&address, "GET /v1/queue/stats/q", b"").await.expect(200)["dead"], 1);
}

#[tokio::test]
async fn list_queues_waits_for_the_end_of_a_short_outage() {
    let mut nodes = Nodes::start(Role::Queue, Store::Raft, 3).await;
    let address = nodes.addresses().swap_remove(0);
    nodes.cluster.node(1).kill();
    nodes.cluster.node(2).kill();
    // After this refusal, the node knows that it has no quorum.
    let send = [("X-Amz-Target", "AmazonSQS.SendMessage")];
    ask_with(&address, "POST /", &send, br#"{"QueueUrl":"q","MessageBody":"x"}"#).await.expect(503);

    let mut web = Web::open(&address).await;
    web.send_request("POST /", &[("X-Amz-Target", "AmazonSQS.ListQueues")], b"{}").await;
    nodes.cluster.node(1).spawn();
    web.read_response().await.unwrap().expect(200);
}

#[tokio::test]
async fn errors_explain_disabled_sqs_and_the_unsupported_query_protocol() {
    let cluster =
        Cluster::start_plan(Plan { size: 1, lines: "SQS=false".to_owned(), ..Plan::default() })
            .await;
    let address = &cluster.nodes[0].listen;
    let off = ask_with(address, "POST /", &RECEIVE, b"{}").await;
    assert!(off.status == 400 && off.text().contains("SQS=false"), "{}", off.text());
    let signed =
        [("Authorization", "AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/sqs/aws4_request")];
    let old = ask_with(address, "POST /", &signed, b"Action=ListQueues").await;
    assert_eq!(old.status, 400);
    for part in ["<Code>InvalidAction</Code>", "kombu before 5.3.4"] {
        assert!(old.text().contains(part), "{}", old.text());
    }
}

async fn check_celery_tolerates_sqs_differences(store: Store) {
    let nodes = Nodes::start(Role::Queue, store, 3).await;
    assert_succeeds(pytest("http", &nodes.cluster, &["test_celery.py"])).await;
}

/// A Celery worker, which is killed with its children on drop.
struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        kill_process_group(Pid::from_child(&self.0), Signal::KILL).ok();
        drop(self.0.wait());
    }
}

/// Returns a Python command with the environment of the example Celery app, `shop.py`.
fn celery_app_command(address: &str, done: &Path, arguments: &[&str]) -> Command {
    let mut command = isolated_python();
    command.args(arguments).env("SQS_ADDRESS", address).env("DONE", done).env("C_FORCE_ROOT", "1");
    command
}

async fn check_celery_survives_crashes(store: Store) {
    let mut nodes = Nodes::start(Role::Queue, store, 3).await;
    let proxy = LoadBalancer::start(BalancerPlan::of(Balancer::Haproxy), &nodes.addresses()).await;
    let done = TempDir::new().unwrap();
    let log = nodes.cluster.folder().join("celery.log");
    let shop = |arguments: &[&str]| celery_app_command(&proxy.address, done.path(), arguments);
    let [killed, mut stays] = [(); 2].map(|()| {
        let mut worker = shop(&["-m", "celery", "-A", "shop", "worker", "--concurrency", "2"]);
        let log = || File::options().create(true).append(true).open(&log).unwrap();
        Worker(worker.stdout(log()).stderr(log()).process_group(0).spawn().unwrap())
    });
    let mut until_done = async |cluster: &Cluster, tasks: usize| {
        let mut seen = 0;
        while seen < tasks {
            let more = async || {
                let ended = stays.0.try_wait().unwrap();
                assert!(
                    ended.is_none(),
                    "the worker has ended: {}",
                    fs::read_to_string(&log).unwrap()
                );
                Some(fs::read_dir(done.path()).unwrap().count()).filter(|count| *count > seen)
            };
            seen = cluster.wait_until("a further task to be done", more).await;
        }
    };
    assert_succeeds(shop(&["shop.py", "0", "100"])).await;
    until_done(&nodes.cluster, 20).await;
    drop(killed);
    until_done(&nodes.cluster, 100).await;
    // Kill each node in turn, to hit both the node that has the worker's poll and the node in
    // charge of the queue.
    for (at, first) in [100, 110, 120].into_iter().enumerate() {
        nodes.cluster.node(at).kill();
        assert_succeeds(shop(&["shop.py", &first.to_string(), &(first + 10).to_string()])).await;
        until_done(&nodes.cluster, first + 10).await;
        nodes.cluster.spawn_all().await;
        nodes.wait_until_all_ready().await;
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn every_sqs_action_works_with_boto3_on_redis() {
        check_boto3_actions(Store::Redis).await;
    }

    #[tokio::test]
    async fn a_worker_of_celery_outlasts_each_difference_from_amazon_sqs_on_raft() {
        check_celery_tolerates_sqs_differences(Store::Raft).await;
    }

    #[tokio::test]
    async fn a_worker_of_celery_outlasts_each_difference_from_amazon_sqs_on_redis() {
        check_celery_tolerates_sqs_differences(Store::Redis).await;
    }

    #[tokio::test]
    async fn a_worker_of_celery_outlasts_full_memory() {
        let mut command = isolated_python();
        command.args(["-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider"]);
        command.arg("test_celery_full.py").env("DSCTL", dsync_harness::process::binaries::dsctl());
        command.env("PATH", std::env::var_os("PATH").unwrap());
        assert_succeeds(command).await;
    }

    #[tokio::test]
    async fn celery_runs_every_task_despite_worker_and_node_crashes_on_redis() {
        check_celery_survives_crashes(Store::Redis).await;
    }

    #[tokio::test]
    async fn a_celery_chain_survives_an_outage_between_two_of_its_tasks() {
        let mut nodes = Nodes::start(Role::Queue, Store::Raft, 1).await;
        let steps = TempDir::new().unwrap();
        let [notes, log] = ["notes", "log"].map(|name| steps.path().join(name));
        let url = format!("http://{}", nodes.addresses()[0]);
        let workshop = |arguments: &[&str]| {
            let mut command = isolated_python();
            command.args(arguments).env("NODE", &url).env("STEPS", steps.path());
            command.envs([("OPTIONS", "{}"), ("SETTINGS", "{}"), ("C_FORCE_ROOT", "1")]);
            command
        };
        let mut worker =
            workshop(&["-m", "celery", "-A", "workshop", "worker", "--concurrency", "1"]);
        let _worker =
            Worker(worker.stderr(File::create(&log).unwrap()).process_group(0).spawn().unwrap());
        let send = "from workshop import *; (slow.si('slow', 'done') | note.si('next')).delay()";
        assert_succeeds(workshop(&["-c", send])).await;
        let wait_for = async |cluster: &Cluster, file: &Path, text: &str| {
            let has_text = async || fs::read_to_string(file).ok()?.contains(text).then_some(());
            cluster.wait_until(text, has_text).await;
        };
        wait_for(&nodes.cluster, &notes, "slow begun").await;
        nodes.cluster.node(0).kill();
        fs::write(steps.path().join("slow.go"), "").unwrap();
        // By default, Celery gives up after three retries.
        for retry in 1..=4 {
            wait_for(&nodes.cluster, &log, &format!("({retry}/")).await;
        }
        nodes.cluster.node(0).spawn();
        wait_for(&nodes.cluster, &notes, "next").await;
    }

    #[tokio::test]
    async fn celery_runs_every_task_despite_worker_and_node_crashes_on_raft() {
        check_celery_survives_crashes(Store::Raft).await;
    }

    #[tokio::test]
    async fn sqs_enforces_token_roles_and_prefixes_like_http() {
        let folder = TempDir::new().unwrap();
        let file = |name| folder.path().join(name).display().to_string();
        let make = format!(
            "token create web --role admin --prefix web- --file {} -o json",
            file("tokens")
        );
        let web = dsctl::run("", &make.split(' ').collect::<Vec<_>>()).await.ok();
        let plan = closed_plan(&format!("STORE=raft\nTOKENS_FILE={}", file("tokens")));
        let cluster = Cluster::start_plan(Plan { size: 1, role: Some(Role::Queue), ..plan }).await;
        fs::write(file("ca.pem"), &cluster.dsctl(&["ca"]).await.expect(0).stdout).unwrap();
        let mut command = pytest("https", &cluster, &["test_tokens.py"]);
        command
            .env("AWS_CA_BUNDLE", file("ca.pem"))
            .env("WEB_ADMIN", web["token"].as_str().unwrap());
        for (name, right) in [("READER", Right::Reader), ("WRITER", Right::Writer)] {
            command.env(name, secret().token(right).expose());
        }
        assert_succeeds(command).await;
    }
}
