//! Checks that the table of clients and rules in tests/contract/README.md matches the
//! scenarios.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use dsync_harness::source::root;

use crate::client::Client;
use crate::list::scenarios;
use crate::scenario::Scenario;

const PAGE: &str = "tests/contract/README.md";
const HEADING: &str = "| rule | ";
const RULES: u8 = 16;

pub(crate) fn check_readme_table() {
    let all = scenarios();
    let titles: BTreeSet<String> = all.iter().map(Scenario::title).collect();
    assert_eq!(titles.len(), all.len(), "two scenarios have one name");

    let page = fs::read_to_string(root().join(PAGE)).unwrap();
    let (before, rest) = page.split_at(page.find(HEADING).unwrap());
    let (_, after) = rest.split_once("\n\n").unwrap();
    let made = format!("{before}{}\n\n{after}", format_table(&all));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        return fs::write(root().join(PAGE), made).unwrap();
    }
    assert!(made == page, "{PAGE} is out of date; UPDATE_GOLDEN=1 writes:\n{}", format_table(&all));
}

fn format_table(all: &[Scenario]) -> String {
    let names = Client::ALL.map(Client::name).join(" | ");
    let mut lines = vec![
        format!("{HEADING}{names} | scenarios that cannot apply |"),
        format!("|{}", "---|".repeat(Client::ALL.len() + 2)),
    ];
    for rule in 1..=RULES {
        let of_rule: Vec<&Scenario> = all.iter().filter(|one| one.rule == rule).collect();
        let cells = Client::ALL.map(|client| format_table_cell(&of_rule, client, rule)).join(" | ");
        lines.push(format!("| {rule} | {cells} | {} |", format_exemptions(&of_rule, rule)));
    }
    lines.join("\n")
}

fn format_table_cell(of_rule: &[&Scenario], client: Client, rule: u8) -> String {
    assert!(!of_rule.is_empty(), "rule {rule} has no scenario");
    let played: Vec<_> = of_rule.iter().filter(|one| client.runs_scenario(one)).collect();
    let is_exempt = client.exemption_from(rule).is_some();
    assert_eq!(
        played.is_empty(),
        is_exempt,
        "{} needs scenarios of rule {rule}, or a reason",
        client.name()
    );
    if is_exempt {
        return "–".to_owned();
    }
    let in_sample = played.iter().any(|one| one.sample.is_some());
    assert!(in_sample, "the sample does not hold {} to rule {rule}", client.name());
    format!("✓ {}", played.len())
}

fn format_exemptions(of_rule: &[&Scenario], rule: u8) -> String {
    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for client in Client::ALL {
        let own: BTreeSet<&str> = of_rule.iter().filter_map(|one| client.exemption(one)).collect();
        for reason in own.into_iter().chain(client.exemption_from(rule)) {
            reasons.entry(reason).or_default().push(client.name());
        }
    }
    let texts = reasons.iter().map(|(reason, clients)| format!("{}: {reason}", clients.join(", ")));
    texts.collect::<Vec<_>>().join("; ")
}
