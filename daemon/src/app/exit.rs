//! Exit codes of the daemon, following sysexits.h.

use std::io::ErrorKind;
use std::process::ExitCode;

/// An exit code of the daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exit(u8);

/// The checked node is not healthy.
pub const UNHEALTHY: Exit = Exit(1);
/// The command line is not valid.
pub const USAGE: Exit = Exit(64);
/// A required resource is not available: a port, a peer.
pub const UNAVAILABLE: Exit = Exit(69);
/// An internal error of dsync.
pub const INTERNAL: Exit = Exit(70);
/// The node was removed from its Raft group: starting it again does not help.
pub const REMOVED: Exit = Exit(77);
/// The configuration is not valid, or needs a feature that this build lacks.
pub const CONFIG: Exit = Exit(78);

/// Returns the exit code for a data directory that cannot be used.
///
/// If it belongs to another node or is not writable, this is a configuration error, which an
/// operator must fix. A full or failing disk, damaged files, and a process that is still running
/// are not configuration errors.
pub const fn for_data_dir_error(kind: ErrorKind) -> Exit {
    use ErrorKind::{AlreadyExists, InvalidInput, NotADirectory, NotFound, PermissionDenied};
    if matches!(kind, InvalidInput | PermissionDenied | NotADirectory | NotFound | AlreadyExists) {
        CONFIG
    } else if matches!(kind, ErrorKind::WouldBlock) {
        UNAVAILABLE
    } else {
        INTERNAL
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_not_a_configuration_error() {
        assert_eq!(for_data_dir_error(ErrorKind::StorageFull), INTERNAL);
        assert_eq!(for_data_dir_error(ErrorKind::Other), INTERNAL, "EIO has no kind of its own");
        assert_eq!(for_data_dir_error(ErrorKind::InvalidData), INTERNAL);
        assert_eq!(for_data_dir_error(ErrorKind::WouldBlock), UNAVAILABLE);
        assert_eq!(for_data_dir_error(ErrorKind::InvalidInput), CONFIG);
        assert_eq!(for_data_dir_error(ErrorKind::PermissionDenied), CONFIG);
    }
}
