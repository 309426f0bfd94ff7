//! Runs the steps of docs/operate/secrets.md verbatim, while clients keep working.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dsync::Client;
use dsync::lock::{Acquire, Session, SessionOptions};
use dsync::queue::{Job, Producer};
use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::cluster::client_of;
use super::{Access, dsctl, local};
use crate::source::root;

/// The steps after which the clients are restarted with the newly exported context.
const CLIENTS_RESTART: [usize; 2] = [2, 4];

/// The shell commands of the procedure, for one kind of deployment.
#[derive(Debug, Clone)]
pub struct Steps {
    /// The shell definitions that describe the deployment, which precede every step.
    pub site: String,
    steps: Vec<String>,
}

impl Steps {
    /// Reads the commands for the deployment that `heading` names.
    ///
    /// # Panics
    /// If the page has other headings or steps.
    pub fn read(heading: &str) -> Self {
        let page =
            fs::read_to_string(root().join("docs/operate/secrets.md")).expect("the page is there");
        let (sites, steps) = page.split_once("\n## Steps\n").expect("a heading for the steps");
        let (_, section) =
            sites.split_once(&format!("\n### {heading}\n")).expect("a section of that heading");
        let site = shell_blocks(section).into_iter().next().expect("lines that say how nodes run");
        let steps = shell_blocks(steps);
        assert_eq!(steps.len(), 5, "the tests know what comes after each step");
        // The first line of the first step defines the files that all other steps use.
        let names = steps.first().and_then(|first| first.lines().next()).expect("a first line");
        assert!(names.starts_with("files="), "{names}");
        let site = format!("{site}{names}\n");
        Self { site, steps }
    }

    /// Returns the nodes that the page names.
    ///
    /// # Panics
    /// If it names none.
    pub fn nodes(&self) -> Vec<String> {
        let line = self.site.lines().find_map(|line| line.strip_prefix("nodes='"));
        let names = line.and_then(|line| line.strip_suffix('\'')).expect("a list of nodes");
        names.split_whitespace().map(str::to_owned).collect()
    }

    /// Executes every step with `run`, a shell whose home folder is `home`, while clients keep
    /// working.
    ///
    /// # Panics
    /// If a client's request fails.
    pub async fn run_all(
        &self,
        endpoints: &[String],
        home: &Path,
        mut run: impl AsyncFnMut(String),
    ) {
        let mut load = Load::start(endpoints);
        for (at, commands) in self.steps.iter().enumerate() {
            run(format!("{}{commands}", self.site)).await;
            if CLIENTS_RESTART.contains(&(at + 1)) {
                load.stop().await;
                let context = fs::read(home.join("context.json")).expect("an exported context");
                let context: Value = serde_json::from_slice(&context).expect("a whole one");
                let access = context.get("access").and_then(Access::read);
                access.expect("what lets clients in").enter();
                load = Load::start(endpoints);
            }
        }
        load.stop().await;
    }
}

/// Extracts the `sh` code blocks from a Markdown text.
fn shell_blocks(text: &str) -> Vec<String> {
    let after = text.split("```sh\n").skip(1);
    after.filter_map(|rest| rest.split_once("```")).map(|(block, _)| block.to_owned()).collect()
}

/// Asserts that the nodes accept credentials from the new secret, and reject those from the old
/// one.
///
/// # Panics
/// If the new credentials are rejected, or the old ones are accepted.
pub async fn assert_only_new_secret_works(
    old: &ClusterSecret,
    new: &ClusterSecret,
    endpoints: &str,
) {
    assert_ne!(old, new);
    let [new, old] = [new, old].map(|one| Access::of(std::slice::from_ref(one), Right::Admin));
    // This client trusts the new authority, but presents a token from the old secret.
    let forged = Access { token: old.token.clone(), ..new.clone() };
    for (access, code) in [(new, 0), (old, 77), (forged, 77)] {
        for asked in [["lock", "list"], ["queue", "list"]] {
            let mut command = dsctl::command(endpoints, &asked);
            command.envs(access.variables());
            dsctl::run_command(command).await.expect(code);
        }
    }
}

/// Clients that take locks and push jobs until they are told to stop.
struct Load {
    tasks: [JoinHandle<()>; 2],
    counts: [Arc<AtomicU32>; 2],
}

impl Load {
    /// Starts the clients with the credentials of the last [`Access::enter`].
    fn start(endpoints: &[String]) -> Self {
        let counts: [Arc<AtomicU32>; 2] = Default::default();
        let [locks, jobs] = counts.clone();
        let client = |name: &str| client_of(endpoints.to_vec(), name);
        let tasks = [
            tokio::spawn(lock_for_ever(client("locks"), locks)),
            tokio::spawn(push_for_ever(client("jobs"), jobs)),
        ];
        Self { tasks, counts }
    }

    async fn stop(self) {
        for (task, count) in self.tasks.into_iter().zip(self.counts) {
            let before = count.load(Ordering::Relaxed);
            let more = async || {
                (task.is_finished() || count.load(Ordering::Relaxed) > before + 5).then_some(())
            };
            local::wait_until("calls to go on", more).await;
            assert!(!task.is_finished(), "a call failed: {:?}", task.await);
            task.abort();
        }
    }
}

async fn lock_for_ever(client: Client, count: Arc<AtomicU32>) {
    let options = SessionOptions::new("load").ttl(Duration::from_secs(30));
    let session = Session::open(&client, options).await.expect("a session");
    let how = Acquire::exclusive().wait(Duration::from_secs(20));
    loop {
        let lock = session.acquire("busy", &how).await.expect("the lock is granted");
        lock.release().await.expect("it is released");
        count.fetch_add(1, Ordering::Relaxed);
        sleep(Duration::from_millis(5)).await;
    }
}

async fn push_for_ever(client: Client, count: Arc<AtomicU32>) {
    let producer = Producer::new(&client, "busy").expect("a good name");
    loop {
        producer.push(Job::new("work")).await.expect("the job is taken");
        count.fetch_add(1, Ordering::Relaxed);
        sleep(Duration::from_millis(5)).await;
    }
}
