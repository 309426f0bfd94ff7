//! Contexts: named clusters, in one file that only its owner may read.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use dsync_core::Code;
use dsync_core::text::decode;
use serde::{Deserialize, Serialize};

use crate::error::{Failure, Result};
use crate::exit::Exit;

use super::Vars;
use super::access::Access;
use super::files::{FileMode, lock_file, replace, resolve_symlinks};

/// Returns the path of the contexts file: `dsctl/contexts.json` in `$XDG_CONFIG_HOME` or
/// `~/.config`.
pub(crate) fn contexts_file_path(vars: Vars<'_>) -> Option<PathBuf> {
    let base = vars("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
        .or_else(|| vars("HOME").map(|home| Path::new(&home).join(".config")))?;
    Some(base.join("dsctl").join("contexts.json"))
}

/// The name that means "no context".
pub(crate) const NONE: &str = "-";

/// The saved connection settings of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Context {
    /// The addresses of some of the cluster's nodes.
    pub(crate) endpoints: Vec<String>,
    /// The cluster's node files, which list the expected nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) node_files: Vec<String>,
    /// The default for `--timeout` in this context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
    /// The credentials, if the cluster has a secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) access: Option<Access>,
    /// The id of the cluster of its lock nodes, stored on first contact. If another cluster later
    /// uses the same address, it could grant a lock that is held in this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) locks: Option<String>,
}

/// The contents of the contexts file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Contexts {
    /// The default context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    /// All contexts by name.
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, Context>,
}

impl Contexts {
    /// Reads the file. A missing file counts as empty.
    pub(crate) fn read(file: &Path) -> Result<Self> {
        let bytes = match fs::read(file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::default());
            }
            Err(error) => return Err(invalid_file_error(file, &error)),
        };
        let text = decode(&bytes).map_err(|error| invalid_file_error(file, &error))?;
        serde_json::from_str(&text).map_err(|error| invalid_file_error(file, &error))
    }

    /// Changes the file under a lock, so that two programs do not overwrite each other's changes.
    /// The file is replaced atomically, and only its owner may read it.
    pub(crate) fn update_file<T>(
        file: &Path,
        with: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let file = &resolve_symlinks(file);
        let _held = lock_file(file)?;
        let mut contexts = Self::read(file)?;
        let done = with(&mut contexts)?;
        let text = serde_json::to_string_pretty(&contexts)
            .map_err(|error| invalid_file_error(file, &error))?;
        replace(file, &text, FileMode::Owner)?;
        Ok(done)
    }

    /// Returns the context with this name.
    pub(crate) fn get(&self, name: &str) -> Result<&Context> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<_> = self.contexts.keys().map(String::as_str).collect();
            let hint = if known.is_empty() {
                "there are no contexts yet; `dsctl context add NAME --endpoints HOST:PORT` adds one"
                    .to_owned()
            } else {
                format!("known: {}", known.join(", "))
            };
            Failure::new(Code::NotFound, format!("no context {name:?}")).hint(hint)
        })
    }
}

fn invalid_file_error(file: &Path, error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::InvalidArgument, format!("cannot read {}: {error}", file.display()))
        .hint("fix the file, or remove it: `dsctl context add` makes a new one")
        .with_exit_code(Exit::Config)
}
