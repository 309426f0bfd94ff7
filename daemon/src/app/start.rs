//! Executes the command line.

use std::path::Path;
use std::process::ExitCode;

use dsync_core::config::{NodeConfig, Refused};

use crate::app::args::{Args, BackupArgs, Command, NodeArgs};
use crate::app::config;
use crate::app::{demo, dev, exit, report, run};
use crate::raft::fs::{RealFs, write_new};
use crate::raft::offline;
use crate::security::Security;
use crate::telemetry::Recent;
use crate::telemetry::{self, Telemetry};

const NO_FILE: &str = "no --env-file was given; `dsd --env-file envs/lock_node1.env --node-type \
     lock` starts an example node, `dsd dev` a whole cluster";

/// Maximum number of threads of a node, because most of its work is a single Raft log.
const WORKERS_MAX: usize = 4;

/// Executes the command and returns the exit code.
pub fn start(args: Args) -> ExitCode {
    match args.command {
        None => node(&args.node),
        Some(Command::Dev(dev)) => {
            cluster("info", async |recent| Box::pin(dev::run(&dev, recent)).await)
        }
        Some(Command::Demo) => cluster("error", demo::run),
        Some(Command::Backup(args)) => backup(&args),
        Some(Command::Healthcheck(check)) => crate::app::healthcheck::run(&check),
    }
}

fn node(args: &NodeArgs) -> ExitCode {
    let refuse = |refused: Refused| {
        report::failure(refused);
        if args.env_file.is_empty() {
            report::failure(NO_FILE);
        }
        exit::CONFIG.into()
    };
    if args.check_config || args.print_config {
        return match config::check(&args.env_file, args.flags()) {
            Ok(loaded) => {
                if let Err(why) = Security::open(&loaded.config) {
                    return fail(exit::CONFIG, why);
                }
                if args.print_config {
                    report::settings(&loaded.settings);
                } else {
                    report::line(in_short(&loaded.config));
                }
                let warnings = loaded.warnings.iter().map(ToString::to_string);
                for warning in warnings {
                    report::failure(format_args!("warning: {warning}"));
                }
                ExitCode::SUCCESS
            }
            Err(refused) => refuse(refused),
        };
    }
    let loaded = match config::load(&args.env_file, args.flags()) {
        Ok(loaded) => loaded,
        Err(refused) => return refuse(refused),
    };
    let recent = match telemetry::init(&loaded.config) {
        Ok(recent) => recent,
        Err(error) => return fail(exit::CONFIG, error),
    };
    for warning in &loaded.warnings {
        tracing::warn!(place = warning.place, "{}", warning.message);
    }
    in_runtime(run::run(loaded, Telemetry::new(recent)))
}

/// A summary of a configuration.
fn in_short(config: &NodeConfig) -> String {
    let NodeConfig { node_id, role, advertise, peers, .. } = config;
    let others = match peers.as_slice() {
        [] => "a cluster of one node".to_owned(),
        some => format!("with {}", some.join(" and ")),
    };
    format!("valid: {role} node {node_id} at {advertise}, {others}")
}

/// Runs something that needs a whole cluster in this process, with this log level.
fn cluster(level: &str, work: impl AsyncFnOnce(Recent) -> ExitCode) -> ExitCode {
    let mut config = dev::lock_node(0, &[], Path::new(""));
    level.clone_into(&mut config.log_level);
    match telemetry::init(&config) {
        Ok(recent) => in_runtime(work(recent)),
        Err(error) => fail(exit::INTERNAL, error),
    }
}

/// Creates a backup, and prints its owner for `dsctl`.
fn backup(args: &BackupArgs) -> ExitCode {
    let (owner, whole) = match offline::backup(&RealFs, &args.from) {
        Ok(done) => done,
        Err(why) => return fail(exit::INTERNAL, why),
    };
    if let Err(error) = write_new(&args.file, &whole) {
        return fail(exit::INTERNAL, format_args!("cannot write {}: {error}", args.file.display()));
    }
    report::line(owner.node);
    ExitCode::SUCCESS
}

fn in_runtime(work: impl Future<Output = ExitCode>) -> ExitCode {
    match runtime().enable_all().build() {
        Ok(runtime) => runtime.block_on(work),
        Err(error) => fail(exit::INTERNAL, format_args!("cannot start the runtime: {error}")),
    }
}

/// Creates the runtime. On up to two cores, a single thread serves everything, because passing
/// requests between threads costs more than it gains. Otherwise half of the cores are left for the
/// log writer and the kernel's network stack.
///
/// A slow step of a state machine then delays heartbeats, so the work in a single log entry is
/// limited.
fn runtime() -> tokio::runtime::Builder {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    if cores <= 2 {
        return tokio::runtime::Builder::new_current_thread();
    }
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads((cores / 2).min(WORKERS_MAX));
    builder
}

fn fail(code: exit::Exit, why: impl std::fmt::Display) -> ExitCode {
    report::failure(why);
    code.into()
}
