//! Authorization, token revocation and memory limits, which must be the same for every protocol.

mod floods;
mod revoked;
mod table;

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::web::{Answer, Web};
use dsync_harness::process::{Access, Cluster, Node, Plan, dsctl};
use tempfile::TempDir;

/// A node of each role.
struct Nodes {
    clusters: Vec<Cluster>,
    folder: TempDir,
}

fn secret() -> ClusterSecret {
    ClusterSecret::new([1; 32])
}

fn token_with_right(right: Right) -> String {
    secret().token(right).expose().to_owned()
}

impl Nodes {
    async fn start(folder: TempDir, lines: &str) -> Self {
        let mut clusters: Vec<Cluster> = Vec::new();
        for role in [Role::Queue, Role::Cache, Role::Lock] {
            let others: Vec<_> = clusters.iter().map(Cluster::endpoints).collect();
            let lines = format!("{lines}\nCLUSTER_ADDRESSES={}\n", others.join(","));
            let plan = Plan { size: 1, role: Some(role), lines, ..Plan::default() };
            clusters.push(Cluster::start_plan(plan).await);
        }
        Self { clusters, folder }
    }

    /// Starts nodes that require a token. The test's own clients use an admin token.
    async fn start_closed() -> Self {
        let folder = TempDir::new().unwrap();
        let tokens = folder.path().join("tokens");
        std::fs::write(&tokens, "").unwrap();
        Access::of(&[secret()], Right::Admin).enter();
        let lines =
            format!("CLUSTER_SECRET={}\nTOKENS_FILE={}", secret().print(), tokens.display());
        Self::start(folder, &lines).await
    }

    fn node_with_role(&self, role: Role) -> &Node {
        self.all().find(|node| node.role == role).unwrap()
    }

    fn all(&self) -> impl Iterator<Item = &Node> {
        self.clusters.iter().map(|cluster| &cluster.nodes[0])
    }

    /// Returns the address of the lock node, to which the tests send their requests.
    fn entry_address(&self) -> &str {
        &self.node_with_role(Role::Lock).listen
    }

    async fn run_token_command(&self, line: &str) -> dsctl::Run {
        let line =
            format!("token {line} -o json --file {}", self.folder.path().join("tokens").display());
        dsctl::run(self.entry_address(), &line.split(' ').collect::<Vec<_>>()).await
    }

    /// Creates a token, and waits until the node accepts it.
    async fn create_token(&self, options: &str) -> String {
        let made = self.run_token_command(&format!("create {options}")).await.ok();
        let token = made["token"].as_str().unwrap().to_owned();
        wait_until("the token to be known", async || {
            (self.ask(&token, "GET /v1/whoami").await.status == 200).then_some(())
        })
        .await;
        token
    }

    async fn revoke_token(&self, name: &str, token: &str) {
        self.run_token_command(&format!("revoke {name}")).await.expect(0);
        wait_until("the token to be refused", async || {
            (self.ask(token, "GET /v1/whoami").await.status == 401).then_some(())
        })
        .await;
    }

    async fn ask(&self, token: &str, request: &str) -> Answer {
        send(self.entry_address(), token, request, &[]).await.read_response().await.unwrap()
    }

    async fn ask_as_admin(&self, request: &str) -> serde_json::Value {
        let answer = self.ask(&token_with_right(Right::Admin), request).await;
        assert!(answer.status < 300, "{request}: {}", answer.text());
        answer.json()
    }

    async fn redis_client(&self, token: &str) -> Resp {
        let mut client = Resp::open(self.entry_address()).await;
        client.call(["AUTH", token]).await;
        client
    }
}

/// Sends `METHOD PATH < BODY` or `SQS ACTION < BODY` over TLS. If `token` is empty, the request has
/// no `Authorization` header.
async fn send(address: &str, token: &str, request: &str, headers: &[(&str, &str)]) -> Web {
    send_on(Web::open_tls(address).await, token, request, headers).await
}

async fn send_on(mut web: Web, token: &str, request: &str, headers: &[(&str, &str)]) -> Web {
    let (line, body) = request.split_once(" < ").unwrap_or((request, ""));
    let (line, own) = match line.strip_prefix("SQS ") {
        Some(action) => (
            "POST /",
            vec![
                ("X-Amz-Target", format!("AmazonSQS.{action}")),
                (
                    "Authorization",
                    format!("AWS4-HMAC-SHA256 Credential={token}/20270101/x/sqs/aws4_request"),
                ),
            ],
        ),
        None => (line, vec![("Authorization", format!("Bearer {token}"))]),
    };
    let own = own.iter().filter(|(name, _)| !token.is_empty() || *name != "Authorization");
    let all: Vec<_> =
        own.map(|(name, value)| (*name, &**value)).chain(headers.iter().copied()).collect();
    web.send_request(line, &all, body.as_bytes()).await;
    web
}
