//! Runs the test suite of the Python client.

use std::process::Command;

use dsync_harness::process::ports::Ports;
use dsync_harness::process::{Dev, binaries};
use dsync_harness::source::root;

#[test]
fn the_python_client_passes_its_tests() {
    let dev = Dev::start();
    // These ports are for the nodes that the Python tests start themselves.
    let mut ports = Ports::claim();
    let folder = root().join("shared/python");
    let output = Command::new("python3")
        .arg("tests/run.py")
        // Allow cached bytecode, because compiling the client takes half of a worker's startup
        // time.
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .env("PYTHONPYCACHEPREFIX", concat!(env!("CARGO_TARGET_TMPDIR"), "/pycache"))
        .current_dir(&folder)
        .env("PYTHONPATH", folder.join("src"))
        .env("DSYNC_NODES", [&*dev.lock, &*dev.queue, &*dev.cache].join(","))
        .env("DSYNC_DSD", binaries::dsd())
        .env("DSYNC_DSCTL", binaries::dsctl())
        .env("DSYNC_PORT", ports.take().to_string())
        .env("DSYNC_SECOND_PORT", ports.take().to_string())
        .output()
        .unwrap();
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}
