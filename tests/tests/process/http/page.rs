//! The page, in a real browser. The tests are in `tests/suites/page`, and start their own nodes.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::process::Command;

use dsync_tests::process::binaries;
use dsync_tests::source::root;

fn passes(class: &str) {
    let mut command = Command::new("python3");
    command.current_dir(root().join("tests/suites/page")).args(["-B", "-m", "unittest"]);
    command.env("DSYNC_PROGRAMS", binaries::dsd().parent().unwrap());
    let output = command.arg(class).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn every_view_shows_what_is_there() {
    passes("test_page.Views");
}

#[test]
fn long_lists_are_paged_searched_and_grouped() {
    passes("test_page.Lists");
}

#[test]
fn every_act_asks_once_and_is_one_call() {
    passes("test_page.Acts");
}

#[test]
fn markup_stays_text_and_all_can_use_it() {
    passes("test_page.Texts");
}

#[test]
fn it_says_when_its_node_is_gone() {
    passes("test_page.Failures");
}

#[test]
fn a_closed_cluster_wants_a_token() {
    passes("test_page.Closed");
}

#[test]
fn what_is_stuck_is_listed_and_can_be_freed() {
    passes("test_work.Stuck");
}

#[test]
fn figures_come_first_and_fixes_are_folded() {
    passes("test_work.Findings");
}

#[test]
fn jobs_show_their_cause_their_kind_and_their_latest_payload() {
    passes("test_work.Jobs");
}
