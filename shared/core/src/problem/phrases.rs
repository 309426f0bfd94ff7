//! The phrases by which the doctor recognizes a node's exit message in the log of its container,
//! where only the text is left.

/// The separator between the problem and its fix in a message.
pub const BEFORE_FIX: &str = "; fix: ";
/// The start of the line that gives the fix for an invalid setting.
pub const FIX_IN_LIST: &str = "fix: ";
/// The start of an optional log line that follows the exit reason.
pub const NO_ENV_FILE: &str = "no --env-file";
/// The start of the message of a node that cannot listen on its address.
pub const CANNOT_LISTEN: &str = "cannot listen on";
/// The phrase that follows a DATA_DIR that another process has locked.
pub const IN_USE: &str = "is in use by another process";
/// The text before the quoted name of the node that owns a DATA_DIR.
pub const BELONGS_TO: &str = "belongs to node ";
/// The start of the message of a node whose log has diverged.
pub const CONTRADICTED: &str = "the leader contradicts entries that this node has committed";
