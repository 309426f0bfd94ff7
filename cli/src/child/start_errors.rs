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
use crate::settings::process_vars;

#[expect(clippy::wildcard_enum_match_arm, reason = "every other kind ends the same way")]
pub(super) fn cannot_start(program: &OsStr, error: &io::Error) -> Failure {
    if error.raw_os_error() == Some(system::TOO_LATE) {
        let text = "the lease was over before the command could start";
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
    let failure = Failure::new(Code::InvalidArgument, message).named("run_failed").exit(exit);
    let missing = (exit == Exit::NoSuchCommand).then(|| file_of(program)).flatten();
    match missing.and_then(|script| without_interpreter(&script)) {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

/// The file that a command means, found as the system finds it.
fn file_of(program: &OsStr) -> Option<PathBuf> {
    let program = Path::new(program);
    if program.components().count() > 1 {
        return program.is_file().then(|| program.to_owned());
    }
    let folders = process_vars("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// Why a script that exists cannot run: the system says of the program in its first line, too, that
/// there is no such file.
fn without_interpreter(script: &Path) -> Option<String> {
    let mut beginning = Vec::new();
    File::open(script).ok()?.take(256).read_to_end(&mut beginning).ok()?;
    let line = beginning.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let script = script.display();
    if line.ends_with(b"\r") {
        return Some(format!(
            "its lines end as on Windows, so the program in its first line is not found: correct \
             them with `sed -i 's/\\r$//' {script}`"
        ));
    }
    let program = String::from_utf8_lossy(line);
    let program = program.split_whitespace().next()?;
    Some(format!("{script} is there, but not {program}, which its first line names"))
}
