//! Executes the command line.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::process::ExitCode;

use dsync_core::config::{NodeConfig, Refused, parse_log_level};
use dsync_core::node::Role;
use dsync_core::problem::phrases::NO_ENV_FILE;
use dsync_core::problem::{Explanation, Fix};
use futures::FutureExt as _;

use crate::app::args::{Args, BackupArgs, Command, NodeArgs};
use crate::app::bootstrap::CannotStart;
use crate::app::config::{self, Loaded};
use crate::app::threads::runtime_builder;
use crate::app::{data_dir, demo, dev, exit, exit_reason, report, run};
use crate::raft::backup::offline::{self, EmptyMachine};
use crate::raft::storage::fs::{RealFs, create_private_file};
use crate::raft::storage::identity::Owner;
use crate::roles::cache::BackingState;
use crate::roles::lock::LockState;
use crate::roles::queue::QueueState;
use crate::security::Security;
use crate::telemetry::Recent;
use crate::telemetry::{self, Metrics};

/// Executes the command and returns the exit code.
pub fn start(args: Args) -> ExitCode {
    let code = execute(args);
    telemetry::flush_log();
    code
}

fn execute(args: Args) -> ExitCode {
    match args.command {
        None => run_node_command(&args.node),
        Some(Command::Dev(dev)) => {
            run_cluster_command("info", config::log_level().as_deref(), async |recent| {
                Box::pin(dev::run(&dev, recent)).await
            })
        }
        Some(Command::Demo) => run_cluster_command("error", None, demo::run),
        Some(Command::Backup(args)) => backup(&args),
        Some(Command::Healthcheck(check)) => crate::app::healthcheck::run(&check),
    }
}

fn run_node_command(args: &NodeArgs) -> ExitCode {
    let refuse = |refused: Refused| {
        report::print_failure(refused);
        if args.env_file.is_empty() {
            report::print_failure(format_args!(
                "{NO_ENV_FILE} was given; `dsd --env-file envs/lock_node1.env --node-type lock` \
                 starts an example node, `dsd dev` a whole cluster"
            ));
        }
        exit::CONFIG.into()
    };
    if args.check_config || args.print_config {
        return match config::check(&args.env_file, args.flags()) {
            Ok(loaded) => {
                if let Err(why) = Security::open(&loaded.config) {
                    return report_failure_with_code(exit::CONFIG, why);
                }
                if args.print_config {
                    report::settings(&loaded.settings);
                } else {
                    report::print_line(summarize_config(&loaded.config));
                }
                let warnings = loaded.warnings.iter().map(ToString::to_string);
                for warning in warnings {
                    report::print_failure(format_args!("warning: {warning}"));
                }
                ExitCode::SUCCESS
            }
            Err(refused) => refuse(refused),
        };
    }
    // Every error that ends a node is handled here.
    let (code, config, why) = match config::load(&args.env_file, args.flags()) {
        Err(refused) => {
            let why = refused.redacted_summary();
            (refuse(refused), config::load_valid_settings(&args.env_file, args.flags()), why)
        }
        Ok(loaded) => {
            let config = loaded.config.clone();
            match run_node(loaded) {
                Ok(code) => return code,
                Err(CannotStart { what, exit }) => {
                    let why = data_dir::with_advice(&config, *what);
                    // A removed node records no exit reason, because its cluster no longer expects
                    // it to run.
                    if exit == exit::REMOVED {
                        return report_failure_with_code(exit, &why);
                    }
                    (report_failure_with_code(exit, &why), config, why)
                }
            }
        }
    };
    exit_reason::record_exit_reason(config, why);
    code
}

fn run_node(loaded: Loaded) -> Result<ExitCode, CannotStart> {
    let recent = telemetry::init(&loaded.config).map_err(CannotStart::invalid_config)?;
    for warning in &loaded.warnings {
        tracing::warn!(place = warning.place, "{}", warning.message);
        if warning.is_mistake {
            let fix = Fix::restart("correct that setting");
            recent.add_config_warning(Explanation::new(warning.to_string()).fix(fix));
        }
    }
    if let Some(why) = data_dir::left_behind(&loaded.config) {
        tracing::warn!("{why}");
        recent.add_config_warning(why);
    }
    let cannot = |error| CannotStart::internal(format!("cannot start the runtime: {error}"));
    let runtime = runtime_builder().build().map_err(cannot)?;
    let work = AssertUnwindSafe(run::run(loaded, &recent)).catch_unwind();
    let crashed = |_| {
        Err(CannotStart::internal(
            Explanation::new("the node has crashed")
                .with_fix_in_message("start it again, and report this bug with its log"),
        ))
    };
    let ended = runtime.block_on(work).unwrap_or_else(crashed);
    if ended.is_err() {
        // Do not wait for the node's tasks. Further hellos would make the other nodes discard its
        // exit reason, and its disk may hang.
        runtime.shutdown_background();
    } else {
        // Dropping the runtime would wait forever for a write to a disk that hangs.
        runtime.shutdown_timeout(dsync_core::raft::slow_disks::WRITE_TIMEOUT);
    }
    ended
}

/// Returns the one-line summary that `--check-config` prints for a valid configuration.
fn summarize_config(config: &NodeConfig) -> String {
    let NodeConfig { node_id, role, advertise, peers, join, .. } = config;
    let others = match (peers.as_slice(), join.as_slice()) {
        ([], []) => "a cluster of one node".to_owned(),
        ([], listed) => format!("joins {}", listed.join(", ")),
        (some, _) => format!("with {}", some.join(" and ")),
    };
    if config.has_all_roles {
        return format!("valid: node {node_id} with all roles at {advertise}, {others}");
    }
    format!("valid: {role} node {node_id} at {advertise}, {others}")
}

/// Sets up logging and runs `work`, which starts a whole cluster in this process. If the user
/// `asked` for no log level, `level` is used, and only warnings and errors are printed.
fn run_cluster_command(
    level: &str,
    asked: Option<&str>,
    work: impl AsyncFnOnce(Recent) -> ExitCode,
) -> ExitCode {
    let mut config = dev::lock_node_config(0, &[], Path::new(""));
    let init = if asked.is_some() { telemetry::init } else { telemetry::init_quiet };
    config.log_level = match parse_log_level(asked.unwrap_or(level)) {
        Ok(level) => level,
        Err(why) => {
            let message = format!("LOG_LEVEL: {why}; set LOG_LEVEL=info");
            return report_failure_with_code(exit::CONFIG, message);
        }
    };
    match init(&config) {
        Ok(recent) => run_in_new_runtime(work(recent)),
        Err(error) => report_failure_with_code(exit::INTERNAL, error),
    }
}

/// Writes a backup of a stopped node, and prints the node's name for `dsctl`.
fn backup(args: &BackupArgs) -> ExitCode {
    if Owner::read_from_dir(&RealFs, &args.from.join(Role::Lock.as_str())).is_ok() {
        let why = "belongs to a node with all roles: back up each of its folders (lock, queue \
                   and cache) separately";
        return report_failure_with_code(
            exit::INTERNAL,
            format_args!("{} {why}", args.from.display()),
        );
    }
    let (owner, whole) = match offline::backup(&RealFs, &args.from, empty_state_machine) {
        Ok(done) => done,
        Err(why) => return report_failure_with_code(exit::INTERNAL, why),
    };
    if let Err(error) = create_private_file(&args.file, &whole) {
        return report_failure_with_code(
            exit::INTERNAL,
            format_args!("cannot write {}: {error}", args.file.display()),
        );
    }
    report::print_line(owner.node);
    ExitCode::SUCCESS
}

fn empty_state_machine(role: Role) -> EmptyMachine {
    match role {
        Role::Lock => EmptyMachine::new(LockState::new(Metrics::new())),
        Role::Queue => EmptyMachine::new(QueueState::new()),
        Role::Cache => EmptyMachine::new(BackingState::new()),
    }
}

fn run_in_new_runtime(work: impl Future<Output = ExitCode>) -> ExitCode {
    match runtime_builder().build() {
        Ok(runtime) => {
            let code = runtime.block_on(work);
            // Dropping the runtime would wait forever for a blocked write to stdout or a disk.
            runtime.shutdown_timeout(dsync_core::raft::slow_disks::WRITE_TIMEOUT);
            code
        }
        Err(error) => report_failure_with_code(
            exit::INTERNAL,
            format_args!("cannot start the runtime: {error}"),
        ),
    }
}

fn report_failure_with_code(code: exit::Exit, why: impl std::fmt::Display) -> ExitCode {
    report::print_failure(why);
    code.into()
}
