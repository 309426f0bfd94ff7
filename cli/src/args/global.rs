//! Flags that every command accepts, before or after its name. Each also has an environment
//! variable.

use clap::Args;

use crate::output::style::{Color, Format};

use dsync_ops::parse;

/// Flags of every command. An empty variable counts as unset (see `settings`).
#[expect(clippy::struct_excessive_bools, reason = "one per flag that is on or off")]
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Addresses of some nodes, of any role [env: DSCTL_ENDPOINTS] [default: the local ports
    /// 8001-8003, 9001-9003, 7001-7003]
    #[arg(short, long, global = true, value_name = "ADDRESS,…")]
    pub(crate) endpoints: Vec<String>,
    /// Node files that list the endpoints and the expected nodes [env: DSCTL_ENV_FILE]
    #[arg(long, global = true, value_name = "FILE,…", hide_short_help = true)]
    pub(crate) env_file: Vec<String>,
    /// A context that `dsctl context add` made [env: DSCTL_CONTEXT]
    #[arg(long, global = true, value_name = "NAME", hide_short_help = true)]
    pub(crate) context: Option<String>,
    /// Timeout of the whole command, not counting --wait [env: DSCTL_TIMEOUT] [default: 5s]
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse::duration, allow_hyphen_values = true)]
    pub(crate) timeout: Option<std::time::Duration>,
    /// Output format [env: DSCTL_OUTPUT] [default: table]
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        value_name = "FORMAT",
        hide_possible_values = false
    )]
    pub(crate) output: Option<Format>,
    /// Colours [env: DSCTL_COLOR] [default: auto]
    #[arg(long, global = true, value_enum, value_name = "WHEN", hide_short_help = true)]
    pub(crate) color: Option<Color>,
    /// No progress bars [env: DSCTL_NO_PROGRESS]
    #[arg(long, global = true, hide_short_help = true)]
    pub(crate) no_progress: bool,
    /// Answer yes to all questions [env: DSCTL_YES]
    #[arg(short, long, global = true, hide_short_help = true)]
    pub(crate) yes: bool,
    /// Print only errors to stderr [env: DSCTL_QUIET]
    #[arg(short, long, global = true, hide_short_help = true)]
    pub(crate) quiet: bool,
    /// Print more details to stderr [env: DSCTL_VERBOSE]
    #[arg(short, long, global = true, hide_short_help = true)]
    pub(crate) verbose: bool,
    /// Id of a lock, queue or cache request, UUID or up to 32 hex digits: a request repeated under
    /// its id takes effect once, while its answer is kept: 10m for locks, 2m for a push, its lease
    /// for a pop, 8s for `push --if-exists`, `pop --ack` and for what manages a queue or a job, 30s
    /// for `cache invalidate`, and for a change of a key until the next one [env: DSCTL_REQUEST_ID]
    #[arg(long, global = true, value_name = "ID", value_parser = parse::request_id, hide_short_help = true)]
    pub(crate) request_id: Option<u128>,
}
