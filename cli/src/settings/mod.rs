//! Combines flags, variables, the context and node files into the settings of a run.

pub(crate) mod access;
pub(crate) mod choice;
pub(crate) mod context;
pub(crate) mod env_file;
pub(crate) mod files;
pub(crate) mod installed;
pub(crate) mod node_file;

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use dsync_core::node::ClusterId;
use dsync_core::protocol::name::Name;

use crate::args::global::Global;
use crate::args::settings_scope::SettingsScope;
use crate::error::{Failure, Result};
use crate::output::style::{Color, Format, Style, Verbosity};
use dsync_ops::parse;

use self::access::Access;
use self::context::Contexts;
use self::env_file::Expected;
pub(crate) use self::installed::Installed;

/// Default ports on this machine: those of the example node files.
pub(crate) const LOCAL_PORTS: [u16; 9] = [8001, 8002, 8003, 9001, 9002, 9003, 7001, 7002, 7003];

/// Returns the default endpoints on localhost.
pub(crate) fn local_endpoints() -> Vec<String> {
    LOCAL_PORTS.iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

/// Default timeout of a command.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A function that reads an environment variable. An empty variable counts as unset.
pub(crate) type Vars<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Reads an environment variable, treating a blank value as unset. Invalid UTF-8 is replaced, so
/// that no variable is silently ignored.
pub(crate) fn read_env_var(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?.to_string_lossy().into_owned();
    (!value.trim().is_empty()).then_some(value)
}

/// The environment variable that holds the ids of the enclosing `lock run` commands.
pub(crate) const LOCK_IDS: &str = "DSYNC_LOCK_IDS";
/// The environment variable that holds the tokens of the nearest enclosing `lock run`.
pub(crate) const LOCK_TOKEN: &str = "DSYNC_LOCK_TOKEN";

/// The settings of this run.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(crate) struct Settings {
    pub(crate) endpoints: Vec<String>,
    /// Whether the endpoints are the defaults, in which case some of them may have no node.
    pub(crate) has_default_endpoints: bool,
    /// Whether no flag, variable or context names the cluster, so that `dsctl` has chosen it.
    pub(crate) is_cluster_unnamed: bool,
    /// Nodes that node files name; empty without node files.
    pub(crate) expected: Vec<Expected>,
    pub(crate) timeout: Duration,
    pub(crate) output: Format,
    pub(crate) style: Style,
    pub(crate) yes: bool,
    pub(crate) request_id: Option<u128>,
    /// `DSCTL_OWNER` or `user@host`.
    pub(crate) owner: String,
    /// The ids of the enclosing `lock run` commands.
    pub(crate) lock_ids: String,
    /// The tokens of the nearest enclosing `lock run`, one per line.
    pub(crate) lock_tokens: String,
    /// The path of the contexts file.
    pub(crate) context_file: Option<PathBuf>,
    /// Endpoints that a flag or variable names, for `context add`.
    pub(crate) named_endpoints: Vec<String>,
    /// Whether the endpoints come from `--endpoints` rather than from `DSCTL_ENDPOINTS`.
    pub(crate) endpoints_by_flag: bool,
    /// The credentials for a cluster that has a secret.
    pub(crate) access: Option<Access>,
    /// The context that the endpoints are from, and the id of the cluster of its lock nodes if that
    /// is known.
    pub(crate) context: Option<(String, Option<ClusterId>)>,
}

impl Settings {
    /// Names the cluster that the command uses, for a question before a destructive change.
    pub(crate) fn describe_cluster(&self) -> String {
        let cluster = format!("the cluster at {}", self.endpoints.join(","));
        match &self.context {
            Some((name, _)) => format!("{cluster} (context {name})"),
            None => cluster,
        }
    }

    /// Combines the sources, in this order: flag, variable, default context, built-in default.
    pub(crate) fn resolve(global: &Global, vars: Vars<'_>, way: SettingsScope) -> Result<Self> {
        let context_file = context::contexts_file_path(vars);
        let place = match way {
            SettingsScope::None => ClusterAddresses::default(),
            SettingsScope::Named => ClusterAddresses {
                named: named_endpoints(global, vars)?,
                ..ClusterAddresses::default()
            },
            SettingsScope::Perhaps => {
                ClusterAddresses::find(global, vars, context_file.as_deref()).unwrap_or_default()
            }
            SettingsScope::Cluster => {
                ClusterAddresses::find(global, vars, context_file.as_deref())?
            }
        };
        let access = match way {
            SettingsScope::None | SettingsScope::Named => None,
            SettingsScope::Perhaps => {
                find_access(global, vars, context_file.as_deref(), &place.endpoints)
                    .unwrap_or_default()
            }
            SettingsScope::Cluster => {
                find_access(global, vars, context_file.as_deref(), &place.endpoints)?
            }
        };
        let timeout =
            match (global.timeout, parse_variable(vars, "DSCTL_TIMEOUT", parse::duration)?) {
                (Some(flag), _) => flag,
                (None, Some(variable)) => variable,
                (None, None) => place.timeout.unwrap_or(TIMEOUT),
            };
        if timeout.is_zero() {
            return Err(Failure::usage("--timeout 0 leaves no time for an answer")
                .hint("use a positive timeout, or omit it for the default of 5s"));
        }
        let output =
            global.output.or(parse_variable(vars, "DSCTL_OUTPUT", parse_enum_value::<Format>)?);
        let color =
            global.color.or(parse_variable(vars, "DSCTL_COLOR", parse_enum_value::<Color>)?);
        Ok(Self {
            timeout,
            output: output.unwrap_or_default(),
            style: Style {
                color: color.unwrap_or_default(),
                no_color: is_color_disabled(vars),
                verbosity: verbosity(global, vars)?,
                no_progress: global.no_progress || parse_bool_variable(vars, "DSCTL_NO_PROGRESS")?,
            },
            yes: global.yes || parse_bool_variable(vars, "DSCTL_YES")?,
            request_id: match global.request_id {
                Some(id) => Some(id),
                None => parse_variable(vars, "DSCTL_REQUEST_ID", parse::request_id)?,
            },
            owner: vars("DSCTL_OWNER").unwrap_or_else(|| user_at_host(vars)),
            lock_ids: vars(LOCK_IDS).unwrap_or_default(),
            lock_tokens: vars(LOCK_TOKEN).unwrap_or_default(),
            context_file,
            has_default_endpoints: place.is_default || place.endpoints == local_endpoints(),
            is_cluster_unnamed: place.is_default,
            endpoints: place.endpoints,
            expected: place.expected,
            named_endpoints: place.named,
            endpoints_by_flag: !global.endpoints.is_empty(),
            access,
            context: place.context,
        })
    }

    /// Returns the path of the contexts file, or an error if neither `XDG_CONFIG_HOME` nor `HOME`
    /// is set.
    pub(crate) fn context_file(&self) -> Result<&std::path::Path> {
        self.context_file.as_deref().ok_or_else(|| {
            Failure::new(
                dsync_core::Code::NotFound,
                "contexts cannot be stored: neither XDG_CONFIG_HOME nor HOME is set",
            )
            .hint("set XDG_CONFIG_HOME to a directory that you can write to")
            .with_exit_code(crate::exit::Exit::Config)
        })
    }

    /// Returns the owner label from the flag, or the default.
    pub(crate) fn owner(&self, flag: Option<&Name>) -> Result<Name> {
        match flag {
            Some(name) => Ok(name.clone()),
            None => Ok(Name::parse("owner", &self.owner)?),
        }
    }
}

/// Finds the output format in the raw arguments, for errors that occur before the settings are
/// resolved.
pub(crate) fn format_from_raw_args(args: &[std::ffi::OsString], vars: Vars<'_>) -> Format {
    let flag = find_in_raw_args(args, |text, next| match short_output_flag_value(text) {
        Some("") => next,
        Some(value) => Some(value.strip_prefix('=').unwrap_or(value)),
        None if text == "--output" => next,
        None => text.strip_prefix("--output="),
    });
    let variable = vars("DSCTL_OUTPUT");
    flag.or(variable.as_deref())
        .and_then(|text| Format::from_str(text, true).ok())
        .unwrap_or_default()
}

/// Returns the text after `o` in a group of short flags, such as `-ojson` or `-qo`.
fn short_output_flag_value(text: &str) -> Option<&str> {
    let letters = text.strip_prefix('-').filter(|rest| !rest.starts_with('-'))?;
    letters.trim_start_matches(['q', 'v', 'y']).strip_prefix('o')
}

/// Finds the colour settings in the raw arguments, for help and errors that are printed before the
/// settings are resolved.
pub(crate) fn style_from_raw_args(args: &[std::ffi::OsString], vars: Vars<'_>) -> Style {
    let flag = find_in_raw_args(args, |text, next| match text {
        "--color" => next,
        other => other.strip_prefix("--color="),
    });
    let variable = vars("DSCTL_COLOR");
    let color = flag.or(variable.as_deref()).and_then(|text| Color::from_str(text, true).ok());
    Style {
        color: color.unwrap_or_default(),
        no_color: is_color_disabled(vars),
        ..Style::default()
    }
}

/// Calls `of` with each argument before `--` and its successor, and returns the first value found.
fn find_in_raw_args<'a>(
    args: &'a [std::ffi::OsString],
    of: impl Fn(&'a str, Option<&'a str>) -> Option<&'a str>,
) -> Option<&'a str> {
    let texts: Vec<&str> =
        args.iter().map_while(|a| a.to_str()).take_while(|a| *a != "--").collect();
    texts.iter().enumerate().find_map(|(at, text)| of(text, texts.get(at + 1).copied()))
}

/// Returns whether the environment disables colours.
fn is_color_disabled(vars: Vars<'_>) -> bool {
    vars("NO_COLOR").is_some() || vars("TERM").is_some_and(|term| term == "dumb")
}

/// The addresses of the cluster.
#[derive(Default)]
struct ClusterAddresses {
    endpoints: Vec<String>,
    expected: Vec<Expected>,
    timeout: Option<Duration>,
    named: Vec<String>,
    is_default: bool,
    context: Option<(String, Option<ClusterId>)>,
}

impl ClusterAddresses {
    /// Finds the cluster's addresses. Flags take precedence over variables. Among either, endpoints
    /// take precedence over node files, and node files over a context.
    fn find(global: &Global, vars: Vars<'_>, file: Option<&std::path::Path>) -> Result<Self> {
        let named = named_endpoints(global, vars)?;
        // `--context -` means no context.
        let context = global.context.as_deref().filter(|name| *name != context::NONE);
        let by_flag = !global.endpoints.is_empty() || context.is_some();
        let files = match (global.env_file.is_empty(), vars("DSCTL_ENV_FILE")) {
            (false, _) => global.env_file.iter().flat_map(|text| split_paths(text)).collect(),
            // Ignore `DSCTL_ENV_FILE` if a flag names the cluster, because its files may belong to
            // another one.
            (true, Some(text)) if !by_flag => split_paths(&text),
            (true, _) => Vec::new(),
        };
        if files.is_empty() && !global.env_file.is_empty() {
            // Ignoring an empty `--env-file` would send the command to a different cluster.
            return Err(Failure::usage("--env-file names no file")
                .hint("check for an unset shell variable"));
        }
        let expected = env_file::read_all(&files)?;
        let from_flag_file = !global.env_file.is_empty();
        let only_variable = global.endpoints.is_empty();
        let explicit = if only_variable && (from_flag_file || context.is_some()) {
            Vec::new()
        } else {
            named.clone()
        };
        let mut place = Self { endpoints: explicit, expected, named, ..Self::default() };
        if place.endpoints.is_empty() && context.is_none() {
            place.endpoints = env_file::endpoints(&place.expected);
        }
        if place.endpoints.is_empty() {
            place.use_context(global.context.clone().or_else(|| vars("DSCTL_CONTEXT")), file)?;
        }
        if place.endpoints.is_empty() {
            place.endpoints = Installed::find().map_or_else(local_endpoints, |it| it.endpoints());
            place.is_default = true;
        }
        Ok(place)
    }

    /// Takes the cluster's settings from the context `name`, or else from the default context.
    fn use_context(&mut self, name: Option<String>, file: Option<&std::path::Path>) -> Result<()> {
        let Some(file) = file else {
            return match name {
                Some(name) => Err(Failure::new(
                    dsync_core::Code::NotFound,
                    format!(
                        "context {name:?} cannot be looked up: neither XDG_CONFIG_HOME nor HOME is set"
                    ),
                )),
                None => Ok(()),
            };
        };
        let contexts = Contexts::read(file)?;
        let Some(name) = name.or_else(|| contexts.current.clone()) else { return Ok(()) };
        if name == context::NONE {
            return Ok(());
        }
        let context = contexts.get(&name)?;
        self.endpoints.clone_from(&context.endpoints);
        self.timeout = context.timeout_ms.map(Duration::from_millis);
        let locks = context.locks.as_ref().and_then(|id| u64::from_str_radix(id, 16).ok());
        self.context = Some((name.clone(), locks.map(ClusterId)));
        if self.expected.is_empty() {
            self.expected = env_file::read_all(&context.node_files)?;
            if self.endpoints.is_empty() {
                self.endpoints = env_file::endpoints(&self.expected);
            }
        }
        Ok(())
    }
}

/// Finds credentials in the environment, the named or default context, or a node's secret. A
/// context is used even if endpoints are given, because they may be other nodes of the same
/// cluster.
fn find_access(
    global: &Global,
    vars: Vars<'_>,
    file: Option<&std::path::Path>,
    endpoints: &[String],
) -> Result<Option<Access>> {
    if let Some(access) = Access::from_client_variables(vars)? {
        return Ok(Some(access));
    }
    let name = global.context.clone().or_else(|| vars("DSCTL_CONTEXT"));
    if name.as_deref() == Some(context::NONE) {
        return Ok(None);
    }
    // Ignore an invalid contexts file here. The code that reads the endpoints from it reports the
    // error.
    let contexts = file.and_then(|file| Contexts::read(file).ok()).unwrap_or_default();
    let context = name.or(contexts.current).and_then(|name| contexts.contexts.get(&name).cloned());
    match context.and_then(|context| context.access) {
        Some(access) => Ok(Some(access)),
        None => Ok(Access::from_node_variables(vars)?
            .or_else(|| Installed::find()?.credentials_for_endpoints(endpoints))),
    }
}

/// Returns the endpoints from `--endpoints`, or else from `DSCTL_ENDPOINTS`.
fn named_endpoints(global: &Global, vars: Vars<'_>) -> Result<Vec<String>> {
    match vars("DSCTL_ENDPOINTS") {
        _ if !global.endpoints.is_empty() => {
            // Only `--endpoints` accepts a host without a port. `DSCTL_ENDPOINTS` does not, because
            // the client libraries read it too.
            let listed = global.endpoints.iter().flat_map(|text| text.split(','));
            parse_endpoints("--endpoints", &listed.map(with_default_port).collect::<Vec<_>>())
        }
        Some(text) => parse_endpoints("DSCTL_ENDPOINTS", &[text]),
        None => Ok(Vec::new()),
    }
}

fn split_paths(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|p| !p.is_empty()).map(str::to_owned).collect()
}

/// Adds the default port to a bare host. A bare number is more likely a port, and stays an error.
fn with_default_port(text: &str) -> String {
    let host = text.trim();
    let is_host = host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        && !host.chars().all(|c| c.is_ascii_digit());
    if is_host { format!("{host}:{}", dsync_core::config::DEFAULT_PORT) } else { text.to_owned() }
}

fn parse_endpoints(what: &str, texts: &[String]) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for text in texts {
        let some =
            parse::endpoints(text).map_err(|why| Failure::usage(format!("{what}: {why}")))?;
        found.extend(some.into_iter().filter(|one| !found.contains(one)).collect::<Vec<_>>());
    }
    if found.is_empty() && !texts.is_empty() {
        return Err(Failure::usage(format!("{what} names no endpoint"))
            .hint("write HOST:PORT, such as 127.0.0.1:8001"));
    }
    Ok(found)
}

/// Parses an environment variable with the parser of the corresponding flag.
fn parse_variable<T>(
    vars: Vars<'_>,
    name: &str,
    parse: impl Fn(&str) -> std::result::Result<T, String>,
) -> Result<Option<T>> {
    match vars(name) {
        None => Ok(None),
        Some(text) => parse(text.trim())
            .map(Some)
            .map_err(|why| Failure::usage(format!("variable {name}: {why}"))),
    }
}

fn parse_enum_value<T: ValueEnum>(text: &str) -> std::result::Result<T, String> {
    T::from_str(text, true).map_err(|_| {
        let good: Vec<_> = T::value_variants()
            .iter()
            .filter_map(ValueEnum::to_possible_value)
            .map(|value| value.get_name().to_owned())
            .collect();
        format!("{text:?} is not one of {}", good.join(", "))
    })
}

/// Parses a boolean environment variable. An unset variable is false.
fn parse_bool_variable(vars: Vars<'_>, name: &str) -> Result<bool> {
    let on = parse_variable(vars, name, |text| match text.to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err(format!("{text:?} is neither 1 nor 0")),
    })?;
    Ok(on.unwrap_or(false))
}

/// Returns the verbosity. `--quiet` takes precedence over `--verbose`, and flags over variables.
fn verbosity(global: &Global, vars: Vars<'_>) -> Result<Verbosity> {
    let variables =
        (parse_bool_variable(vars, "DSCTL_QUIET")?, parse_bool_variable(vars, "DSCTL_VERBOSE")?);
    let (quiet, verbose) = match (global.quiet, global.verbose) {
        (false, false) => variables,
        flags => flags,
    };
    Ok(match (quiet, verbose) {
        (true, _) => Verbosity::Quiet,
        (false, true) => Verbosity::Details,
        (false, false) => Verbosity::Notes,
    })
}

/// Returns `user@host`. The user comes from `USER` or `LOGNAME`. Services and containers may set
/// neither; then it comes from the system's user database, or else is the numeric user id.
fn user_at_host(vars: Vars<'_>) -> String {
    let named = || uzers::get_current_username()?.into_string().ok();
    let user = vars("USER").or_else(|| vars("LOGNAME")).or_else(named);
    let user = user.unwrap_or_else(|| uzers::get_current_uid().to_string());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    format!("{}@{}", user.trim(), host)
}

#[cfg(test)]
mod tests;
