//! Runs a scenario with all clients concurrently. A cell is one client's part of the scenario.

use std::cell::RefCell;
use std::fs;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::time::Duration;

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_harness::process::binaries;
use dsync_harness::process::namespace::{Namespace, Remote};
use dsync_harness::source::root;
use futures::FutureExt as _;
use futures::future::join_all;
use tempfile::TempDir;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::client::Client;
use crate::driver::{Driver, Transcript};
use crate::observer::Observer;
use crate::scenario::{Fault, Scenario, Way};
use crate::world::World;

/// The state that all cells of a scenario share.
struct Stage {
    /// The world, and the number of changes that [`Cell::at_barrier`] has made to it.
    world: Mutex<(World, usize)>,
    /// The number of changes that each cell has requested, or `usize::MAX` once the cell has
    /// finished.
    asked: RefCell<Vec<usize>>,
    remote: Remote,
}

pub(crate) struct Cell<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) observer: Observer,
    /// The owner name of the cell's drivers, which is also the name of its lock or queue.
    pub(crate) name: &'static str,
    client: Client,
    place: usize,
    stage: &'a Stage,
    endpoints: Vec<String>,
    folder: TempDir,
    transcript: Transcript,
}

/// Options for starting a driver.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Options {
    /// The timeout of calls, in seconds, or `None` for the client's default.
    pub(crate) timeout: Option<u32>,
    /// The index of the address that comes first in the driver's list.
    pub(crate) first: usize,
    /// Whether the driver gets only the first address.
    pub(crate) alone: bool,
    /// The cluster secret from which the driver's token is derived.
    pub(crate) secret: Option<[u8; 32]>,
}

/// Runs `scenario` with all selected clients, and panics with a list of those that broke the rule.
pub(crate) async fn play(scenario: &Scenario, network: &Namespace) {
    let reaches_nodes = matches!(scenario.way, Way::Addresses | Way::FrontAndNodes(_));
    let remote = network.add_remote_machine(reaches_nodes).await;
    let world = Mutex::new((World::start(scenario).await, 0));
    let clients = Client::selected_for(scenario);
    let stage = &Stage { world, asked: RefCell::new(vec![0; clients.len()]), remote };
    let cells = clients.into_iter().enumerate().map(|(place, client)| async move {
        let cell = Cell::new(scenario, stage, place, client).await;
        let played = AssertUnwindSafe((scenario.play)(&cell)).catch_unwind().await;
        stage.asked.borrow_mut()[place] = usize::MAX;
        let cause = played.err()?;
        eprintln!("-- the drivers of {}\n{}", cell.name, cell.transcript.lock().join("\n"));
        let why = cause.downcast_ref::<String>().map_or("", String::as_str);
        Some(format!("RED {} for {}: {why}", scenario.title(), cell.name))
    });
    let red: Vec<String> = join_all(cells).await.into_iter().flatten().collect();
    assert!(red.is_empty(), "\n{}", red.join("\n"));
}

impl<'a> Cell<'a> {
    async fn new(scenario: &'a Scenario, stage: &'a Stage, place: usize, client: Client) -> Self {
        let (world, _) = &*stage.world.lock().await;
        let observer = world.observer();
        let endpoints = world.endpoints(client.speaks_http());
        let name = client.name();
        let folder = TempDir::new().unwrap();
        let transcript = Transcript::default();
        Self { scenario, observer, name, client, place, stage, endpoints, folder, transcript }
    }

    /// Waits until all cells have reached this point, and then applies `change` to the world once.
    pub(crate) async fn at_barrier(&self, change: impl AsyncFnOnce(&mut World)) {
        let asked = &self.stage.asked;
        asked.borrow_mut()[self.place] += 1;
        let turn = asked.borrow()[self.place];
        while asked.borrow().iter().any(|other| *other < turn) {
            sleep(Duration::from_millis(10)).await;
        }
        let (world, changes) = &mut *self.stage.world.lock().await;
        if *changes < turn {
            *changes = turn;
            change(world).await;
        }
    }

    /// Reads the world, without waiting for the other cells.
    pub(crate) async fn inspect_world<T>(&self, look: impl FnOnce(&World) -> T) -> T {
        look(&self.stage.world.lock().await.0)
    }

    /// Starts a driver that waits for `go`.
    pub(crate) async fn prepare(&self, step: &[&str], options: Options) -> Driver {
        let (program, first_argument) = self.client.driver();
        let mut endpoints = self.endpoints.clone();
        endpoints.rotate_left(options.first % self.endpoints.len());
        if options.alone {
            endpoints.truncate(1);
        }
        let python = std::env::var_os("DSYNC_TEST_PYTHON").map(PathBuf::from);
        // Lower the drivers' priority, so that dozens of them starting at once do not starve the
        // nodes.
        let mut command = self.stage.remote.command("nice");
        command.args(["-n", "5"]).arg(program);
        command.arg(first_argument).args(step).current_dir(&self.folder).env_clear();
        command
            .env("PATH", binaries::search_path())
            .env("LANG", "C.UTF-8")
            .env("HOME", self.folder.path());
        command.env("PYTHONPATH", python.unwrap_or_else(|| root().join("shared/python/src")));
        command
            .env("PYTHONPYCACHEPREFIX", concat!(env!("CARGO_TARGET_TMPDIR"), "/pycache"))
            .env("TMPDIR", self.folder.path());
        command.env("NODES", endpoints.join(",")).env("OWNER", self.name);
        // nginx sends every third attempt to the frozen node, so the manual recommends a timeout
        // that allows more attempts.
        let is_blind = self.scenario.way == Way::CuttingNginx
            && matches!(self.scenario.fault, Some((_, Fault::Frozen)));
        let timeout = options.timeout.or(is_blind.then_some(30));
        command.envs(timeout.map(|seconds| ("TIMEOUT", seconds.to_string())));
        if let Some(secret) = options.secret.map(ClusterSecret::new) {
            command.env("DSCTL_TOKEN", secret.token(Right::Writer).expose());
            command.env("DSCTL_AUTHORITY", secret.authority().to_string());
        }
        Driver::start(
            command,
            format!("[{}]", step[..step.len().min(2)].join(" ")),
            &self.transcript,
        )
        .await
    }

    /// Starts a driver, and tells it to send its request.
    pub(crate) async fn start(&self, step: &[&str]) -> Driver {
        self.start_with(step, Options::default()).await
    }

    pub(crate) async fn start_with(&self, step: &[&str], options: Options) -> Driver {
        let driver = self.prepare(step, options).await;
        driver.send_step("go");
        driver
    }

    /// Returns the stderr lines of this cell's drivers that contain any of `words`.
    pub(crate) fn stderr_lines_containing(&self, words: &[&str]) -> Vec<String> {
        let matches = |line: &&String| words.iter().any(|word| line.contains(word));
        self.transcript
            .lock()
            .iter()
            .filter(|line| line.contains("] ! "))
            .filter(matches)
            .cloned()
            .collect()
    }

    /// Creates the `gate` file, which lets blocked handlers finish.
    pub(crate) fn open_gate(&self) {
        fs::write(self.folder.path().join("gate"), "").unwrap();
    }
}
