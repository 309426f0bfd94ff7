use std::time::Duration;

use clap::Args;
use dsync_core::protocol::name::Name;

use super::{Given, Object};
use crate::{Parameters, Result};

/// A verb
///
/// More about it.
#[derive(Debug, Args, Parameters)]
struct Verb {
    #[param(path)]
    #[arg(skip)]
    lock: Option<Name>,
    /// Lease, with --auto-renew
    #[arg(long, default_value = "30s", value_parser = crate::parse::ttl)]
    ttl: Duration,
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=9))]
    #[param(default = "2")]
    max: u32,
    #[arg(long)]
    token: Option<u64>,
    #[arg(long)]
    shared: bool,
    #[arg(long)]
    #[param(name = "tag")]
    tags: Vec<String>,
    #[arg(skip)]
    header: Vec<(String, String)>,
    #[arg(skip)]
    jobs: Vec<Object<Job>>,
    #[arg(long)]
    #[param(skip)]
    watch: bool,
}

#[derive(Debug, Parameters)]
struct Job {
    id: String,
    delay: Option<Duration>,
}

fn parse_request(query: &str, body: &str) -> Result<Verb> {
    Verb::read(&Given::from_request(Verb::specs(), "a/b".to_owned(), query, body.as_bytes())?)
}

#[test]
fn query_and_json_body_parse_to_the_same_parameters() {
    for (query, body) in [
        ("ttl=1m30s&token=18446744073709551615&shared&tag=a&tag=b%20c&header.x=1", ""),
        ("ttl=90s&token=18446744073709551615&shared&tag=a&tag=b%20c&header=x=1", ""),
        (
            "",
            r#"{"ttl": "1m30s", "token": "18446744073709551615", "shared": true, "tag": ["a", "b c"], "header": {"x": "1"}}"#,
        ),
        (
            "ttl_ms=90000&shared=true",
            r#"{"token": 18446744073709551615, "tag": ["a", "b c"], "header.x": "1", "max": null}"#,
        ),
    ] {
        let verb = parse_request(query, body).unwrap();
        assert_eq!((verb.ttl.as_secs(), verb.token, verb.shared), (90, Some(u64::MAX), true));
        assert_eq!(verb.tags, ["a", "b c"], "{query}");
        assert_eq!(verb.header, [("x".to_owned(), "1".to_owned())], "{query}");
    }
    let saved_by_windows = "\u{feff}{\"token\": 7}\r\n";
    assert_eq!(parse_request("", saved_by_windows).unwrap().token, Some(7));
}

#[test]
fn defaults_and_descriptions_come_from_the_clap_attributes() {
    let verb = parse_request("", " \n").unwrap();
    assert_eq!((verb.ttl.as_secs(), verb.max, verb.shared, verb.watch), (30, 2, false, false));
    assert_eq!(verb.lock.unwrap().as_str(), "a/b");
    assert_eq!(Verb::ABOUT, "A verb");
    let [_, ttl, max, ..] = Verb::specs() else { panic!("too few") };
    assert_eq!(ttl.description(), "Lease, with auto_renew [default: 30s] [as a number: ttl_ms]");
    assert_eq!((&max.schema()["minimum"], &max.schema()["maximum"]), (&1.into(), &9.into()));
}

#[test]
fn invalid_parameters_produce_descriptive_errors() {
    for (query, body, words) in [
        ("tll=30s", "", "unknown parameter \"tll\" this route takes ttl, max"),
        ("", r#"{"tll": null}"#, "unknown parameter \"tll\""),
        ("token_ms=1", "", "unknown parameter"),
        ("watch", "", "unknown parameter"),
        ("lock=a", "", "unknown parameter"),
        ("ttl=1s&ttl=2s", "", "ttl is given twice"),
        ("ttl=1s", r#"{"ttl": "1s"}"#, "ttl is given twice"),
        ("tag=a", r#"{"tag": ["b"]}"#, "tag is given twice"),
        ("ttl=1s&ttl_ms=5", "", "ttl and ttl_ms are both given"),
        ("", "[1]", "not an object"),
        ("", "ttl=30s", "not JSON"),
        ("tag=%E9", "", "not UTF-8"),
        ("ttl=30", "", "write 500ms"),
        ("", r#"{"ttl": []}"#, "is not a string"),
        ("ttl=4000d", "", "longer than ten years"),
        ("ttl_ms=99999999999999", "", "longer than ten years"),
        ("shared=yes", "", "true or false"),
        ("", r#"{"token": -1}"#, "\"-1\""),
        ("", r#"{"tag": 5}"#, "a list of strings"),
        ("", r#"{"tag": [5]}"#, "a list of strings"),
        ("", r#"{"header.x": 1.10}"#, "as a string"),
        ("", r#"{"header.x": 12345678901234567890123}"#, "as a string"),
        ("header=x", "", "NAME=VALUE"),
        ("", r#"{"jobs": [{"id": 1}, {"idd": "a"}]}"#, "jobs[1]: unknown parameter"),
        ("", r#"{"jobs": [{}]}"#, "jobs[0]: id is missing"),
        ("jobs=a", "", "a list of objects"),
    ] {
        let fault = parse_request(query, body).unwrap_err().into_fault();
        let said = format!("{} {}", fault.message, fault.hint.unwrap_or_default());
        assert!(said.contains(words), "{query} {body}: {said}");
    }
}

#[test]
fn objects_in_a_list_are_parsed_as_nested_parameters() {
    let list = r#"[{"id":"a","delay":"1s"},{"id":7}]"#;
    for verb in [
        parse_request("", &format!("{{\"jobs\": {list}}}")),
        parse_request(&format!("jobs={list}"), ""),
    ] {
        let jobs = verb.unwrap().jobs;
        let jobs: Vec<_> = jobs.iter().map(|Object(job)| (job.id.as_str(), job.delay)).collect();
        assert_eq!(jobs, [("a", Some(Duration::from_secs(1))), ("7", None)]);
    }
}
