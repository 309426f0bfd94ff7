use dsync_core::config::{EnvFile, EnvLine};
use dsync_core::problem::CheckId;

use super::*;

fn file(name: &str, lines: &[(&str, &str)]) -> NodeFile {
    let lines = lines.iter().enumerate().map(|(at, (key, value))| EnvLine {
        number: at + 1,
        key: (*key).to_owned(),
        value: (*value).to_owned(),
    });
    let file = EnvFile { name: name.to_owned(), lines: lines.collect() };
    NodeFile { file, ..NodeFile::default() }
}

fn lock(number: u16, peers: &str) -> NodeFile {
    let id = format!("lock-{number}");
    let port = format!("800{number}");
    file(
        &format!("envs/lock_node{number}.env"),
        &[("NODE_ID", &id), ("NODE_PORT", &port), ("PEER_ADDRESSES", peers)],
    )
}

fn three_valid_files() -> Vec<NodeFile> {
    let at = |n: u16| format!("127.0.0.1:800{n}");
    vec![
        lock(1, &format!("{},{}", at(2), at(3))),
        lock(2, &format!("{},{}", at(1), at(3))),
        lock(3, &format!("{},{}", at(1), at(2))),
    ]
}

#[track_caller]
fn assert_root_cause(files: Vec<NodeFile>, verdict: Verdict, id: CheckId, says: &str) {
    let report = check_files(files, "machine");
    let root = report.root_cause.clone().unwrap_or_else(|| panic!("{report:#?}"));
    assert_eq!((report.verdict, root.id), (verdict, id), "{report:#?}");
    let check = report.checks.iter().find(|check| check.id == id).unwrap();
    let text = format!("{} {}", check.summary, check.evidence.join(" "));
    assert!(text.contains(says), "{text}");
}

#[test]
fn valid_node_files_are_healthy() {
    let report = check_files(three_valid_files(), "machine");
    assert!(report.is_healthy(), "{report:#?}");
}

#[test]
fn each_mistake_is_reported_with_its_location() {
    let change = |change: &dyn Fn(&mut Vec<NodeFile>)| {
        let mut files = three_valid_files();
        change(&mut files);
        files
    };
    let set = |file: &mut NodeFile, key: &str, value: &str| {
        file.file.lines.iter_mut().find(|line| line.key == key).unwrap().value = value.to_owned();
    };
    let port = change(&|files| set(&mut files[0], "NODE_PORT", "none"));
    assert_root_cause(port, Verdict::Failed, CheckId::FilesValid, "envs/lock_node1.env:2: ");
    let key = change(&|files| files[1].file.lines[2].key = "PEER_ADRESSES".to_owned());
    assert_root_cause(key, Verdict::Failed, CheckId::FilesValid, "PEER_ADRESSES");
    let id = change(&|files| set(&mut files[2], "NODE_ID", "lock-1"));
    assert_root_cause(
        id,
        Verdict::Failed,
        CheckId::FileNodeIds,
        "envs/lock_node1.env and envs/lock_node3.env",
    );
    let same = change(&|files| set(&mut files[2], "NODE_PORT", "8001"));
    assert_root_cause(same, Verdict::Failed, CheckId::FileAddresses, "127.0.0.1:8001");
    let one_way = change(&|files| set(&mut files[2], "PEER_ADDRESSES", "127.0.0.1:8001"));
    assert_root_cause(
        one_way,
        Verdict::Degraded,
        CheckId::FilePeerLists,
        "lock-3 does not have lock-2",
    );
    let marked = change(&|files| files[0].marked = true);
    assert_root_cause(marked, Verdict::Degraded, CheckId::FileEncoding, "envs/lock_node1.env:1");
    let windows = change(&|files| files[0].carriage_return = Some(4));
    assert_root_cause(windows, Verdict::Degraded, CheckId::FileEncoding, "envs/lock_node1.env:4");
    let spaces = "127.0.0.1:8002, 127.0.0.1:8003";
    let spaces = change(&|files| set(&mut files[0], "PEER_ADDRESSES", spaces));
    assert_root_cause(spaces, Verdict::Degraded, CheckId::SpacesInLists, "envs/lock_node1.env:3");
}

#[test]
fn a_wrong_port_in_a_list_is_replaced() {
    let mut files = three_valid_files();
    files[2].file.lines[2].value = "127.0.0.1:8001,127.0.0.1:8012".to_owned();
    let fix = check_files(files, "machine").root_cause.unwrap().fix;
    let right =
        "replace 127.0.0.1:8012 with 127.0.0.1:8002 in PEER_ADDRESSES in envs/lock_node3.env";
    assert_eq!(fix, right);
}

#[test]
fn peer_of_another_role_fails_the_file_check() {
    let mut files = three_valid_files();
    files.push(file("q.env", &[("NODE_TYPE", "queue"), ("NODE_ID", "q"), ("NODE_PORT", "9001")]));
    let peers = "127.0.0.1:8002,127.0.0.1:8003,127.0.0.1:9001";
    files[0].file.lines[2].value = peers.to_owned();
    assert_root_cause(files, Verdict::Failed, CheckId::FilePeerLists, "lock-1 has a queue node");
}
