//! Generates the reference pages for commands, routes and findings, and checks that they are
//! current.

use std::fs;

use dsync_doctor::catalog;
use dsync_harness::process::Dev;
use dsync_harness::process::web::ask;
use dsync_harness::source::root;
use serde_json::Value;

use super::guides::{flags_in_help, leaf_commands};
use super::readme::subcommands;
use super::transcript::Terminal;

#[tokio::test]
async fn the_generated_reference_pages_are_up_to_date() {
    let (_, codes) = Terminal::new().run("dsctl help exit-codes");
    let codes = codes.lines().skip(1).filter_map(|line| line.split_once(' '));
    let codes: Vec<_> =
        codes.map(|(code, meaning)| format!("| {code} | {} |", meaning.trim())).collect();
    let commands = command_rows().join("\n");
    let codes = codes.join("\n");
    let text = format!(
        "`dsctl COMMAND --help` explains each flag, with its default. `dsctl --help` has the global flags.\n\n\
         | command | flags | description |\n|---|---|---|\n{commands}\n\n\
         ## Exit codes\n\n| code | meaning |\n|---|---|\n{codes}\n"
    );
    assert_page_is_current("Commands", "dsctl --help", &text);

    let contract = ask(&Dev::start().lock, "GET /v1/openapi.json", b"").await;
    let routes = route_rows(&contract.expect(200)).join("\n");
    let text = format!(
        "That document has each parameter and answer, and [the guide](../clients/http.md) has examples.\n\n\
         | route | parameters | description |\n|---|---|---|\n{routes}\n"
    );
    assert_page_is_current("Routes", "/v1/openapi.json", &text);

    let sections =
        catalog().map(|it| format!("## {}\n\nChecks that {}. {}\n", it.id, it.title, it.page));
    assert_page_is_current(
        "Findings",
        "dsctl doctor explain",
        &sections.collect::<Vec<_>>().join("\n"),
    );
}

fn assert_page_is_current(title: &str, source: &str, text: &str) {
    let file = root().join(format!("docs/reference/{}.md", title.to_lowercase()));
    let made = format!("# {title}\n\nGenerated from `{source}`: do not edit it.\n\n{text}");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&file, &made).unwrap();
    }
    let page = fs::read_to_string(file).unwrap();
    let differing: Vec<_> = made.lines().filter(|row| !page.contains(row)).collect();
    assert!(made == page, "{title} is out of date; UPDATE_GOLDEN=1 rewrites it: {differing:#?}");
}

fn format_row(name: &str, options: impl Iterator<Item = String>, description: &str) -> String {
    let options: Vec<_> = options.map(|option| format!("`{option}`")).collect();
    format!("| `{name}` | {} | {description} |", options.join(" "))
}

fn command_rows() -> Vec<String> {
    let terminal = Terminal::new();
    let all =
        subcommands(&terminal, "").into_iter().flat_map(|noun| leaf_commands(&terminal, &noun));
    let of = |command: String| {
        let (_, help) = terminal.run(&format!("dsctl {command} --help"));
        // The help text has an example first, then the description, and later the usage line.
        let mut paragraphs =
            help.split("\n\n").map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
        let description = paragraphs.nth(1).unwrap();
        let usage = paragraphs
            .find_map(|text| Some(text.strip_prefix("Usage: dsctl ")?.replace(" [OPTIONS]", "")));
        let usage = usage.unwrap();
        let flags = flags_in_help(&help)
            .into_iter()
            .filter(|flag| flag.starts_with("--") && !usage.contains(flag));
        format_row(&usage.replace(['<', '>'], "").replace('|', "\\|"), flags, &description)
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
            rows.push((path, format_row(&route, names, operation["summary"].as_str().unwrap())));
        }
    }
    rows.sort();
    rows.into_iter().map(|(_, row)| row).collect()
}
