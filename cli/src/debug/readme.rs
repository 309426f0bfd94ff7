//! The text that explains the content of an archive.

use std::fmt::Write as _;

use dsync_core::logs::mask;

use super::collect::Collected;

/// The description of each file.
const FILES: &str = "versions.json               versions of dsctl and of every node
doctor.json                 findings of `dsctl doctor cluster health --no-write`
nodes/NODE/info.json        a node's state, peers, and settings with their sources
nodes/NODE/raft.json        its Raft status
nodes/NODE/around.json      the state of its machine, and of the Redis that it uses
nodes/NODE/log.jsonl        the last lines of its log, one JSON document per line
nodes/NODE/events.jsonl     its events, which reach further back
queues.json, ring.json      the counts of every queue, and which node is in charge of which queue
cache.json                  the nodes that form the cache
cache-stats.json            the statistics of every cache node
";

/// Returns the README of a bundle. `at` is the time at which the collection started.
pub(super) fn readme_text(collected: &Collected, at: &str) -> String {
    let mut text = format!(
        "`dsctl debug bundle` collected these files from a dsync cluster at {at}, for \
         troubleshooting.\n\n{FILES}\nThe bundle contains no job payloads, job ids, cache keys or \
         cached values.\nErrors of jobs are reduced to their class.\nIt does contain addresses, \
         and the names of locks, queues, schedules, clients and nodes.\n\
         Passwords, secrets and tokens are masked: ****\n\nNodes: {}\n",
        collected.nodes.join(", ")
    );
    if !collected.missing.is_empty() {
        text.push_str("\nMissing:\n");
    }
    for (what, why) in &collected.missing {
        // Writing to a String cannot fail.
        writeln!(text, "- {what}: {}", mask(why)).unwrap_or_default();
    }
    text
}
