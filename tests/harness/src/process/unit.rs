//! Starts nodes the way the shipped systemd unit does.
//!
//! The unit is parsed instead of run, because systemd in a container needs privileges that a test
//! machine may not have. The node sees the same things: the environment, the credentials folder,
//! and a user who cannot read root's other files.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use super::Node;
use crate::source::root;

/// A user id from the range that systemd assigns to units with `DynamicUser=yes`.
const USER: u32 = 61_184;

/// The systemd unit, with its absolute paths resolved below the folder `machine`.
#[derive(Debug)]
pub struct Unit {
    text: String,
    machine: PathBuf,
}

impl Unit {
    /// Reads the shipped unit file.
    ///
    /// # Panics
    /// If the file is missing.
    pub fn read(machine: &Path) -> Self {
        let text = fs::read_to_string(root().join("docker/systemd/dsd@.service"));
        Self { text: text.expect("the unit is there"), machine: machine.to_owned() }
    }

    /// Returns all values of a key, in order.
    pub fn values(&self, key: &str) -> Vec<&str> {
        let lines = self.text.lines().filter_map(|line| line.split_once('='));
        lines.filter(|(name, _)| *name == key).map(|(_, value)| value).collect()
    }

    fn path(&self, path: &str) -> PathBuf {
        self.machine.join(path.trim_start_matches('/'))
    }

    /// Prepares the credentials, state folder, environment and user that systemd would give this
    /// node.
    ///
    /// # Panics
    /// If a credential is missing and has no default.
    pub fn ready(&self, node: &mut Node) {
        let instance = node.name.clone();
        let unit = format!("dsd@{}.service", node.name);
        let is_root = rustix::process::geteuid().is_root();
        let give = |path: &Path, mode: u32| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("it is the test's");
            // Without root, the nodes run as the current user.
            if is_root {
                chown(path, Some(USER), Some(USER)).expect("root may give files away");
            }
        };
        let credentials = self.path(&format!("/run/credentials/{unit}"));
        let state = self.path(&format!("/var/lib/dsync/{instance}"));
        // Remove the credentials of the previous start, if there are any.
        drop(fs::set_permissions(&credentials, fs::Permissions::from_mode(0o700)));
        drop(fs::remove_dir_all(&credentials));
        for folder in [&credentials, &state] {
            fs::create_dir_all(folder).expect("the test's folder is writable");
        }
        let stand_ins = self.values("SetCredential");
        for loaded in self.values("LoadCredential") {
            let (id, from) = loaded.split_once(':').expect("a name and a file");
            let stand_in = stand_ins.iter().find_map(|set| set.strip_prefix(&format!("{id}:")));
            let text = fs::read_to_string(self.path(from)).ok();
            let text = text.or_else(|| stand_in.map(|text| text.replace("\\n", "\n")));
            let file = credentials.join(id);
            fs::write(&file, text.expect("systemd does not start it")).expect("it is writable");
            give(&file, 0o400);
        }
        give(&credentials, 0o500);
        give(&state, 0o755);
        let machine = self.machine.display().to_string();
        node.environment = self
            .values("Environment")
            .into_iter()
            .map(|pair| {
                pair.replace("%i", &instance)
                    .replace("%n", &unit)
                    .replace("=/", &format!("={machine}/"))
            })
            .filter_map(|pair| {
                pair.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()))
            })
            .collect();
        node.user = is_root.then_some(USER);
    }
}
