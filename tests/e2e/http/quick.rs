//! Runs the quick starts of `docs/clients/quick-starts.md` as written.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::{fs, thread};

use dsync_harness::process::{Dev, binaries};
use dsync_harness::source::root;
use parking_lot::Mutex;
use serde_json::{Value, json};

/// A job id with the characters that are special in a URL, in JSON or in a shell.
const ODD_ID: &str = r#"ann+news@example.org&a=%41#?/../\n"'$é:1"#;

/// Returns the code block in `language` under `heading`.
fn code_block(heading: &str, language: &str) -> String {
    let page = fs::read_to_string(root().join("docs/clients/quick-starts.md")).unwrap();
    let (_, section) = page.split_once(&format!("\n## {heading}\n")).unwrap();
    let (_, code) = section.split_once(&format!("```{language}\n")).unwrap();
    code.split_once("\n```").unwrap().0.to_owned()
}

/// Runs a quick start against the test's nodes instead of the default ports, and returns its
/// output.
fn run_quick_start(
    heading: &str,
    language: &str,
    file: &str,
    program: &str,
    options: &[&str],
) -> String {
    let dev = Dev::start();
    let code = code_block(heading, language);
    assert!(code.contains("localhost:8001"), "{code}");
    assert!(code.lines().count() <= 14, "{heading} is no quick start any more");
    let folder = tempfile::TempDir::new().unwrap();
    let code = code.replace("localhost:8001", &dev.lock);
    let start = |code: &str| {
        fs::write(folder.path().join(file), code).unwrap();
        let mut command = Command::new(program);
        command.args(options).arg(file).current_dir(&folder);
        let output = command.env("PYTHONPATH", root().join("shared/python/src")).output().unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.success(), said)
    };
    let (done, said) = start(&code);
    assert!(done, "{heading}: {said}");
    let dsctl = |line: &str| {
        let mut command = Command::new(binaries::dsctl());
        // The developer's own context would add its token.
        command.env("XDG_CONFIG_HOME", folder.path());
        let output = command.args(["-e", &dev.lock]).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    // The example must also handle a job id with special characters.
    if code.contains("mails") {
        dsctl(&format!("queue push mails odd --priority 9 --id {ODD_ID}"));
        let (done, said) = start(&code);
        assert!(done && said.contains("odd"), "{heading}: {said}");
        let stats: Value = serde_json::from_str(&dsctl("queue stats mails -o json")).unwrap();
        assert_eq!(stats.get("leased"), Some(&json!(0)), "{heading}: {stats}");
    }
    // While another client holds the lock, the example must fail and must not claim to hold it.
    let wait = "&wait=20s";
    if code.contains(wait) {
        dsctl("lock acquire deploy --ttl 10m --wait 30s");
        // Without a wait the request is refused. With a wait it may get a ticket, which is not a
        // grant.
        for other_wait in ["", "&wait=1s&poll=0s"] {
            let (done, said) = start(&code.replace(wait, other_wait));
            assert!(!done && !said.contains("nobody else deploys"), "{heading}: {said}");
        }
    }
    said
}

/// Returns the commands that run the demos of the Go and Node clients against these addresses.
pub(super) fn client_demo_commands(addresses: &str) -> [Command; 2] {
    let code = code_block("Go and Node", "sh").replace("localhost:8001", addresses);
    let (go, node) = code.split_once('\n').unwrap();
    [(go, "go"), (node, "node20")].map(|(line, package)| {
        let (program, arguments) = line.split_once(' ').unwrap();
        let mut command = Command::new(binaries::run_installer("servers", package).join(program));
        command.args(arguments.split(' ')).current_dir(root());
        command
    })
}

/// Relays connections to a node. Returns the relay's address, and a buffer of all bytes that
/// clients send through it.
fn recording_relay(node: String) -> (String, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let recording = Arc::<Mutex<Vec<u8>>>::default();
    let shared = Arc::clone(&recording);
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut node = TcpStream::connect(&node).unwrap();
            let mut from = node.try_clone().unwrap();
            let mut to = client.try_clone().unwrap();
            thread::spawn(move || io::copy(&mut from, &mut to));
            let recording = Arc::clone(&shared);
            thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(length @ 1..) = client.read(&mut buffer) {
                    let bytes = buffer.get(..length).unwrap();
                    recording.lock().extend(bytes);
                    node.write_all(bytes).unwrap();
                }
            });
        }
    });
    (address, recording)
}

#[test]
fn java_quick_start_works() {
    let said = run_quick_start("Java", "java", "Quick.java", "java", &[]);
    assert!(said.contains("token"), "{said}");
}

mod long {
    use super::*;

    #[test]
    fn curl_quick_start_works() {
        let said = run_quick_start("curl", "sh", "quick.sh", "sh", &["-eu"]);
        assert!(said.contains("hello ann") && said.contains("ada"), "{said}");
    }

    #[test]
    fn python_quick_start_works() {
        let said = run_quick_start("Python", "python", "quick.py", "python3", &[]);
        assert!(said.contains("hello ann"), "{said}");
    }

    #[test]
    fn go_and_node_demos_work_and_mark_follow_up_pushes() {
        let dev = Dev::start();
        let (address, recording) = recording_relay(dev.lock.clone());
        for mut demo in client_demo_commands(&address) {
            let mut push = Command::new("sh");
            push.args(["-c", r#"printf 'binary\377' | "$0" -e "$1" queue push greetings -"#]);
            assert!(push.arg(binaries::dsctl()).arg(&dev.lock).output().unwrap().status.success());

            let output = demo.output().unwrap();
            let said = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success(), "{demo:?}: {output:?}");
            for line in ["fencing token", "binary\u{fffd}", "hello ann"] {
                assert!(said.contains(line), "{demo:?}: {said}");
            }

            // Only the pushes that the job handler makes may have the `Dsync-Follow-Up` header.
            let sent = String::from_utf8(std::mem::take(&mut *recording.lock())).unwrap();
            let pushes: BTreeSet<_> = sent
                .split("POST /v1/")
                .filter_map(|request| request.strip_prefix("queue/push-batch/")?.split_once(' '))
                .map(|(queue, rest)| (queue, rest.contains("Dsync-Follow-Up: true")))
                .collect();
            assert_eq!(pushes, [("greeted", true), ("greetings", false)].into(), "{demo:?}");
            // A lock that is granted at once has its whole lease.
            assert_eq!(sent.matches("POST /v1/lock/").count(), 2, "{demo:?}: {sent}");
        }
    }
}
