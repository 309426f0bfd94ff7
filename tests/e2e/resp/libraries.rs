//! Client libraries, unchanged and with their default settings. Their programs are in
//! `tests/suites/redis_clients`.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::source::root;
use redis::{Commands, Value};

/// Pairs of a library set, as named in `tests/scripts/servers`, and a Python program that uses it.
const PROGRAMS: [(&str, &str); 9] = [
    ("redis-clients", "with_redis_py.py"),
    ("redis-py5", "with_redis_py.py"),
    ("redis-clients", "with_django.py"),
    ("redis-clients", "with_flask.py"),
    ("redis-clients", "with_aiocache.py"),
    ("redis-clients", "with_dogpile.py"),
    ("redis-clients", "with_redlocks.py"),
    ("redis-clients", "with_fastapi.py"),
    ("redis-clients", "with_limiters.py"),
];

/// Returns a command that runs a client program. The environment is cleared, because it could
/// select other libraries.
fn interpreter_command(interpreter: &Path, program: &str) -> Command {
    let mut command = Command::new(interpreter);
    command.arg(root().join("tests/suites/redis_clients").join(program));
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command
}

fn python(libraries: &str, program: &str) -> Command {
    let mut command =
        interpreter_command(&dsync_harness::process::python::interpreter_with(libraries), program);
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

fn node_js(program: &str) -> Command {
    let found = Command::new("node").arg("--version").output();
    assert!(found.is_ok(), "node is missing: apt-get install nodejs node-redis");
    let mut command = interpreter_command(Path::new("node"), program);
    // Only Debian's build of Node.js searches this folder by default.
    command.env("NODE_PATH", "/usr/share/nodejs");
    command
}

fn assert_installed(interpreter: &str, check: [&str; 2], packages: &str) {
    let is_there =
        Command::new(interpreter).args(check).output().is_ok_and(|it| it.status.success());
    assert!(is_there, "{interpreter} or a library is missing: apt-get install {packages}");
}

fn ruby(program: &str) -> Command {
    assert_installed(
        "ruby",
        ["-e", "gem 'activesupport'; gem 'redis'"],
        "ruby ruby-activesupport ruby-redis",
    );
    interpreter_command(Path::new("ruby"), program)
}

fn php(program: &str) -> Command {
    assert_installed("php", ["-r", "require 'Predis/autoload.php';"], "php-cli php-nrk-predis");
    interpreter_command(Path::new("php"), program)
}

#[tokio::test]
async fn the_libraries_of_python_and_node_work() {
    let programs = PROGRAMS.map(|(libraries, program)| python(libraries, program));
    assert_programs_succeed(programs.into_iter().chain([node_js("with_node_redis.js")])).await;
}

async fn assert_programs_succeed(programs: impl IntoIterator<Item = Command>) {
    let nodes = Nodes::start(false, "CACHE_EVICT=0\n").await;
    let mut failures = Vec::new();
    // Run the programs sequentially, because each one flushes the cache.
    for (mut program, node) in programs.into_iter().zip(nodes.cluster.nodes.iter().cycle()) {
        let output = program.arg(format!("redis://{}", node.listen)).output().unwrap();
        if !output.status.success() {
            failures.push(format!("{program:?}\n{}", String::from_utf8_lossy(&output.stderr)));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn rails_and_predis_work() {
    assert_programs_succeed([ruby("with_rails.rb"), php("with_predis.php")]).await;
}

#[tokio::test]
async fn redis_rb_and_predis_skip_a_sentinel_that_cannot_serve() {
    let programs = [("redis-rb", ruby("by_sentinel.rb")), ("predis", php("by_sentinel.php"))];
    let mut sick = Nodes::start(false, "").await;
    sick.cluster.node(1).kill();
    sick.cluster.node(2).kill();
    let healthy = Nodes::start(false, "").await;
    let is_down = async || {
        super::connect(&sick, 0).await.ask("PING").await.starts_with("-MASTERDOWN").then_some(())
    };
    sick.cluster.wait_until("the last node to say that it is down", is_down).await;
    for (name, mut program) in programs {
        program.args([&sick, &healthy].map(|nodes| &nodes.cluster.nodes[0].listen));
        // Retry, because on a busy machine the healthy node may also time out. Each attempt starts
        // at the node that is down.
        assert!((0..3).any(|_| program.status().unwrap().success()), "{name} failed: see above");
        assert_eq!(super::connect(&healthy, 1).await.call(["GET", name]).await, "$7 through");
    }
}

#[tokio::test]
async fn the_redis_crate_works_with_both_versions_of_the_protocol() {
    let nodes = Nodes::start(false, "").await;
    for (database, protocol) in ["resp2", "resp3"].into_iter().enumerate() {
        let [mut one, mut other] = [0, 1].map(|at| {
            let listen = &nodes.cluster.nodes[at].listen;
            let url = format!("redis://{listen}/{database}?protocol={protocol}");
            redis::Client::open(url).unwrap().get_connection().unwrap()
        });
        let hello: Value = redis::cmd("HELLO").query(&mut one).unwrap();
        assert_eq!(matches!(hello, Value::Map(_)), protocol == "resp3", "{hello:?}");

        assert_eq!(other.get("count"), Ok(None::<i64>));
        assert_eq!(one.set_ex("count", 40, 600), Ok(()));
        assert_eq!(other.incr("count", 2), Ok(42));
        assert_eq!(one.mget(&["count", "nothing"]), Ok((42, None::<i64>)));
        let left: i64 = other.ttl("count").unwrap();
        assert!((450..=600).contains(&left), "{left}");

        let bytes = b"\x00\xff\r\n";
        let mut batch = redis::pipe();
        batch.atomic().set(bytes, bytes).ignore().get(bytes).get("count");
        assert_eq!(batch.query(&mut one), Ok((bytes.to_vec(), 42)));

        let mut tries = 0;
        let doubled = redis::transaction(&mut one, &["count"], |one, pipe| {
            let count: i64 = one.get("count")?;
            tries += 1;
            if tries == 1 {
                other.set::<_, _, ()>("count", 5)?;
            }
            pipe.set("count", count * 2).ignore().get("count").query(one)
        });
        assert_eq!((doubled, tries), (Ok((10,)), 2));

        let found: Result<Vec<String>, _> = other.scan_match("c*").unwrap().collect();
        assert_eq!(found.unwrap(), ["count"]);
        assert_eq!(one.del(&["count", "nothing"]), Ok(1));
        assert_eq!(other.exists("count"), Ok(false));
    }
}

/// The Django project in `django_by_sentinel.py`, which writes and reads continuously.
struct Project {
    process: Child,
    reports: BufReader<ChildStdout>,
}

impl Project {
    fn start(mut program: Command, nodes: &Nodes) -> Self {
        program.args(nodes.cluster.nodes.iter().map(|node| &node.listen));
        let mut process = program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let reports = BufReader::new(process.stdout.take().unwrap());
        Self { process, reports }
    }

    /// Waits until the project has written and read all its keys again.
    fn assert_progress(&mut self, when: &str) {
        let mut gaps = String::new();
        let asked = self.process.stdin.as_mut().unwrap().write_all(b"\n");
        let answered = asked.and_then(|()| self.reports.read_line(&mut gaps));
        assert!(answered.is_ok_and(|bytes| bytes > 0), "the project failed {when}: see above");
        println!("longest gaps {when}: {}", gaps.trim_end());
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        // The process may already have exited.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// `tests/scripts/attempt` never retries these.
mod chaos {
    use super::*;

    #[tokio::test]
    async fn django_by_sentinel_is_never_stale_while_each_node_is_killed() {
        let program = python("redis-clients", "django_by_sentinel.py");
        let mut nodes = Nodes::start(false, "").await;
        let mut project = Project::start(program, &nodes);
        project.assert_progress("at the start");
        for at in 0..3 {
            nodes.cluster.node(at).kill();
            project.assert_progress(&format!("after the kill of node {}", at + 1));
            nodes.cluster.node(at).spawn();
            nodes.wait_until_serving(3).await;
            project.assert_progress(&format!("after the return of node {}", at + 1));
        }
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn the_django_recipes_work_with_threads_and_large_pages() {
        let mut program = python("redis-clients", "django_recipes.py");
        let nodes = Nodes::start(false, "").await;
        nodes.cluster.nodes[0].signal(rustix::process::Signal::STOP);
        let write = async || nodes.at(1).set("probe", "x").await.ok();
        nodes.cluster.wait_until("a write without the paused node", write).await;
        program.args(nodes.cluster.nodes.iter().map(|node| &node.listen));
        assert!(program.status().unwrap().success(), "see above");
    }
}
