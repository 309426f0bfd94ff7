//! Checks the recorder of the cache's log, which otherwise runs only for a release.

use dsync_core::cache::machine::BackingMachine;
use dsync_core::compat::format::Format;
use dsync_harness::released::cache::Values;
use dsync_harness::released::{record, replay};

#[test]
fn a_log_of_the_latest_format_covers_everything_and_replays() {
    let log = record::<Values>(1, Format::LATEST, 40).unwrap();
    for restored in [false, true] {
        replay::<BackingMachine>(&log, restored).unwrap();
    }
}
