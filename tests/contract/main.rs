//! Checks every client against the rules in docs/reference/guarantees.md, with real nodes, faults
//! and load balancers.
//!
//! `list.rs` has the scenarios, and `rules` what happens in them. All clients play a scenario side by
//! side on one cluster; those on cache nodes are for the Redis protocol alone. A new client needs a
//! file in `drivers`, and a variant in `client.rs`.
//!
//! | variable | effect |
//! |---|---|
//! | `DSYNC_CONTRACT=all` | all scenarios, and not only the sample |
//! | `DSYNC_CONTRACT_CLIENTS=Go,Node` | only these columns of the table |
//! | `DSYNC_TEST_PROGRAMS=FOLDER` | another `dsd` and `dsctl`, such as those of a release |
//! | `DSYNC_TEST_PYTHON=FOLDER` | another Python client: the folder that has `dsync_client` |
//!
//! This program has its own `main`, because its tests come from a list, and because it is also the
//! driver of the Rust library.

mod cell;
mod client;
mod driver;
mod drivers;
mod front;
mod list;
mod observer;
mod rules;
mod scenario;
mod table;
mod world;

use client::Client;
use dsync_harness::process::namespace::Namespace;
use scenario::Scenario;

const TABLE: &str = "recorded::the_table_of_promises_shows_these_scenarios";

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if let ["drive", step @ ..] = arguments.as_slice() {
        return runtime().block_on(drivers::rust::drive(step));
    }
    // Support the arguments that nextest and `cargo test` pass to a test program.
    let has = |flag| arguments.contains(&flag);
    let filter = arguments.iter().find(|word| !word.starts_with('-') && **word != "terse");
    let is_chosen = |name: &str| {
        let matches =
            |text: &&str| if has("--exact") { name == *text } else { name.contains(text) };
        !has("--ignored") && filter.is_none_or(matches)
    };
    let all = std::env::var("DSYNC_CONTRACT").is_ok_and(|which| which == "all");
    let scenarios =
        list::scenarios().into_iter().filter(|scenario| all || scenario.sample.is_some());
    let scenarios = scenarios.filter(|scenario| !Client::selected_for(scenario).is_empty());
    let tests = scenarios.map(|scenario| (scenario.title(), Some(scenario)));
    let tests = tests.chain([(TABLE.to_owned(), None)]);
    for (name, scenario) in tests.filter(|(name, _)| is_chosen(name)) {
        if has("--list") {
            println!("{name}: test");
            continue;
        }
        println!("running 1 test: {name}");
        scenario.map_or_else(table::check_readme_table, |scenario| run(&scenario));
    }
}

fn run(scenario: &Scenario) {
    if let Some(network) = Namespace::enter_as(&scenario.title()) {
        runtime().block_on(cell::play(scenario, &network));
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}
