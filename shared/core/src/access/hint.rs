//! Hints for callers that are denied access. They never recommend the tokens derived from the
//! cluster secret, because those have no name and cannot be revoked.

use super::Right;
use crate::text::shell_word;

/// Returns a hint that explains how to create a token with `right`, limited to `prefixes`.
pub fn token_creation_hint(right: Right, prefixes: &[String]) -> String {
    let prefixes: Vec<String> =
        prefixes.iter().map(|prefix| format!(" --prefix {}", shell_word(prefix))).collect();
    format!(
        "on a machine of the cluster, run `dsctl token create NAME --role {right}{}` as root, and use the credentials that it prints",
        prefixes.concat()
    )
}

/// Like [`token_creation_hint`], for a caller that was refused before its request was known.
pub fn any_token_hint() -> String {
    format!(
        "{}; `--role reader` is enough to read, and administration needs `--role admin`",
        token_creation_hint(Right::Writer, &[])
    )
}
