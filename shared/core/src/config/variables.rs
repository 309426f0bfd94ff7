//! Finds references to variables that nothing has expanded.
//!
//! Compose and shells expand `${NAME}`, but `dsd`, systemd and `docker run --env-file` do not. A
//! password or a name would otherwise be used as it stands, and fail far from its cause.

use super::Key;
use super::problem::{Problem, quote_value};

/// Returns the problem of a value that still refers to a variable.
pub(super) fn unexpanded_variable_problem(key: Key, value: &str, place: &str) -> Option<Problem> {
    let name = key.name();
    let (reference, fix) = if key.is_secret() {
        let fix = format!(
            "write the secret itself, or put it into a file and set {name}_FILE, which may \
             contain any text"
        );
        (describe_in_secret(value)?, fix)
    } else {
        let fix = format!("write the value itself, or set {name} in the environment");
        (quote_value(braced_reference(value).or_else(|| whole_reference(value))?), fix)
    };
    let message = format!("{name} contains {reference}, but variables are not expanded here");
    Some(Problem::new(place, message, fix))
}

/// A password may contain `$`, so only a secret that is nothing but a reference counts. It might
/// still be the real password, so only the unmistakable `${NAME}` is shown, without its default.
fn describe_in_secret(value: &str) -> Option<String> {
    if braced_reference(value) == Some(value) {
        let name = value.split(|c| !is_name_char(c)).find(|word| !word.is_empty())?;
        return Some(quote_value(&format!("${{{name}}}")));
    }
    whole_reference(value).map(|_| "a variable or a command".to_owned())
}

/// Returns the first `${NAME}` or `${NAME:-default}` in a value.
fn braced_reference(value: &str) -> Option<&str> {
    let rest = value.get(value.find("${")?..)?;
    let reference = rest.get(..=rest.find('}')?)?;
    reference.strip_prefix("${")?.starts_with(is_name_char).then_some(reference)
}

/// Returns the value if it is `$NAME`, `%NAME%` or `$(command)` as a whole.
fn whole_reference(value: &str) -> Option<&str> {
    let name = value.strip_prefix('$').or_else(|| value.strip_prefix('%')?.strip_suffix('%'))?;
    let is_variable = name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.chars().all(|c| is_name_char(c) && !c.is_ascii_lowercase());
    (is_variable || value.starts_with("$(") && value.ends_with(')')).then_some(value)
}

const fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}
