//! Evaluates the shipped alert rules and dashboard queries with `promtool`, on metrics from real
//! nodes. Its clock is simulated, so a rule with a ten-minute window needs no waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;

use tokio::net::TcpStream;

use super::node::{Node, http_get};
use crate::source::root;

/// The scrape interval in seconds, as in `docker/observability/prometheus.yml`. Two scrapes count
/// as this far apart, however much real time has passed.
pub const STEP: f64 = 5.0;
/// The number of samples before and after the change. The longest rule has a ten-minute window, and
/// must hold for ten more minutes.
const BEFORE: u32 = 24;
const AFTER: u32 = 360;

/// The metrics of one scrape, by node and role. `None` means that the node was unreachable.
type Scrape = BTreeMap<(String, String), Option<BTreeMap<String, f64>>>;

/// A sequence of metrics scrapes.
#[derive(Debug, Default)]
pub struct Watch {
    looks: Vec<Scrape>,
}

/// Parses the dsync and process metrics on a page into values by series.
fn parse_samples(page: &str) -> BTreeMap<String, f64> {
    let lines =
        page.lines().filter(|line| line.starts_with("dsync_") || line.starts_with("process_"));
    let read = |line: &str| {
        let (series, value) = line.rsplit_once(' ')?;
        Some((series.to_owned(), value.parse().ok()?))
    };
    lines.filter_map(read).collect()
}

/// Returns whether the series is a counter, or is queried like one.
fn is_counter(series: &str) -> bool {
    let name = series.split('{').next().unwrap_or_default();
    ["_total", "_bucket", "_sum", "_count", "_index"].iter().any(|end| name.ends_with(end))
}

impl Watch {
    /// Scrapes the metrics of these nodes, as Prometheus does.
    pub async fn scrape(&mut self, nodes: &[&Node]) {
        let mut pages = BTreeMap::new();
        for node in nodes {
            let up = TcpStream::connect(&node.metrics).await.is_ok();
            let page = if up { Some(http_get(&node.metrics, "/metrics").await) } else { None };
            pages.insert((node.name.clone(), node.role.to_string()), page);
        }
        self.add(pages);
    }

    /// Adds a scrape that was made elsewhere, as pages by node and role.
    pub fn add(&mut self, pages: BTreeMap<(String, String), Option<String>>) {
        let pages = pages.into_iter().map(|(of, page)| (of, page.as_deref().map(parse_samples)));
        self.looks.push(pages.collect());
    }

    /// Builds the input series for `promtool`: the first scrape for two minutes, followed by half
    /// an hour that continues the trend of the last two scrapes.
    fn input_series(&self, asked: &str) -> String {
        let [first, .., before, last] = self.looks.as_slice() else {
            panic!("three looks are needed")
        };
        let mut text = String::new();
        let mut add = |series: &str, of: &(String, String), values: &str| {
            let (node, role) = of;
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            let labels = labels.trim_end_matches('}');
            let comma = if labels.is_empty() { "" } else { "," };
            let own = format!("job=\"dsync\",instance=\"{node}\",role=\"{role}\"");
            writeln!(
                text,
                "      - series: '{name}{{{labels}{comma}{own}}}'\n        values: '{values}'"
            )
            .expect("a String can be written to");
        };
        for (of, now) in last {
            let then = first.get(of).and_then(Option::as_ref);
            let up = |page: Option<&BTreeMap<String, f64>>| u8::from(page.is_some());
            add("up", of, &format!("{}+0x{BEFORE} {}+0x{AFTER}", up(then), up(now.as_ref())));
            let names: BTreeSet<&String> =
                then.into_iter().chain(now).flat_map(BTreeMap::keys).collect();
            for series in names {
                if !asked.contains(series.split('{').next().unwrap_or_default()) {
                    continue;
                }
                let old = then.and_then(|page| page.get(series));
                let old = old.map_or(format!("_x{BEFORE} _"), |old| format!("{old:.9}+0x{BEFORE}"));
                let new = now.as_ref().and_then(|page| page.get(series));
                let new = new.map_or("stale".to_owned(), |new| {
                    let before = before.get(of).and_then(Option::as_ref);
                    let before =
                        before.and_then(|page| page.get(series)).filter(|_| is_counter(series));
                    let rise = before.map_or(0.0, |before| (new - before).max(0.0));
                    format!("{new:.9}+{rise:.9}x{AFTER}")
                });
                add(series, of, &format!("{old} {new}"));
            }
        }
        text
    }

    /// Evaluates a query `minutes` after the first sample, and returns the result as `promtool`
    /// prints it.
    pub fn evaluate_query(&self, question: &str, minutes: u32) -> String {
        let rules = root().join("docker/observability/alerts.yml");
        let all = std::fs::read_to_string(&rules).expect("the rules are there");
        let series = self.input_series(&format!("{all}{question}"));
        // Expect a sample that never occurs, so that `promtool` prints the actual result. Rules are
        // evaluated only every 15 s, because none waits for less and each evaluation costs time.
        let test = format!(
            "rule_files: ['{}']\nevaluation_interval: 15s\ntests:\n  - interval: 5s\n    input_series:\n\
             {series}    promql_expr_test:\n      - expr: {}\n        eval_time: {minutes}m\n        \
             exp_samples: [{{labels: 'never', value: 1}}]\n",
            rules.display(),
            serde_json::Value::from(question),
        );
        let folder = tempfile::tempdir().expect("the temporary folder is writable");
        let file: PathBuf = folder.path().join("test.yml");
        std::fs::write(&file, &test).expect("the temporary folder is writable");
        let run = Command::new("promtool").args(["test", "rules"]).arg(&file).output();
        let run = match run {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                panic!("promtool is missing: tests/run installs it")
            }
            run => run.expect("promtool can be started"),
        };
        let said = String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned();
        let got = said.split_once("got:").unwrap_or_else(|| panic!("{said}\n{test}")).1;
        got.trim().to_owned()
    }

    /// Returns the alerts that the shipped rules raise at any time in the series.
    pub fn alerts(&self) -> BTreeSet<String> {
        const RAISED: &str =
            "group by (alertname) (count_over_time(ALERTS{alertstate=\"firing\"}[32m]))";
        let said = self.evaluate_query(RAISED, 32);
        let names = said.split("alertname=\"").skip(1).filter_map(|rest| rest.split('"').next());
        names.map(str::to_owned).collect()
    }

    /// Returns the value of a dashboard query two minutes after the change. If there are several
    /// results, `label` selects one.
    pub fn dashboard_value(&self, question: &str, label: &str) -> f64 {
        let said = self.evaluate_query(question, 4);
        let of = said.split(", {").find(|part| part.contains(label));
        let value = of.and_then(|part| part.split_whitespace().last()?.parse().ok());
        value.unwrap_or_else(|| panic!("{question} gives {said}, without {label:?}"))
    }
}
