//! The clients under test, which are the columns of the table in README.md.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;

use dsync_core::node::Role;
use dsync_harness::process::binaries::run_installer;
use dsync_harness::process::python::interpreter_with;
use dsync_harness::source::root;

use crate::scenario::Scenario;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Client {
    Rust,
    Dsctl,
    Curl,
    Python,
    /// The Python package's `AsyncClient`.
    Asyncio,
    /// The single-file client in `examples/go`.
    Go,
    /// The single-file client in `examples/node`.
    Node,
    /// redis-py.
    Redis,
}

/// A capability that a scenario needs and that only some clients have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Feature {
    /// The user can choose the ID of a request.
    OwnIdentity,
    /// Errors are values in a programming language, rather than text.
    Errors,
    /// A child process inherits what its parent holds.
    Children,
    /// A grant is an object, which can be shared and dropped.
    Handles,
    /// The code that holds a lock keeps running after the lock is lost.
    HandlesAfterLoss,
    /// A handler can return before its work has run.
    Futures,
    /// A time limit for running jobs after the first stop signal.
    Grace,
    /// Shared locks and semaphores.
    Modes,
    /// The program keeps running after it has cancelled a call.
    Background,
}

impl Client {
    pub(crate) const ALL: [Self; 8] = [
        Self::Rust,
        Self::Dsctl,
        Self::Curl,
        Self::Python,
        Self::Asyncio,
        Self::Go,
        Self::Node,
        Self::Redis,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Rust => "Rust",
            Self::Dsctl => "dsctl",
            Self::Curl => "curl",
            Self::Python => "Python",
            Self::Asyncio => "asyncio",
            Self::Go => "Go",
            Self::Node => "Node",
            Self::Redis => "Redis",
        }
    }

    /// Returns whether the client uses HTTP. The others use dsync's own protocol or the Redis
    /// protocol, and go through a load balancer in TCP mode.
    pub(crate) const fn speaks_http(self) -> bool {
        matches!(self, Self::Curl | Self::Python | Self::Asyncio | Self::Go | Self::Node)
    }

    /// Returns the program that runs this client's driver, and its first argument.
    pub(crate) fn driver(self) -> (OsString, PathBuf) {
        let file = |name| root().join("tests/contract/drivers").join(name);
        match self {
            Self::Rust => (std::env::current_exe().unwrap().into(), "drive".into()),
            Self::Dsctl => ("bash".into(), file("dsctl.sh")),
            Self::Curl => ("bash".into(), file("curl.sh")),
            Self::Python => ("python3".into(), file("python.py")),
            Self::Asyncio => ("python3".into(), file("python_asyncio.py")),
            Self::Go => (GO_DRIVER.clone().into(), "drive".into()),
            Self::Node => (NODE.clone().into(), file("node/driver.mjs")),
            Self::Redis => (PYTHON_WITH_REDIS.clone().into(), file("redis_py.py")),
        }
    }

    /// Returns whether `scenario` targets this client. Cache scenarios are for the Redis client
    /// only, which runs no others.
    fn is_targeted_by(self, scenario: &Scenario) -> bool {
        (self == Self::Redis) == (scenario.role == Role::Cache)
    }

    pub(crate) fn runs_scenario(self, scenario: &Scenario) -> bool {
        self.is_targeted_by(scenario)
            && self.exemption_from(scenario.rule).is_none()
            && self.exemption(scenario).is_none()
    }

    /// Returns the clients that run `scenario`, as filtered by `DSYNC_CONTRACT_CLIENTS`.
    pub(crate) fn selected_for(scenario: &Scenario) -> Vec<Self> {
        let named = |name: &str| {
            let client = Self::ALL.into_iter().find(|client| client.name() == name);
            client.unwrap_or_else(|| panic!("DSYNC_CONTRACT_CLIENTS: there is no client {name}"))
        };
        let wanted = std::env::var("DSYNC_CONTRACT_CLIENTS")
            .map_or_else(|_| Self::ALL.to_vec(), |names| names.split(',').map(named).collect());
        wanted.into_iter().filter(|client| client.runs_scenario(scenario)).collect()
    }

    /// Returns the reason why `rule` does not apply to this client, if there is one.
    pub(crate) const fn exemption_from(self, rule: u8) -> Option<&'static str> {
        match (self, rule) {
            (Self::Redis, 1) => Some("its commands have no identity"),
            (Self::Redis, 7) => Some("its waiters only ask again, and have no lease"),
            (Self::Redis, 10..=13 | 16) => Some("it has no jobs"),
            (Self::Curl | Self::Redis, 14) => Some("its requests name no enclosing lock"),
            (Self::Curl | Self::Redis, 15) => Some("its user chooses TLS"),
            _ => None,
        }
    }

    /// Returns the reason why `scenario` does not apply to this client, if there is one.
    pub(crate) fn exemption(self, scenario: &Scenario) -> Option<&'static str> {
        use Client::{Asyncio, Curl, Dsctl, Go, Node, Python, Rust};
        match (scenario.needs?, self) {
            (Feature::OwnIdentity, Rust | Python | Asyncio) => {
                Some("it chooses each identity itself")
            }
            (Feature::Errors, Dsctl | Curl) => Some("its errors are text"),
            (Feature::Children, Rust) => Some("safe Rust cannot fork"),
            (Feature::Children, Asyncio) => Some("an event loop cannot be forked"),
            (Feature::Children, Go | Node) => Some("its runtime cannot fork"),
            (Feature::Handles | Feature::HandlesAfterLoss, Dsctl | Curl | Go | Node) => {
                Some("it has no objects to share or drop")
            }
            (Feature::HandlesAfterLoss, Asyncio) => Some("a loss ends its block at once"),
            (Feature::Futures, Dsctl | Curl) => Some("its handlers are commands"),
            (Feature::Futures, Go) => Some("its handlers are synchronous"),
            (Feature::Grace, Dsctl | Curl) => Some("the second signal is its only time limit"),
            (Feature::Modes, Go | Node) => Some("its locks are exclusive"),
            (Feature::Background, Dsctl | Curl) => Some("it exits when it is cancelled"),
            _ => None,
        }
    }
}

static GO_DRIVER: LazyLock<PathBuf> =
    LazyLock::new(|| run_installer("go-driver", "driver").join("driver"));

static NODE: LazyLock<PathBuf> = LazyLock::new(|| run_installer("servers", "node20").join("node"));

static PYTHON_WITH_REDIS: LazyLock<PathBuf> = LazyLock::new(|| interpreter_with("redis-clients"));
