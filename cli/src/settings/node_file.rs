//! Reads node files in the same way as `dsd` does. Their settings are validated elsewhere.

use std::fs::File;
use std::io::{self, Read as _};

use dsync::secure::ClusterSecret;
use dsync_core::config::{EnvFile, EnvLine, Inputs, Problem, dotenv, files_to_read, installed};
use dsync_core::text;
use dsync_doctor::NodeFile;

/// Reads one node file. A read error is recorded in the `problems` of the result instead of being
/// returned.
pub(crate) fn read(name: &str) -> NodeFile {
    let mut one = NodeFile::default();
    name.clone_into(&mut one.file.name);
    let limit = u64::try_from(dotenv::FILE_MAX).unwrap_or(u64::MAX).saturating_add(1);
    let mut bytes = Vec::new();
    let read = File::open(name).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    if let Err(error) = read {
        one.problems.push(dotenv::unreadable_file_problem(name, error));
        return one;
    }
    one.marked = text::has_byte_order_mark(&bytes);
    let lines = bytes.split(|byte| *byte == b'\n').position(|line| line.ends_with(b"\r"));
    one.carriage_return = lines.map(|at| at + 1);
    (one.file, one.problems) = parse(name, &bytes);
    let is_installed =
        std::path::absolute(name).is_ok_and(|path| path.starts_with(installed::FOLDER));
    if is_installed && std::path::Path::new(installed::SECRET_FILE).exists() {
        installed::add_default_secret_file(&mut one.file);
    }
    let inputs = Inputs { files: vec![one.file.clone()], ..Inputs::default() };
    let named = files_to_read(&inputs).into_iter();
    one.texts = named.map(|path| (path.clone(), read_secret_file(&path))).collect();
    let refused: Vec<Problem> =
        one.file.lines.iter().filter_map(|line| startup_problem(&one, line)).collect();
    one.problems.extend(refused);
    one
}

/// Checks a line for problems that stop `dsd` from starting even though the configuration is valid:
/// a malformed secret, or a missing tokens file.
fn startup_problem(one: &NodeFile, line: &EnvLine) -> Option<Problem> {
    let key = line.key.as_str();
    let value = line.value.as_str();
    let text = || one.texts.iter().find(|(path, _)| path == value)?.1.as_deref().ok();
    let place = format!("{}:{}", one.file.name, line.number);
    let secret = match key {
        "CLUSTER_SECRET" | "CLUSTER_SECRET_PREVIOUS" => value,
        "CLUSTER_SECRET_FILE" | "CLUSTER_SECRET_PREVIOUS_FILE" => text()?,
        "TOKENS_FILE" if !value.is_empty() => {
            let message = format!("TOKENS_FILE {value}: {}", File::open(value).err()?);
            return Some(Problem::new(place, message, "create the file; it may be empty"));
        }
        _ => return None,
    };
    // An empty secret is validated together with the other settings.
    let why = ClusterSecret::parse(Some(secret).filter(|text| !text.trim().is_empty())?).err()?;
    let message = format!("{key} has no cluster secret: {why}");
    Some(Problem::new(place, message, "create a secret with `dsctl init`"))
}

/// Maximum size of a secret in bytes.
const SECRET_MAX: u64 = 4_096;

fn read_secret_file(path: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(SECRET_MAX).read_to_end(&mut bytes));
    let text = read.and_then(|_| text::decode(&bytes).map_err(io::Error::other));
    text.map_err(|error| format!("cannot be read: {error}"))
}

/// Parses a node file into its assignments, and a problem for each invalid line.
pub(super) fn parse(name: &str, bytes: &[u8]) -> (EnvFile, Vec<Problem>) {
    dotenv::read(name, bytes, |line| {
        dotenvy::from_read_iter(line.as_bytes()).next().and_then(Result::ok)
    })
}
