//! File locations on a machine that was set up according to the deployment guide.

use super::tuning::parse_bool;
use super::{EnvFile, EnvLine, Key};

/// The folder with the node files and secrets.
pub const FOLDER: &str = "/etc/dsync";
/// The settings of a node with all roles.
pub const NODE_FILE: &str = "/etc/dsync/node.env";
/// The secret that the systemd unit passes to its node.
pub const SECRET_FILE: &str = "/etc/dsync/cluster.secret";
/// The second accepted secret, used during secret rotation.
pub const PREVIOUS_SECRET_FILE: &str = "/etc/dsync/previous.secret";

/// Adds the `CLUSTER_SECRET_FILE` that the systemd unit would set to a node file from [`FOLDER`],
/// unless the file already sets a secret or `DSYNC_INSECURE=true`. Returns whether it was added.
pub fn add_default_secret_file(file: &mut EnvFile) -> bool {
    let keys = [Key::ClusterSecret, Key::ClusterSecretFile].map(Key::name);
    let insecure = file.lines.iter().rfind(|line| line.key == Key::DsyncInsecure.name());
    let is_missing = insecure.is_none_or(|line| parse_bool(&line.value) != Ok(true))
        && file.lines.iter().all(|line| !keys.contains(&line.key.as_str()));
    if is_missing {
        let key = Key::ClusterSecretFile.name().to_owned();
        let value = SECRET_FILE.to_owned();
        file.lines.push(EnvLine { number: 0, key, value });
    }
    is_missing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_secret_file_is_added_unless_a_secret_or_insecure_is_set() {
        let is_added = |key: Key, value: &str| {
            let line = EnvLine { number: 1, key: key.name().to_owned(), value: value.to_owned() };
            add_default_secret_file(&mut EnvFile { name: NODE_FILE.to_owned(), lines: vec![line] })
        };
        assert!(is_added(Key::DsyncInsecure, "false"));
        assert!(!is_added(Key::DsyncInsecure, "true"));
        assert!(!is_added(Key::ClusterSecretFile, "/run/secret"));
    }
}
