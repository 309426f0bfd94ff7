//! The shipped alert rules and the dashboard's questions, answered by Prometheus' own `promtool` from what real
//! nodes told. Its clock is a simulated one: nobody waits for a rule that looks at ten minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;

use tokio::net::TcpStream;

use super::node::{Node, http_get};
use crate::source::root;

/// Seconds between two samples, as `docker/observability/prometheus.yml` has it; between two looks, whatever time
/// passed in truth.
pub const STEP: f64 = 5.0;
/// Samples of the time before, and of the time after: the longest rule looks at ten minutes for ten more.
const BEFORE: u32 = 24;
const AFTER: u32 = 360;

/// What nodes told at one time, by node and role; `None`: it could not be asked.
type Scrape = BTreeMap<(String, String), Option<BTreeMap<String, f64>>>;

/// What nodes told, one look after the other.
#[derive(Debug, Default)]
pub struct Watch {
    looks: Vec<Scrape>,
}

/// What comes after a name of our metrics, for `promtool`.
fn samples(page: &str) -> BTreeMap<String, f64> {
    let lines =
        page.lines().filter(|line| line.starts_with("dsync_") || line.starts_with("process_"));
    let read = |line: &str| {
        let (series, value) = line.rsplit_once(' ')?;
        Some((series.to_owned(), value.parse().ok()?))
    };
    lines.filter_map(read).collect()
}

/// It rises only, or is asked for as if it did.
fn rises(series: &str) -> bool {
    let name = series.split('{').next().unwrap_or_default();
    ["_total", "_bucket", "_sum", "_count", "_index"].iter().any(|end| name.ends_with(end))
}

impl Watch {
    /// Asks all of them for their metrics, as Prometheus does.
    pub async fn look(&mut self, nodes: &[&Node]) {
        let mut pages = BTreeMap::new();
        for node in nodes {
            let up = TcpStream::connect(&node.metrics).await.is_ok();
            let page = if up { Some(http_get(&node.metrics, "/metrics").await) } else { None };
            pages.insert((node.name.clone(), node.role.to_string()), page);
        }
        self.add(pages);
    }

    /// Takes what was asked for otherwise: pages by node and role.
    pub fn add(&mut self, pages: BTreeMap<(String, String), Option<String>>) {
        let pages = pages.into_iter().map(|(of, page)| (of, page.as_deref().map(samples)));
        self.looks.push(pages.collect());
    }

    /// Series for `promtool`: what the first look saw for two minutes, then half an hour that goes on as between
    /// the last two.
    fn series(&self, asked: &str) -> String {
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
                    let before = before.and_then(|page| page.get(series)).filter(|_| rises(series));
                    let rise = before.map_or(0.0, |before| (new - before).max(0.0));
                    format!("{new:.9}+{rise:.9}x{AFTER}")
                });
                add(series, of, &format!("{old} {new}"));
            }
        }
        text
    }

    /// What a question gives, as `promtool` prints it, `minutes` after the first sample.
    pub fn ask(&self, question: &str, minutes: u32) -> String {
        let rules = root().join("docker/observability/alerts.yml");
        let all = std::fs::read_to_string(&rules).expect("the rules are there");
        let series = self.series(&format!("{all}{question}"));
        // What never comes is wanted: so what does come is printed. No rule waits for less than 15 s, and
        // each evaluation costs time.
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

    /// The alerts that the shipped rules raise at any time of it.
    pub fn alerts(&self) -> BTreeSet<String> {
        const RAISED: &str =
            "group by (alertname) (count_over_time(ALERTS{alertstate=\"firing\"}[32m]))";
        let said = self.ask(RAISED, 32);
        let names = said.split("alertname=\"").skip(1).filter_map(|rest| rest.split('"').next());
        names.map(str::to_owned).collect()
    }

    /// The one number that a question of the dashboard gives two minutes after the change, under that label if it
    /// gives several.
    pub fn figure(&self, question: &str, label: &str) -> f64 {
        let said = self.ask(question, 4);
        let of = said.split(", {").find(|part| part.contains(label));
        let value = of.and_then(|part| part.split_whitespace().last()?.parse().ok());
        value.unwrap_or_else(|| panic!("{question} gives {said}, without {label:?}"))
    }
}
