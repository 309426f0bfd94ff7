//! Tells the programs of dsync which commit they are built from.
//!
//! This is a macro, because a build script belongs to a whole package: after every commit, cargo
//! would compile the library of the daemon again, and all that uses it. With a macro it compiles
//! only the program that calls it.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// The variable that names the commit for a build without git.
const GIVEN: &str = "DSYNC_COMMIT";
/// Digits of a hash that are shown.
const SHORT: usize = 7;
/// Maximum length of a given commit: nodes refuse greetings with a long version.
const GIVEN_MAX: usize = 40;

/// The version of the calling package as a `&'static str`, with the commit as its build metadata:
/// `0.1.4+a1dbec4`.
///
/// The commit is `DSYNC_COMMIT`, or the one that `cargo package` noted, or that of the checkout.
/// Without any of them, it is the version alone.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let given = variable(GIVEN);
    let folder = PathBuf::from(variable("CARGO_MANIFEST_DIR"));
    let is_fit = |letter: char| letter.is_ascii_alphanumeric() || ".-".contains(letter);
    let code = if given.len() > GIVEN_MAX || !given.chars().all(is_fit) {
        format!(r#"compile_error!("{GIVEN} must be at most {GIVEN_MAX} letters, digits, . and -")"#)
    } else if !given.is_empty() {
        code(Some(&given), &[])
    } else if let Some(commit) = of_package(&folder) {
        code(Some(&commit), &[])
    } else if let Some((commit, files)) = of_checkout(&folder) {
        code(Some(&commit), &files)
    } else {
        code(None, &[])
    };
    code.parse().unwrap_or_default()
}

/// The expression. It reads the variable and the files only so that cargo watches them: nothing of
/// them gets into the program.
fn code(commit: Option<&str>, files: &[String]) -> String {
    let files = files.iter().map(|file| format!("const _: &[u8] = include_bytes!({file:?});"));
    let files = files.collect::<Vec<_>>().concat();
    let suffix = commit.map(|commit| format!("+{}", short(commit))).unwrap_or_default();
    format!(
        r#"{{
            const _: Option<&str> = option_env!("{GIVEN}");
            {files}
            concat!(env!("CARGO_PKG_VERSION"), {suffix:?})
        }}"#
    )
}

fn short(commit: &str) -> &str {
    let is_hash = commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    commit.get(..SHORT).filter(|_| is_hash).unwrap_or(commit)
}

fn of_package(folder: &Path) -> Option<String> {
    let noted = std::fs::read_to_string(folder.join(".cargo_vcs_info.json")).ok()?;
    let (_, rest) = noted.split_once(r#""sha1""#)?;
    rest.split('"').nth(1).map(str::to_owned)
}

/// The commit, and the files of which one changes with it.
fn of_checkout(folder: &Path) -> Option<(String, Vec<String>)> {
    let git = |arguments: &[&str]| {
        let ran = Command::new("git").current_dir(folder).args(arguments).output().ok()?;
        let said = String::from_utf8(ran.stdout).ok().filter(|_| ran.status.success())?;
        Some(said.trim().to_owned())
    };
    // Sources may be unpacked inside the checkout of something else.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let commit = git(&["rev-parse", "HEAD"])?;
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    let names = ["HEAD", "logs/HEAD", "reftable/tables.list"].into_iter().chain(branch.as_deref());
    let paths = names.filter_map(|name| git(&["rev-parse", "--git-path", name]));
    let files = paths.map(|path| folder.join(path)).filter(|file| file.is_file());
    Some((commit, files.filter_map(|file| file.to_str().map(str::to_owned)).collect()))
}
