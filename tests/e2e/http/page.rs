//! Tests the web page in a real browser. The tests are in `tests/suites/page`, and start their own
//! nodes.

use std::process::Command;

use dsync_harness::process::binaries;
use dsync_harness::source::root;

fn run_browser_tests(class: &str) {
    let mut command = Command::new("python3");
    command.current_dir(root().join("tests/suites/page")).args(["-B", "-m", "unittest"]);
    command.env("DSYNC_PROGRAMS", binaries::dsd().parent().unwrap());
    let output = command.arg(class).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn the_page_lists_stuck_work_and_can_unblock_it() {
    run_browser_tests("test_work.Stuck");
}

mod long {
    use super::*;

    #[test]
    fn long_lists_are_paged_searched_and_grouped() {
        run_browser_tests("test_page.Lists");
    }

    #[test]
    fn it_says_when_the_node_that_serves_the_page_is_down() {
        run_browser_tests("test_page.Failures");
    }

    #[test]
    fn figures_come_first_on_the_page_and_suggested_fixes_are_collapsed() {
        run_browser_tests("test_work.Findings");
    }

    #[test]
    fn the_page_shows_the_current_locks_jobs_and_keys() {
        run_browser_tests("test_page.Views");
    }

    #[test]
    fn each_page_action_asks_for_confirmation_once_and_makes_one_call() {
        run_browser_tests("test_page.Acts");
    }

    #[test]
    fn the_page_escapes_user_markup_and_is_accessible() {
        run_browser_tests("test_page.Texts");
    }

    #[test]
    fn a_closed_cluster_requires_a_token_for_the_page() {
        run_browser_tests("test_page.Closed");
    }

    #[test]
    fn the_page_shows_the_failure_cause_kind_and_latest_payload_of_jobs() {
        run_browser_tests("test_work.Jobs");
    }
}
