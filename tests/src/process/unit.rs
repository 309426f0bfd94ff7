//! Nodes as the shipped unit of systemd starts them.
//!
//! The unit is read, not run: systemd as process 1 of a container wants rights that a machine for tests need not
//! give. What a node sees of it is the same: the environment, the folder of credentials, and a user who can read
//! nothing else that is root's.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use super::Node;
use crate::source::root;

/// One of those that systemd gives to units with `DynamicUser=yes`.
const USER: u32 = 61_184;

/// The unit, on a machine whose `/` is that folder.
#[derive(Debug)]
pub struct Unit {
    text: String,
    machine: PathBuf,
}

impl Unit {
    /// Reads it.
    ///
    /// # Panics
    /// If it is not there.
    pub fn read(machine: &Path) -> Self {
        let text = fs::read_to_string(root().join("docker/systemd/dsd@.service"));
        Self { text: text.expect("the unit is there"), machine: machine.to_owned() }
    }

    /// The values of a key, in order.
    pub fn values(&self, key: &str) -> Vec<&str> {
        let lines = self.text.lines().filter_map(|line| line.split_once('='));
        lines.filter(|(name, _)| *name == key).map(|(_, value)| value).collect()
    }

    fn path(&self, path: &str) -> PathBuf {
        self.machine.join(path.trim_start_matches('/'))
    }

    /// Gives a node of that instance what it finds when it starts.
    ///
    /// # Panics
    /// If a credential is missing that has no stand-in.
    pub fn ready(&self, node: &mut Node) {
        let instance = node.name.clone();
        let unit = format!("dsd@{}.service", node.name);
        let is_root = rustix::process::geteuid().is_root();
        let give = |path: &Path, mode: u32| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("it is the test's");
            // Whoever is not root runs nodes as oneself.
            if is_root {
                chown(path, Some(USER), Some(USER)).expect("root may give files away");
            }
        };
        let credentials = self.path(&format!("/run/credentials/{unit}"));
        let state = self.path(&format!("/var/lib/dsync/{instance}"));
        // Of the start before; there may be none.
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
