//! Reads flags, environment variables and `.env` files. No other module reads them.
//!
//! `dsync_core::config` evaluates them.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::stored_name;
use crate::security;
use dsync::api::Setting;
use dsync::net::local::source_address_for;
use dsync_core::config::{
    self, EnvFile, EnvLine, Flag, Inputs, Key, NodeConfig, OLD_REDIS_PASSWORD, Problem, Refused,
    Resolved, Warning, dotenv, installed,
};
use dsync_core::node::Role;
use dsync_core::text;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

/// A valid configuration with its sources.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The validated configuration of the node.
    pub config: NodeConfig,
    /// Each value with its source; secrets are masked.
    pub settings: Vec<Setting>,
    /// Suspicious settings that are still valid.
    pub warnings: Vec<Warning>,
}

/// File with the generated name of a node with `NODE_ID=auto`.
const NAME_FILE: &str = "node_id";
/// Maximum size of the file with the generated node name, in bytes.
const NAME_FILE_MAX: usize = 256;

/// Validates the format of the secrets, because `dsync_core` does not know that format.
fn check_secrets(resolved: &Resolved) -> Result<(), Refused> {
    let given = &resolved.config.security;
    let secrets = [("CLUSTER_SECRET", &given.secret), ("CLUSTER_SECRET_PREVIOUS", &given.previous)];
    let bad = secrets.into_iter().filter_map(|(key, secret)| {
        let why = security::parse(key, secret.as_ref()?).err()?;
        let file = resolved.settings.iter().find(|setting| setting.key == format!("{key}_FILE"));
        let place = file.filter(|file| !file.value.is_empty()).map_or(key, |file| &file.value);
        Some(Problem::new(place, why, "32 random bytes in base64, made by `dsctl init`"))
    });
    let problems: Vec<Problem> = bad.collect();
    if problems.is_empty() {
        return Ok(());
    }
    Err(Refused { problems, warnings: Vec::new() })
}

/// Reads the configuration without writing anything. A node with `NODE_ID=auto` that never ran
/// keeps the id `auto`.
///
/// # Errors
/// Returns all problems found in the configuration.
pub fn check(files: &[impl AsRef<Path>], flags: Vec<Flag>) -> Result<Loaded, Refused> {
    let mut inputs = gather_inputs(files, flags);
    let is_installed = |file: &&mut EnvFile| {
        std::path::absolute(&file.name).is_ok_and(|path| path.starts_with(installed::FOLDER))
    };
    let secret = Path::new(installed::SECRET_FILE);
    if secret.exists()
        && config::resolve_partial_config(&inputs).security.secret.is_none()
        && let Some(file) = inputs.files.iter_mut().find(is_installed)
    {
        if installed::add_default_secret_file(file)
            && let Err(error) = File::open(secret)
        {
            let problem = Problem::new(
                installed::SECRET_FILE,
                format!("cannot be read: {error}"),
                "run this check as root",
            );
            return Err(Refused { problems: vec![problem], warnings: Vec::new() });
        }
        inputs.texts.push((installed::SECRET_FILE.to_owned(), read_secret(secret)));
    }
    check_inputs(inputs)
}

/// Like [`check`], for callers that need only the node's address. `NODE_TYPE` may be missing.
///
/// # Errors
/// Returns all other problems found in the configuration.
pub fn check_address(files: &[impl AsRef<Path>], flags: Vec<Flag>) -> Result<Loaded, Refused> {
    let mut inputs = gather_inputs(files, flags);
    // The rules for queue nodes are the least strict, and access control does not matter here.
    let default = [(Key::NodeType, Role::Queue.as_str()), (Key::DsyncInsecure, "true")];
    let line = |(key, value): (Key, &str)| EnvLine {
        number: 1,
        key: key.name().to_owned(),
        value: value.to_owned(),
    };
    let lines = default.into_iter().map(line).collect();
    inputs.files.insert(0, EnvFile { name: "default".to_owned(), lines });
    check_inputs(inputs)
}

/// Validates `inputs` like [`check`], without reading the environment or any `.env` file.
pub(super) fn check_inputs(inputs: Inputs) -> Result<Loaded, Refused> {
    let mut resolved = config::resolve(inputs)?;
    check_secrets(&resolved)?;
    stored_name::restore_name_and_data_dir(&mut resolved);
    if resolved.needs_name()
        && let Some(name) = read_stored_name(&resolved.config.data_dir)?
    {
        apply_name(&mut resolved, &name)?;
    }
    Ok(finish_loading(resolved))
}

/// Reads the configuration of a node that will be started. If `NODE_ID=auto`, generates its name
/// and stores it in the data directory.
///
/// # Errors
/// Returns all problems found in the configuration.
pub fn load(files: &[impl AsRef<Path>], flags: Vec<Flag>) -> Result<Loaded, Refused> {
    let mut resolved = config::resolve(gather_inputs(files, flags))?;
    check_secrets(&resolved)?;
    let records = stored_name::data_dir_records(&resolved);
    stored_name::restore_name_and_data_dir(&mut resolved);
    make_data_dir_absolute(&mut resolved);
    stored_name::record_default_data_dir(&records, &resolved.config.data_dir);
    if resolved.needs_name() {
        let dir = &resolved.config.data_dir;
        if read_stored_name(dir)?.is_none() {
            store_name(dir, &resolved.generate_node_name(rand::random()))?;
        }
        let name = read_stored_name(dir)?.unwrap_or_default();
        apply_name(&mut resolved, &name)?;
    }
    Ok(finish_loading(resolved))
}

/// Returns the valid settings of a configuration that was refused as a whole.
pub fn load_valid_settings(files: &[impl AsRef<Path>], flags: Vec<Flag>) -> NodeConfig {
    config::resolve_partial_config(&gather_inputs(files, flags))
}

/// Makes DATA_DIR absolute. A relative path depends on the working directory, which readers of the
/// log or of the doctor's report do not know.
fn make_data_dir_absolute(resolved: &mut Resolved) {
    let Ok(path) = std::path::absolute(&resolved.config.data_dir) else { return };
    let Some(path) = path.to_str() else { return };
    path.clone_into(&mut resolved.config.data_dir);
    if let Some(setting) = resolved.settings.iter_mut().find(|one| one.key == Key::DataDir.name()) {
        path.clone_into(&mut setting.value);
    }
}

fn finish_loading(resolved: Resolved) -> Loaded {
    let modes = [Key::ClusterSecretFile, Key::TokensFile].map(|key| mode_of_file(&resolved, key));
    let mut warnings = resolved.warnings.clone();
    for (key, file) in config::secret_files(&resolved.settings) {
        if security::file_mode(file).is_some_and(config::is_accessible_to_others) {
            let why = format!(
                "all users of this machine can read {file}: {}",
                restrict_to_owner_command(file)
            );
            warnings.push(Warning::new(key, why));
        }
    }
    if let Some(file) = &resolved.config.security.tokens_file
        && security::file_mode(file).is_some_and(config::is_writable_by_others)
    {
        let why =
            format!("other users can write {file} and add their own tokens: chmod go-w {file}");
        warnings.push(Warning::new(Key::TokensFile.name(), why));
    }
    let of = security::outdated_redis_password_source(&resolved.config);
    let old = of.map(|of| {
        let why = format!(
            "it is derived from {of}, so anyone who has that secret can use Redis: `dsctl init \
             --redis-acl` makes the new password"
        );
        warnings.push(Warning::new(Key::RedisPassword.name(), why));
        let key = OLD_REDIS_PASSWORD.to_owned();
        let source = "file system".to_owned();
        Setting { key, value: of.to_owned(), source }
    });
    let settings = resolved
        .settings
        .into_iter()
        .map(|setting| Setting {
            key: setting.key.to_owned(),
            value: setting.value,
            source: setting.source,
        })
        .chain(modes.into_iter().flatten())
        .chain(old)
        .collect();
    Loaded { config: resolved.config, settings, warnings }
}

/// Returns a shell command that makes `file` readable only by the current user.
fn restrict_to_owner_command(file: &str) -> String {
    let me = rustix::process::geteuid().as_raw();
    let owner = std::fs::metadata(file).map_or(me, |data| data.uid());
    let chown = if owner == me { String::new() } else { format!("chown {me} {file} && ") };
    format!("{chown}chmod 600 {file}")
}

/// Returns the mode of a secret or token file as a setting, so that the doctor can check it.
fn mode_of_file(resolved: &Resolved, key: Key) -> Option<Setting> {
    let key = key.name();
    let file = resolved.settings.iter().find(|setting| setting.key == key)?;
    let mode = security::file_mode(&file.value)?;
    let source = "file system".to_owned();
    Some(Setting { key: format!("{key} mode"), value: format!("{mode:o}"), source })
}

/// Returns `LOG_LEVEL` from the environment. It is the only setting that `dsd dev` reads from
/// there.
pub(super) fn log_level() -> Option<String> {
    std::env::var(Key::LogLevel.name()).ok().filter(|level| !level.trim().is_empty())
}

/// Returns the directory in which programs keep their state for the current user.
pub(super) fn user_state_dir() -> Option<PathBuf> {
    let set = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    set.or_else(|| Some(std::env::home_dir()?.join(".local/state")))
}

fn gather_inputs(files: &[impl AsRef<Path>], flags: Vec<Flag>) -> Inputs {
    let mut inputs = Inputs { flags, host_name: host_name(), ..Inputs::default() };
    for name in Key::ALL.map(Key::name).into_iter().chain(config::removed_settings()) {
        match std::env::var(name) {
            Ok(value) => inputs.environment.push((name.to_owned(), value)),
            Err(std::env::VarError::NotPresent) => {}
            Err(std::env::VarError::NotUnicode(_)) => {
                let message = format!("{name} is not UTF-8");
                inputs.problems.push(Problem::new("environment", message, "set it to valid UTF-8"));
            }
        }
    }
    inputs.environment.sort();
    for path in files {
        match read_file(path.as_ref()) {
            Ok((file, problems)) => {
                inputs.files.push(file);
                inputs.problems.extend(problems);
            }
            Err(problem) => inputs.problems.push(problem),
        }
    }
    let routed = config::ips_needing_route_lookup(&inputs).into_iter();
    inputs.routes = routed.filter_map(|to| Some((to, source_address_for(to)?))).collect();
    for path in config::files_to_read(&inputs) {
        let text = read_secret(Path::new(&path));
        inputs.texts.push((path, text));
    }
    inputs
}

/// Maximum size of a file with a secret.
const SECRET_FILE_MAX: usize = 4_096;

fn read_secret(path: &Path) -> Result<String, String> {
    let bytes = read_bytes(path, SECRET_FILE_MAX)
        .map_err(|error| format!("cannot be read: {}", describe_read_error(path, &error)))?;
    if bytes.len() > SECRET_FILE_MAX {
        return Err(format!("has more than {SECRET_FILE_MAX} bytes"));
    }
    text::decode(&bytes).map_err(|why| format!("cannot be read: {why}"))
}

/// Describes why a file cannot be read. If access is denied, the text names the file's owner.
fn describe_read_error(path: &Path, error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error.to_string();
    }
    let me = rustix::process::geteuid().as_raw();
    match std::fs::metadata(path) {
        Ok(data) => {
            let owner = data.uid();
            let mode = data.mode() & 0o777;
            format!(
                "dsd runs as user {me}, but the file belongs to user {owner} and has mode {mode:o}"
            )
        }
        Err(_) => format!("dsd runs as user {me}, who may not open a parent folder of the file"),
    }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn read_file(path: &Path) -> Result<(EnvFile, Vec<Problem>), Problem> {
    let name = path.display().to_string();
    match read_bytes(path, dotenv::FILE_MAX) {
        Ok(bytes) => Ok(parse_file(&name, &bytes)),
        Err(error) => {
            Err(dotenv::unreadable_file_problem(&name, describe_read_error(path, &error)))
        }
    }
}

/// Parses a `.env` file: returns its assignments, and the problems of invalid lines.
pub fn parse_file(name: &str, bytes: &[u8]) -> (EnvFile, Vec<Problem>) {
    dotenv::read(name, bytes, |line| {
        dotenvy::from_read_iter(line.as_bytes()).next().and_then(Result::ok)
    })
}

/// Reads at most one byte more than `most`, to detect larger files without storing them.
fn read_bytes(path: &Path, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let limit = u64::try_from(most).unwrap_or(u64::MAX).saturating_add(1);
    File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn read_stored_name(dir: &str) -> Result<Option<String>, Refused> {
    let path = Path::new(dir).join(NAME_FILE);
    match read_bytes(&path, NAME_FILE_MAX) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(name_file_error(&path, &format!("cannot be read: {error}"))),
    }
}

/// Stores the name atomically and durably: a node must never come back under another name. If two
/// processes do this at the same time, one of them wins, and both use its name.
fn store_name(dir: &str, name: &str) -> Result<(), Refused> {
    let dir = Path::new(dir);
    let path = dir.join(NAME_FILE);
    let temporary = dir.join(format!("{NAME_FILE}.{name}"));
    let write = || -> io::Result<()> {
        std::fs::create_dir_all(dir)?;
        let mut file = File::create(&temporary)?;
        file.write_all(name.as_bytes())?;
        file.sync_all()?;
        match renameat_with(CWD, &temporary, CWD, &path, RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => std::fs::remove_file(&temporary),
            // Some network file systems do not support this flag; creating a link never replaces a
            // file either.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {
                let linked = std::fs::hard_link(&temporary, &path);
                std::fs::remove_file(&temporary)?;
                match linked {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
                    Err(error) => Err(error),
                    Ok(()) => File::open(dir)?.sync_all(),
                }
            }
            Err(error) => Err(error.into()),
            Ok(()) => File::open(dir)?.sync_all(),
        }
    };
    write().map_err(|error| name_file_error(&path, &format!("cannot be written: {error}")))
}

fn apply_name(resolved: &mut Resolved, name: &str) -> Result<(), Refused> {
    let path = Path::new(&resolved.config.data_dir).join(NAME_FILE);
    resolved.set_node_name(name).map_err(|why| name_file_error(&path, &why))
}

fn name_file_error(path: &Path, message: &str) -> Refused {
    let fix = "set DATA_DIR to a directory that this user can write, or NODE_ID to a name";
    let place = path.display().to_string();
    Refused { problems: vec![Problem::new(place, message, fix)], warnings: Vec::new() }
}
