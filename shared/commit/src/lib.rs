//! Embeds the git commit in the version of the dsync programs.
//!
//! This is a macro instead of a build script, because a build script belongs to a whole package:
//! after every commit, cargo would recompile the daemon's library and everything that depends on
//! it. With a macro, cargo recompiles only the program that calls it.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// The environment variable that supplies the commit for a build without git.
const COMMIT_VARIABLE: &str = "DSYNC_COMMIT";
/// Number of digits in an abbreviated commit hash.
const SHORT_HASH_DIGITS: usize = 7;
/// Maximum length of `DSYNC_COMMIT`. Nodes reject a peer whose version string is too long.
const COMMIT_MAX: usize = 40;

/// Expands to the version of the calling package as a `&'static str`, with the commit as build
/// metadata: `0.1.4+a1dbec4`.
///
/// The commit is taken from `DSYNC_COMMIT`, from the file that `cargo package` writes, or from the
/// git checkout, in that order. If none is available, the version has no build metadata.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let given = variable(COMMIT_VARIABLE);
    let folder = PathBuf::from(variable("CARGO_MANIFEST_DIR"));
    let is_fit = |letter: char| letter.is_ascii_alphanumeric() || ".-".contains(letter);
    let code = if given.len() > COMMIT_MAX || !given.chars().all(is_fit) {
        format!(
            r#"compile_error!("{COMMIT_VARIABLE} must be at most {COMMIT_MAX} letters, digits, . and -")"#
        )
    } else if !given.is_empty() {
        version_expression(Some(&given), &[])
    } else if let Some(commit) = commit_from_package(&folder) {
        version_expression(Some(&commit), &[])
    } else if let Some((commit, files)) = commit_from_checkout(&folder) {
        version_expression(Some(&commit), &files)
    } else {
        version_expression(None, &[])
    };
    code.parse().unwrap_or_default()
}

/// Generates the source code of the version expression.
///
/// The code references the environment variable and `files` only so that cargo rebuilds when they
/// change. The references add nothing to the binary.
fn version_expression(commit: Option<&str>, files: &[String]) -> String {
    let files = files.iter().map(|file| format!("const _: &[u8] = include_bytes!({file:?});"));
    let files = files.collect::<Vec<_>>().concat();
    let suffix = commit.map_or_default(|commit| format!("+{}", abbreviate_hash(commit)));
    format!(
        r#"{{
            const _: Option<&str> = option_env!("{COMMIT_VARIABLE}");
            {files}
            concat!(env!("CARGO_PKG_VERSION"), {suffix:?})
        }}"#
    )
}

fn abbreviate_hash(commit: &str) -> &str {
    let is_hash = commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    commit.get(..SHORT_HASH_DIGITS).filter(|_| is_hash).unwrap_or(commit)
}

fn commit_from_package(folder: &Path) -> Option<String> {
    let noted = std::fs::read_to_string(folder.join(".cargo_vcs_info.json")).ok()?;
    let (_, rest) = noted.split_once(r#""sha1""#)?;
    rest.split('"').nth(1).map(str::to_owned)
}

/// Returns the commit of the git checkout, and the git files to watch for a new commit.
fn commit_from_checkout(folder: &Path) -> Option<(String, Vec<String>)> {
    let git = |arguments: &[&str]| {
        let ran = Command::new("git").current_dir(folder).args(arguments).output().ok()?;
        let said = String::from_utf8(ran.stdout).ok().filter(|_| ran.status.success())?;
        Some(said.trim().to_owned())
    };
    // The sources may be unpacked inside an unrelated repository, so check that git tracks them.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let commit = git(&["rev-parse", "HEAD"])?;
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    let names = ["HEAD", "logs/HEAD", "reftable/tables.list"].into_iter().chain(branch.as_deref());
    let paths = names.filter_map(|name| git(&["rev-parse", "--git-path", name]));
    let files = paths.map(|path| folder.join(path)).filter(|file| file.is_file());
    Some((commit, files.filter_map(|file| file.to_str().map(str::to_owned)).collect()))
}
