//! The advice for a caller that lacks access. It never leads to the tokens that are derived from the
//! secret, because those have no name and cannot be revoked.

use super::Right;
use crate::text::shell_word;

/// Tells how to get a token with this right, limited to these prefixes.
pub fn token_hint(right: Right, prefixes: &[String]) -> String {
    let prefixes: Vec<String> =
        prefixes.iter().map(|prefix| format!(" --prefix {}", shell_word(prefix))).collect();
    format!(
        "on a machine of the cluster, run `dsctl token create NAME --role {right}{}` as root, and use the credentials that it prints",
        prefixes.concat()
    )
}
