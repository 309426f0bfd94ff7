//! Replays the saved fuzzing corpus against every parser of external input.

use std::collections::BTreeSet;
use std::fs;
use std::panic::catch_unwind;

use dsync_harness::fuzz::{Meter, TARGETS, corpus};

mod seeds;

#[global_allocator]
static MEMORY: Meter = Meter;

/// Maximum total size of the corpus, in bytes.
const CORPUS_MAX: usize = 200_000;

#[test]
fn every_fuzz_target_handles_its_corpus_without_panic_or_excess_memory() {
    let mut failed = Vec::new();
    let mut size = 0;
    for target in TARGETS {
        let folder = corpus().join(target.name);
        let files = fs::read_dir(&folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display()));
        let mut count = 0;
        for file in files {
            let path = file.unwrap().path();
            let bytes = fs::read(&path).unwrap();
            (count, size) = (count + 1, size + bytes.len());
            let cost = catch_unwind(|| target.run(&bytes)).ok();
            if !cost.is_some_and(|cost| cost.has_fair_memory()) {
                failed.push(format!("{}: {cost:?}", path.display()));
            }
        }
        assert!(count > 0, "{} is empty", folder.display());
    }
    assert!(failed.is_empty(), "what was said of each is above:\n{}", failed.join("\n"));
    assert!(size <= CORPUS_MAX, "the corpus has {size} bytes, the limit is {CORPUS_MAX}");
}

/// A message that is added to the golden snapshots must be added to the corpus too.
#[test]
fn the_corpus_has_every_seed() {
    let write = std::env::var_os("FUZZ_SEEDS").is_some_and(|how| how == "write");
    let mut missing = BTreeSet::new();
    for (target, name, bytes) in seeds::all() {
        let path = corpus().join(target).join(name);
        if path.exists() {
            continue;
        }
        if write {
            fs::create_dir_all(corpus().join(target)).unwrap();
            fs::write(path, bytes).unwrap();
        } else {
            missing.insert(path.display().to_string());
        }
    }
    assert!(missing.is_empty(), "run this test with FUZZ_SEEDS=write, which makes {missing:#?}");
}
