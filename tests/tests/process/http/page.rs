//! The page, in a real browser. The tests are in `tests/page`, and start their own nodes.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::process::Command;

use dsync_tests::process::binaries;
use dsync_tests::source::root;

fn passes(class: &str) {
    let mut command = Command::new("python3");
    command.current_dir(root().join("tests/page")).args(["-B", "-m", "unittest"]);
    command.env("DSYNC_PROGRAMS", binaries::dsd().parent().unwrap());
    let output = command.arg(format!("test_page.{class}")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn every_view_shows_what_is_there() {
    passes("Views");
}

#[test]
fn long_lists_are_paged_searched_and_grouped() {
    passes("Lists");
}

#[test]
fn every_act_asks_once_and_is_one_call() {
    passes("Acts");
}

#[test]
fn markup_stays_text_and_all_can_use_it() {
    passes("Texts");
}

#[test]
fn it_says_when_its_node_is_gone() {
    passes("Failures");
}

#[test]
fn a_closed_cluster_wants_a_token() {
    passes("Closed");
}
