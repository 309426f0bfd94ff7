//! Measures a queue with a large backlog: `queue_backlog redis|raft [JOBS] [SECONDS]`.
//!
//! Run by `tests/bench ready`, in a release build. Each run has a cluster (and a Redis) of its own,
//! and prints one line per figure.

mod deployment;
mod load;
mod ready;

use deployment::Store;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let word = |at: usize| arguments.get(at).map(String::as_str);
    let number = |at: usize, default: usize| {
        word(at).map_or(default, |text| text.parse().expect("a whole number"))
    };
    let store = match word(0) {
        Some("redis") => Store::Redis,
        Some("raft") => Store::Raft,
        _ => panic!("usage: queue_backlog redis|raft [JOBS] [SECONDS]"),
    };
    ready::run(store, number(1, 1_000_000), number(2, 5)).await;
}
