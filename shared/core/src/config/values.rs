//! Configuration values with their sources, and the precedence of these.

use std::net::IpAddr;

use super::problem::{Problem, Warning, escape_to_one_line, quote_value};
use super::variables::unexpanded_variable_problem;
use super::{Key, Secret, removed};
use crate::collections::vec_map::{VecMap, VecSet};
use crate::text::is_deceptive;

/// A value from the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flag {
    /// The flag as typed, `--node-type`.
    pub name: &'static str,
    /// The key that the flag sets.
    pub key: Key,
    /// The value of the flag.
    pub value: String,
}

/// One assignment in a `.env` file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnvLine {
    /// Line number, from 1.
    pub number: usize,
    /// The text before the `=`.
    pub key: String,
    /// The value, with quotes and escapes resolved.
    pub value: String,
}

/// A parsed `.env` file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EnvFile {
    /// The file name, as the user typed it.
    pub name: String,
    /// The assignments in the file.
    pub lines: Vec<EnvLine>,
}

/// All inputs of a configuration.
#[derive(Debug, Clone, Default)]
pub struct Inputs {
    /// Flags of the command line.
    pub flags: Vec<Flag>,
    /// Environment variables, at least those in [`Key::ALL`] and [`super::removed_settings`],
    /// sorted.
    pub environment: Vec<(String, String)>,
    /// `.env` files; later ones override earlier ones.
    pub files: Vec<EnvFile>,
    /// Problems found while reading: files and lines that cannot be read.
    pub problems: Vec<Problem>,
    /// Host name of this machine, which is advertised if the node listens on all addresses.
    pub host_name: String,
    /// Each address from [`super::ips_needing_route_lookup`], paired with the local source address
    /// that is used to reach it.
    pub routes: Vec<(IpAddr, IpAddr)>,
    /// The contents of the files from [`files_to_read`], or why they cannot be read.
    pub texts: Vec<(String, Result<String, String>)>,
}

/// Names of the files that contain values, including those that the environment overrides.
pub fn files_to_read(inputs: &Inputs) -> Vec<String> {
    let values = Values::collect(inputs.clone());
    let keys = [Key::ClusterSecretFile, Key::ClusterSecretPreviousFile, Key::RedisPasswordFile];
    let hidden = values.hidden.iter().filter(|(key, _)| keys.contains(key));
    let hidden = hidden.map(|(_, given)| given.value.clone());
    keys.into_iter().filter_map(|key| Some(values.get(key)?.value)).chain(hidden).collect()
}

/// A value of the configuration with its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The name of the configuration key.
    pub key: &'static str,
    /// The effective value. Secrets are masked.
    pub value: String,
    /// `flag --x`, `environment`, `file:line` or `default`.
    pub source: String,
}

/// A value and where it was set.
#[derive(Debug, Clone)]
pub(super) struct SourcedValue {
    pub(super) value: String,
    pub(super) place: String,
}

/// The effective values, problems and warnings; filled while the configuration is built.
#[derive(Debug, Default)]
pub(super) struct Values {
    given: VecMap<Key, SourcedValue>,
    texts: VecMap<String, Result<String, String>>,
    /// Secrets in files that the environment overrides with another value.
    hidden: Vec<(Key, SourcedValue)>,
    refused: VecSet<Key>,
    /// The problem for a line that was meant to list the other nodes.
    misspelled_peers: Option<Problem>,
    /// The removed settings that have caused a warning.
    removed: VecSet<String>,
    settings: VecMap<Key, Setting>,
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<Warning>,
}

/// If there is a service `redis`, Kubernetes sets `REDIS_PORT=tcp://10.0.0.1:6379` in each
/// container.
fn is_kubernetes_service_variable(key: Key, value: &str) -> bool {
    matches!(key, Key::RedisPort | Key::NodePort)
        && ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme))
}

/// Maximum number of warnings.
const WARNINGS_MAX: usize = 50;

impl Values {
    /// Collects the values from all sources, and keeps the one with the highest precedence for each
    /// key.
    pub(super) fn collect(inputs: Inputs) -> Self {
        let texts = inputs.texts.into_iter().collect();
        let mut values = Self { problems: inputs.problems, texts, ..Self::default() };
        for file in &inputs.files {
            values.add_file(file);
        }
        for (name, value) in inputs.environment {
            if !value.is_empty() && values.warn_if_removed("environment", &name) {
                continue;
            }
            let Some(key) = Key::find(&name).filter(|_| !value.is_empty()) else { continue };
            if is_kubernetes_service_variable(key, &value) {
                let text = "was set by Kubernetes for a service of that name; it is ignored";
                values.warn("environment", format!("{name}={} {text}", escape_to_one_line(&value)));
                continue;
            }
            values.remember_overridden_secret(key, &value);
            values.set_value(key, value, "environment".to_owned());
        }
        for flag in inputs.flags {
            values.set_value(flag.key, flag.value, format!("flag {}", flag.name));
        }
        values.refuse_unexpanded_variables();
        // Each node would found a cluster of its own, and grant the same locks.
        if values.get(Key::Join).is_none() && values.get(Key::PeerAddresses).is_none() {
            values.problems.extend(values.misspelled_peers.take());
        }
        values
    }

    fn add_file(&mut self, file: &EnvFile) {
        let name = escape_to_one_line(&file.name);
        let mut seen: VecMap<Key, &EnvLine> = VecMap::new();
        for line in &file.lines {
            let place = format!("{name}:{}", line.number);
            let Some(key) = Key::find(&line.key) else {
                if !self.warn_if_removed(&place, &line.key) {
                    self.warn_about_unknown_key(&place, &line.key);
                }
                continue;
            };
            match seen.insert(key, line) {
                None => {}
                Some(first) if first.value == line.value => {
                    let message = format!("{} is already in line {}", key.name(), first.number);
                    self.warn(&place, message);
                }
                Some(first) => {
                    let message = format!(
                        "{} is already in line {}, with another value",
                        key.name(),
                        first.number
                    );
                    self.problem(&place, message, "keep one of the two lines");
                }
            }
            self.set_value(key, line.value.clone(), place);
        }
    }

    /// Returns whether `name` is a removed setting, and warns the first time that it is seen.
    fn warn_if_removed(&mut self, place: &str, name: &str) -> bool {
        let Some(message) = removed::warning_for(name) else { return false };
        if self.removed.insert(name.to_owned()) {
            self.warn(place, message);
        }
        true
    }

    fn warn_about_unknown_key(&mut self, place: &str, name: &str) {
        let name_shown = quote_value(name);
        // The unit is wrong or left out: `LOCK_DELAY`, `RAFT_HEARTBEAT_SECONDS`.
        let has_stem = |key: &Key| {
            let stem = key.name().strip_suffix("_MS").or_else(|| key.name().strip_suffix("_BYTES"));
            stem.is_some_and(|stem| stem.contains('_') && name.starts_with(stem))
        };
        match Key::nearest(name).or_else(|| Key::ALL.into_iter().find(has_stem)) {
            Some(key) => {
                if matches!(key, Key::Join | Key::PeerAddresses) {
                    let message = format!("{name_shown} is not a key, so no other node is listed");
                    let fix = format!("write {}, or delete the line", key.name());
                    self.misspelled_peers = Some(Problem::new(place, message, fix));
                }
                let message = format!("{name_shown} is not a key; did you mean {}?", key.name());
                self.warn_about_mistake(place, message);
            }
            None => {
                self.warn(place, format!("{name_shown} is not a key of dsync and has no effect"));
            }
        }
    }

    /// Remembers a secret in a file that the environment overrides.
    fn remember_overridden_secret(&mut self, key: Key, by: &str) {
        let given = self.get(key).filter(|given| given.value.trim() != by.trim());
        if let (true, Some(given)) = (key.is_secret() || key.names_secret(), given) {
            self.hidden.push((key, given));
        }
    }

    /// Warns if an overridden secret is different: somebody may have changed it in the file,
    /// without effect.
    pub(super) fn warn_about_overridden_secrets(&mut self) {
        for (key, given) in std::mem::take(&mut self.hidden) {
            let text = |file: &str| self.texts.get(file)?.as_ref().ok().map(|text| text.trim());
            let counts = self.get(key).and_then(|counts| text(&counts.value));
            if counts.is_some() && counts == text(&given.value) {
                continue;
            }
            let other = if key.is_secret() { "another one" } else { "another file" };
            let message = format!(
                "{} has no effect here: the environment has {other}, which is used instead; \
                 change or unset that environment variable",
                key.name()
            );
            self.warn(&given.place, message);
        }
    }

    fn set_value(&mut self, key: Key, value: String, place: String) {
        let value = if key.is_secret() { value } else { value.trim().to_owned() };
        if let Some(hidden) = value.chars().find(|c| is_deceptive(*c)) {
            let kind = if hidden.is_control() { "control" } else { "invisible" };
            let message = format!("{} contains the {kind} character {hidden:?}", key.name());
            self.problem(&place, message, "remove it");
            self.refused.insert(key);
            return;
        }
        self.given.insert(key, SourcedValue { value, place });
    }

    /// Refuses each value that refers to a variable. An overridden one does no harm, because a
    /// file that Compose expands into the environment may also be read directly.
    fn refuse_unexpanded_variables(&mut self) {
        for key in Key::ALL {
            let Some(SourcedValue { value, place }) = self.get(key) else { continue };
            if let Some(problem) = unexpanded_variable_problem(key, &value, &place) {
                self.problems.push(problem);
                self.given.remove(&key);
                self.refused.insert(key);
            }
        }
    }

    /// Returns the value of a key, or `None` if it is unset or empty.
    pub(super) fn get(&self, key: Key) -> Option<SourcedValue> {
        self.given.get(&key).filter(|given| !given.value.is_empty()).cloned()
    }

    /// Unsets the keys `in_file` and `name` if the secret file in `in_file` is unreadable or blank.
    pub(super) fn unset_unreadable_secret(&mut self, in_file: Key, name: Key) {
        let text = self.get(in_file).and_then(|file| self.texts.get(&file.value));
        if text.is_some_and(|text| text.as_ref().map_or(true, |text| text.trim().is_empty())) {
            self.given.remove(&in_file);
            self.given.remove(&name);
        }
    }

    /// Reads a secret that is set either directly in `key` or in the file that `in_file` names.
    pub(super) fn read_secret(&mut self, key: Key, in_file: Key) -> Option<Secret> {
        let given = self.get(key);
        let file = self.get(in_file);
        self.record_effective(in_file, file.as_ref().map_or("", |file| &file.value));
        let text = file.as_ref().and_then(|file| self.texts.get(&file.value)).cloned();
        // The file for the previous secret may exist permanently, and be empty except during a
        // rotation.
        let is_blank = matches!(&text, Some(Ok(text)) if text.trim().is_empty());
        let file = file.filter(|_| key != Key::ClusterSecretPrevious || !is_blank);
        let from_file = file.is_some();
        let secret = match (given, file) {
            (Some(_), Some(file)) => {
                let message = format!("{} and {} are both set", key.name(), in_file.name());
                self.problem(&file.place, message, "keep one of the two");
                None
            }
            (Some(given), None) => Some(given.value),
            (None, None) => None,
            (None, Some(file)) => match text {
                Some(Ok(text)) if !text.trim().is_empty() => Some(text.trim().to_owned()),
                other => {
                    let why = other.and_then(Result::err).unwrap_or_else(|| "is empty".to_owned());
                    // Do not show the name: somebody may have put the secret itself there by
                    // mistake.
                    let message = format!("the file in {} {why}", in_file.name());
                    let content = if key == Key::ClusterSecretPrevious {
                        "empty unless the secret is being changed (`touch` creates it)"
                    } else {
                        "with only the secret in it"
                    };
                    let fix = format!(
                        "a file that this user can read, {content}; a systemd unit can provide it \
                         with LoadCredential="
                    );
                    self.problem(&file.place, message, fix);
                    None
                }
            },
        };
        self.record_effective(key, secret.as_deref().unwrap_or_default());
        if let (true, Some(setting)) = (from_file && secret.is_some(), self.settings.get_mut(&key))
        {
            in_file.name().clone_into(&mut setting.source);
        }
        secret.map(Secret::new)
    }

    /// Returns the value of a required key, and reports a problem if it is missing.
    pub(super) fn require(&mut self, key: Key, fix: &str) -> Option<SourcedValue> {
        let given = self.get(key);
        if given.is_none() && !self.refused.contains(&key) {
            let message = format!("{} is required and has no default", key.name());
            let problem = Problem::new(self.location_of(key), message, fix);
            self.problems.push(Problem { missing: Some(key), ..problem });
        }
        given
    }

    /// Returns where the key was set, even if to an empty value, or `not set`.
    pub(super) fn location_of(&self, key: Key) -> String {
        self.given.get(&key).map_or_else(|| "not set".to_owned(), |given| given.place.clone())
    }

    /// Records the effective value of a key for the list of settings.
    pub(super) fn record_effective(&mut self, key: Key, value: impl Into<String>) {
        let value = value.into();
        let masked = if key.is_secret() && !value.is_empty() { "****".to_owned() } else { value };
        let source = self.get(key).map_or_else(|| "default".to_owned(), |given| given.place);
        self.settings.insert(key, Setting { key: key.name(), value: masked, source });
    }

    /// Adds a problem.
    pub(super) fn problem(
        &mut self,
        place: &str,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) {
        self.problems.push(Problem::new(place, message, fix));
    }

    /// Adds a warning.
    pub(super) fn warn(&mut self, place: &str, message: impl Into<String>) {
        self.add_warning(Warning::new(place, message));
    }

    /// Adds a warning that `key` should be set or changed.
    pub(super) fn warn_about_key(&mut self, key: Key, place: &str, message: String) {
        self.add_warning(Warning { key: Some(key), ..Warning::new(place, message) });
    }

    /// Adds a warning about what is very likely a mistake.
    pub(super) fn warn_about_mistake(&mut self, place: &str, message: String) {
        self.add_warning(Warning { is_mistake: true, ..Warning::new(place, message) });
    }

    fn add_warning(&mut self, warning: Warning) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push(warning);
        }
    }

    /// The settings in the order of [`Key::ALL`].
    pub(super) fn settings(&mut self) -> Vec<Setting> {
        std::mem::take(&mut self.settings).into_values().collect()
    }

    /// Parses a value, or uses the default if there is none. An invalid value is reported as a
    /// problem and replaced by the default, so that the rest can be checked too.
    pub(super) fn read<T>(
        &mut self,
        key: Key,
        default: T,
        fix: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> T {
        let Some(given) = self.get(key) else { return default };
        match parse(&given.value) {
            Ok(value) => value,
            Err(why) => {
                self.problem(&given.place, format!("{}: {why}", key.name()), fix);
                default
            }
        }
    }
}
