//! Runs the reader that `DSYNC_FUZZ` names.
#![no_main]

use std::sync::LazyLock;

use dsync_harness::fuzz::{Meter, TARGETS, Target};

#[global_allocator]
static MEMORY: Meter = Meter;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("DSYNC_FUZZ").expect("DSYNC_FUZZ names a reader");
    TARGETS
        .iter()
        .find(|target| target.name == name)
        .expect("tests/suites/fuzz/run lists the readers")
});

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let cost = TARGET.run(bytes);
    assert!(cost.has_fair_memory() && cost.has_fair_time(), "{cost:?}");
});
