//! File locations on a machine that was set up according to the deployment guide.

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
/// unless the file already sets a secret or `DSYNC_INSECURE`. Returns whether it was added.
pub fn add_default_secret_file(file: &mut EnvFile) -> bool {
    let keys = [Key::ClusterSecret, Key::ClusterSecretFile, Key::DsyncInsecure].map(Key::name);
    let is_missing = file.lines.iter().all(|line| !keys.contains(&line.key.as_str()));
    if is_missing {
        let (key, value) = (Key::ClusterSecretFile.name().to_owned(), SECRET_FILE.to_owned());
        file.lines.push(EnvLine { number: 0, key, value });
    }
    is_missing
}
