//! Tests a client that `openapi-python-client` generates from `openapi.json`.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::Command;

use dsync_harness::process::Dev;
use dsync_harness::process::web::ask;
use dsync_harness::source::root;

/// Runs a program from the generator's Python environment in `folder`, and returns its output.
pub(super) fn run(folder: &Path, program: &str, arguments: &[&OsStr]) -> String {
    let printed = |command: &mut Command| {
        let output = command.current_dir(folder).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "{command:?}: {text}");
        text
    };
    let installed = printed(Command::new(root().join("tests/scripts/servers")).arg("openapi"));
    let bin = Path::new(installed.lines().next().unwrap());
    let mut command = Command::new(bin.canonicalize().unwrap().join(program));
    // Clear the environment, so that the developer's proxy settings do not apply.
    command.args(arguments).env_clear().env("PATH", bin).env("PYTHONPATH", folder);
    printed(command.env("PYTHONDONTWRITEBYTECODE", "1"))
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_generated_client_takes_a_lock_works_a_queue_and_uses_the_cache() {
        let dev = Dev::start();
        let folder = tempfile::tempdir().unwrap();
        let contract = ask(&dev.lock, "GET /v1/openapi.json", b"").await;
        fs::write(folder.path().join("openapi.json"), contract.body).unwrap();
        let generate =
            "generate --path openapi.json --meta none --output-path client --fail-on-warning";
        let generate: Vec<_> = generate.split(' ').map(OsStr::new).collect();
        run(folder.path(), "openapi-python-client", &generate);
        let script = root().join("tests/suites/openapi/generated_client.py");
        let printed = run(folder.path(), "python", &[script.as_os_str(), OsStr::new(&dev.lock)]);
        assert_eq!(printed, "locks\nqueues\ncache\n");
    }
}
