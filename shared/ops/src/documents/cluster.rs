//! Documents about all nodes that only `dsctl` prints.

use super::Document;

/// Of `cluster wait`.
pub fn waited(goal: &str, found: &str, waited_ms: u64) -> Document {
    let fields = object!({"goal": goal, "found": found, "waited_ms": waited_ms});
    Document::new("ClusterWait", fields)
}
