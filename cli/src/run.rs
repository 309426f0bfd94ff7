//! Runs the subcommand that the user chose.

use dsync_core::Code;

use crate::about::{completion, help, man, version};
use crate::access::{ca, init, token};
use crate::args::Command;
use crate::args::policy::Subject;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::hints::run_with_hints;
use crate::{backup, bench, context, debug, doctor, logs, top};

/// Runs a command.
pub(crate) fn run(command: Command, subject: &Subject, ctx: &Ctx) -> Result<Exit> {
    match command {
        Command::Lock(verb) => block_on(run_with_hints(ctx, subject, verb.run(ctx))),
        Command::Queue(verb) => block_on(run_with_hints(ctx, subject, verb.run(ctx))),
        Command::Cache(verb) => block_on(run_with_hints(ctx, subject, verb.run(ctx))),
        Command::Raft(verb) => block_on(run_with_hints(ctx, subject, verb.run(ctx))),
        Command::Cluster(verb) => block_on(run_with_hints(ctx, subject, verb.run(ctx))),
        Command::Top(args) => block_on(run_with_hints(ctx, subject, top::run(&args, ctx))),
        Command::Node(verb) => block_on(run_with_hints(ctx, subject, verb.run(ctx))),
        Command::Doctor(verb) => block_on(doctor::run(verb, ctx)),
        Command::Logs(args) => {
            block_on(run_with_hints(ctx, subject, logs::show_log_lines(args, ctx)))
        }
        Command::Events(args) => {
            block_on(run_with_hints(ctx, subject, logs::show_events(args, ctx)))
        }
        Command::Backup(args) => {
            block_on(run_with_hints(ctx, subject, backup::save(&args.file, ctx)))
        }
        Command::Restore(args) => {
            block_on(run_with_hints(ctx, subject, backup::restore(&args, ctx)))
        }
        Command::Debug(verb) => block_on(run_with_hints(ctx, subject, debug::run(verb, ctx))),
        Command::Bench(verb) => block_on(run_with_hints(ctx, subject, bench::run(verb, ctx))),
        Command::Init(args) => init::run(&args, ctx),
        Command::Token(verb) => block_on(run_with_hints(ctx, subject, token::run(verb, ctx))),
        Command::Ca => block_on(run_with_hints(ctx, subject, ca::run(ctx))),
        Command::Context(verb) => context::run(verb, ctx),
        Command::Completion(args) => completion::run(&args, ctx),
        Command::Man(args) => man::run(&args, ctx),
        Command::Version => version::run(ctx),
        Command::Help(args) => help::run(&args, ctx),
    }
}

/// Runs `work` to completion on a single-threaded runtime, which is enough for one command.
fn block_on(work: impl Future<Output = Result<Exit>>) -> Result<Exit> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(work);
            runtime.block_on(crate::output::flush_notes());
            // Do not wait for a DNS lookup that is still running.
            runtime.shutdown_background();
            result
        }
        Err(error) => {
            Err(Failure::new(Code::Internal, format!("cannot start the async runtime: {error}")))
        }
    }
}
