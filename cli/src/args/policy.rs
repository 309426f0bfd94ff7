//! Looks up the [`Policy`] of a parsed command, and extracts the arguments that hints refer to.

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _};
use dsync_core::protocol::name::Name;
use dsync_ops::policy::{Effect, Policy, Unknown};

use super::Cli;
use super::words::value_name;

macro_rules! policies {
    ($noun:ident: $($verb:ident $cli:ident $http:ident $effect:ident $unknown:ident;)*) => {
        &[$(Policy { verb: stringify!($verb), effect: Effect::$effect, unknown: Unknown::$unknown }),*]
    };
}

/// Returns the policy of the subcommand at `path`, or `None` if the subcommand is not in the verb
/// tables of `dsync_ops`.
pub(crate) fn for_command(path: &[&str]) -> Option<Policy> {
    let (verb, nouns) = path.split_last()?;
    let table: &[Policy] = match nouns {
        ["lock"] => dsync_ops::lock_verbs!(policies),
        ["queue"] => dsync_ops::queue_verbs!(policies),
        ["queue", "cron"] => dsync_ops::cron_verbs!(policies),
        ["queue", "dlq"] => dsync_ops::dlq_verbs!(policies),
        ["queue", "job"] => dsync_ops::job_verbs!(policies),
        ["cache"] => dsync_ops::cache_verbs!(policies),
        ["raft"] => dsync_ops::raft_verbs!(policies),
        ["cluster"] => dsync_ops::cluster_verbs!(policies),
        ["node"] => dsync_ops::node_verbs!(policies),
        _ => return None,
    };
    table.iter().copied().find(|row| row.verb.eq_ignore_ascii_case(&verb.replace('-', "")))
}

/// The queue or lock that a command operates on, and how the command treats an unknown name.
#[derive(Debug, Clone)]
pub(crate) enum Subject {
    Queue(Name, Unknown),
    Lock(Name, Unknown),
    Other,
}

/// Returns the queue or lock that the command operates on, and the display names of all arguments
/// that were given an empty value.
pub(crate) fn find_resource_and_blank_args(matches: &ArgMatches) -> (Subject, Vec<String>) {
    let mut path = Vec::new();
    let mut own = matches;
    while let Some((name, sub)) = own.subcommand() {
        path.push(name);
        own = sub;
    }
    let name = |id| own.try_get_one::<Name>(id).ok().flatten().cloned();
    let subject = match (path.first(), for_command(&path), name("queue"), name("name")) {
        (Some(&"queue"), Some(row), Some(queue), _) => Subject::Queue(queue, row.unknown),
        (Some(&"lock"), Some(row), _, Some(lock)) => Subject::Lock(lock, row.unknown),
        _ => Subject::Other,
    };
    let is_empty = |id: &&str| {
        own.value_source(id) == Some(ValueSource::CommandLine)
            && own
                .try_get_raw(id)
                .ok()
                .flatten()
                .is_some_and(|mut all| all.any(std::ffi::OsStr::is_empty))
    };
    let empty: Vec<&str> = own.ids().map(clap::Id::as_str).filter(is_empty).collect();
    (subject, if empty.is_empty() { Vec::new() } else { argument_display_names(&path, &empty) })
}

/// Returns the names that `--help` shows for the arguments `ids`. Skips the child command after
/// `--`, because `dsctl` does not check its arguments.
fn argument_display_names(path: &[&str], ids: &[&str]) -> Vec<String> {
    let root = Cli::command();
    let command = path.iter().try_fold(&root, |command, name| command.find_subcommand(name));
    let all = command.into_iter().chain([&root]).flat_map(clap::Command::get_arguments);
    let found = all.filter(|arg| ids.contains(&arg.get_id().as_str()) && !arg.is_last_set());
    found
        .map(|arg| arg.get_long().map_or_else(|| value_name(arg), |long| format!("--{long}")))
        .collect()
}
