//! Tests `dsd healthcheck` against mock servers at a node's port. The end-to-end tests cover a
//! real node.
//!
//! Because this package has an integration test, `cargo nextest run` builds `dsd` for all tests.
#![expect(clippy::unwrap_used, reason = "the helpers of these tests fail as the tests do")]

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::thread;

use dsync::preamble::Greeting;
use dsync_core::node::Role;
use socket2::{Domain, Socket, Type};

/// Runs a health check of `node-1` at `port`, and returns its exit code and stderr.
fn run_healthcheck(port: u16, args: &[&str], environment: &[(&str, &str)]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dsd"));
    command.arg("healthcheck").args(args).env_clear();
    command.env("NODE_ID", "node-1").env("NODE_PORT", port.to_string());
    command.envs(environment.iter().copied());
    let output = command.output().unwrap();
    assert!(output.stdout.is_empty());
    (output.status.code().unwrap_or(-1), String::from_utf8(output.stderr).unwrap())
}

/// Starts a server that replies to one connection with `bytes` and closes it. Returns its port, and
/// a thread that yields the request.
fn serve_once(bytes: Vec<u8>) -> (u16, thread::JoinHandle<Vec<u8>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let thread = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut asked = vec![0; 512];
        let count = stream.read(&mut asked).unwrap();
        stream.write_all(&bytes).unwrap();
        asked.truncate(count);
        asked
    });
    (port, thread)
}

fn handshake_reply(id: &str) -> Vec<u8> {
    let greeting = Greeting {
        id: id.to_owned(),
        role: Role::Lock,
        cluster: None,
        proto: (1, 1),
        version: "0.1.0".to_owned(),
    };
    greeting.encode().unwrap().into_bytes()
}

#[test]
fn a_node_that_completes_the_handshake_is_alive() {
    for host in ["127.0.0.1", "0.0.0.0", "localhost"] {
        let (port, thread) = serve_once(handshake_reply("node-1"));
        assert_eq!(
            run_healthcheck(port, &[], &[("NODE_HOST", host)]),
            (0, String::new()),
            "{host}"
        );
        let asked = String::from_utf8(thread.join().unwrap()).unwrap();
        assert!(asked.starts_with("DSYNC/1 plane=client id=healthcheck ver="), "{asked}");
        assert!(asked.ends_with("\r\n"), "{asked:?}");
    }
}

#[test]
fn healthcheck_fails_if_another_node_answers() {
    let (port, thread) = serve_once(handshake_reply("node-2"));
    let (code, stderr) = run_healthcheck(port, &[], &[]);
    assert_eq!(code, 1);
    assert!(stderr.contains("node node-2 answers instead of node-1"), "{stderr}");
    thread.join().unwrap();
}

#[test]
fn a_node_that_answers_only_the_handshake_is_not_ready() {
    let (port, thread) = serve_once(handshake_reply("node-1"));
    let (code, stderr) = run_healthcheck(port, &["--ready"], &[]);
    assert_eq!(code, 1);
    assert!(stderr.contains("the node accepts connections but does not answer"), "{stderr}");
    thread.join().unwrap();
}

#[test]
fn healthcheck_distinguishes_a_closed_port_from_a_foreign_server() {
    // Bound, so that nobody else gets the port, but not listening.
    let bound = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    bound.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let port = bound.local_addr().unwrap().as_socket().unwrap().port();
    let (code, stderr) = run_healthcheck(port, &[], &[]);
    assert_eq!(code, 1);
    assert!(stderr.contains("connection refused"), "{stderr}");
    let (port, thread) = serve_once(b"-ERR unknown command\r\n".to_vec());
    let (code, stderr) = run_healthcheck(port, &[], &[]);
    assert_eq!(code, 1);
    assert!(stderr.contains("Redis answers at this address"), "{stderr}");
    thread.join().unwrap();
}

#[test]
fn an_invalid_configuration_exits_78() {
    let (code, stderr) = run_healthcheck(1, &["--env-file", "none.env"], &[("NODE_HOST", "a:1")]);
    assert_eq!(code, 78);
    assert!(stderr.contains("2 problems"), "{stderr}");
}
