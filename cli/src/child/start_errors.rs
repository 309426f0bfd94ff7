//! Explains why a command could not be started.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use dsync_core::Code;
use rustix::io::Errno;

use super::system;
use crate::error::Failure;
use crate::exit::Exit;
use crate::settings::read_env_var;

#[expect(clippy::wildcard_enum_match_arm, reason = "every other kind ends the same way")]
pub(super) fn start_failure(program: &OsStr, error: &io::Error) -> Failure {
    if error.raw_os_error() == Some(system::TOO_LATE) {
        let text = "the lease expired before the command could start";
        return Failure::new(Code::SessionExpired, text)
            .hint("the machine may have been suspended");
    }
    let exit = match error.kind() {
        io::ErrorKind::NotFound => Exit::NoSuchCommand,
        io::ErrorKind::PermissionDenied | io::ErrorKind::IsADirectory => Exit::NotExecutable,
        _ if error.raw_os_error() == Some(Errno::NOEXEC.raw_os_error()) => Exit::NotExecutable,
        _ => Exit::RunFailed,
    };
    let message = format!("cannot run {}: {error}", program.to_string_lossy());
    let failure = Failure::new(Code::InvalidArgument, message)
        .with_error_name("run_failed")
        .with_exit_code(exit);
    let missing = (exit == Exit::NoSuchCommand).then(|| resolve_program(program)).flatten();
    match missing.and_then(|script| missing_interpreter_hint(&script)) {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

/// Resolves a program name to a file, searching `PATH` unless the name includes a directory.
fn resolve_program(program: &OsStr) -> Option<PathBuf> {
    let program = Path::new(program);
    if program.components().count() > 1 {
        return program.is_file().then(|| program.to_owned());
    }
    let folders = read_env_var("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// Returns a hint for a script that exists but fails with "no such file". The kernel also returns
/// that error if the interpreter in the `#!` line is missing.
fn missing_interpreter_hint(script: &Path) -> Option<String> {
    let mut beginning = Vec::new();
    File::open(script).ok()?.take(256).read_to_end(&mut beginning).ok()?;
    let line = beginning.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let script = script.display();
    if line.ends_with(b"\r") {
        return Some(format!(
            "the script has Windows line endings, so its interpreter was not found: fix \
             them with `sed -i 's/\\r$//' {script}`"
        ));
    }
    let program = String::from_utf8_lossy(line);
    let program = program.split_whitespace().next()?;
    Some(format!("{script} exists, but its interpreter {program} was not found: check the #! line"))
}
