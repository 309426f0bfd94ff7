//! The tables of commands and routes in `docs/reference/commands.md` are made from the programs.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;

use dsync_tests::process::Dev;
use dsync_tests::process::web::ask;
use dsync_tests::source::root;
use serde_json::Value;

use super::guides::{commands, flags_in_help};
use super::readme::subcommands;
use super::transcript::Terminal;

const PAGE: &str = "docs/reference/commands.md";

#[tokio::test]
async fn the_reference_is_that_of_the_programs() {
    let contract = ask(&Dev::start().lock, "GET /v1/openapi.json", b"").await;
    let page = fs::read_to_string(root().join(PAGE)).unwrap();
    let made = with_rows(&page, "| command | flags | description |", &command_rows());
    let made = with_rows(
        &made,
        "| route | parameters | description |",
        &route_rows(&contract.expect(200)),
    );
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(root().join(PAGE), made).unwrap();
        return;
    }
    let differing: Vec<_> = made.lines().filter(|row| !page.contains(row)).collect();
    assert!(made == page, "{PAGE} is out of date; UPDATE_GOLDEN=1 rewrites it: {differing:#?}");
}

/// The page with other rows in the table that has this heading.
fn with_rows(page: &str, heading: &str, rows: &[String]) -> String {
    let (before, table) = page.split_once(heading).unwrap();
    let (_, after) = table.split_once("\n\n").unwrap();
    format!("{before}{heading}\n|---|---|---|\n{}\n\n{after}", rows.join("\n"))
}

fn row(name: &str, options: impl Iterator<Item = String>, description: &str) -> String {
    let options: Vec<_> = options.map(|option| format!("`{option}`")).collect();
    format!("| `{name}` | {} | {description} |", options.join(" "))
}

fn command_rows() -> Vec<String> {
    let terminal = Terminal::new();
    let all = subcommands(&terminal, "").into_iter().flat_map(|noun| commands(&terminal, &noun));
    let of = |command: String| {
        let (_, help) = terminal.run(&format!("dsctl {command} --help"));
        // An example, the description, and later the usage.
        let mut paragraphs =
            help.split("\n\n").map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
        let description = paragraphs.nth(1).unwrap();
        let usage = paragraphs
            .find_map(|text| Some(text.strip_prefix("Usage: dsctl ")?.replace(" [OPTIONS]", "")));
        let usage = usage.unwrap();
        let flags = flags_in_help(&help)
            .into_iter()
            .filter(|flag| flag.starts_with("--") && !usage.contains(flag));
        row(&usage.replace(['<', '>'], "").replace('|', "\\|"), flags, &description)
    };
    all.map(of).collect()
}

fn route_rows(contract: &Value) -> Vec<String> {
    let mut rows = Vec::new();
    for (path, methods) in contract["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let parameters = operation["parameters"].as_array().unwrap().iter();
            let own = parameters.filter(|one| one["in"] == "query");
            let names = own.map(|one| one["name"].as_str().unwrap().to_owned());
            let route = format!("{} {}", method.to_uppercase(), path);
            rows.push((path, row(&route, names, operation["summary"].as_str().unwrap())));
        }
    }
    rows.sort();
    rows.into_iter().map(|(_, row)| row).collect()
}
