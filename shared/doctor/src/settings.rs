//! Compares the settings and the facts of nodes, and finds the odd one out.

use std::collections::BTreeMap;

use dsync_core::access::{TOKENS_FAILURE, TOKENS_LISTED, TOKENS_NAMED};
use dsync_core::config::{Agreement, Key};
use dsync_core::node::Role;
use dsync_core::problem::{CheckId, Fix};

use super::observations::{NodeObservation, Observations};
use super::{Check, Status, Subject, format_list};

/// The settings of a node, or of its file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings<'a> {
    pub(super) node: &'a str,
    pub(super) role: Role,
    pub(super) values: &'a BTreeMap<String, String>,
    pub(super) sources: &'a BTreeMap<String, String>,
}

impl<'a> Settings<'a> {
    pub(super) fn of(node: &'a NodeObservation) -> Self {
        Self { node: &node.node, role: node.role, values: &node.settings, sources: &node.sources }
    }

    /// The value of a key, if the node knows the key and makes use of it.
    fn value(&self, key: Key) -> Option<&'a str> {
        let on_redis = self.values.get(Key::Store.name()).is_some_and(|store| store == "redis");
        let value = self.values.get(key.name()).filter(|_| key.is_used(self.role, on_redis));
        value.map(String::as_str)
    }

    /// Returns where a key was set, or `None` if it has its default.
    fn source(&self, key: Key) -> Option<&'a str> {
        self.sources.get(key.name()).map(String::as_str).filter(|source| *source != "default")
    }

    fn describe_setting(&self, key: Key) -> String {
        let value = self.values.get(key.name()).map_or("", String::as_str);
        format!("{}: {}={value} ({})", self.node, key.name(), self.source(key).unwrap_or("default"))
    }

    /// Returns instructions for giving this node the value of `key` that `usual` has.
    fn fix(&self, key: Key, usual: &Self) -> String {
        let name = key.name();
        let node = self.node;
        let other = usual.node;
        let value = usual.values.get(name).map_or("", String::as_str);
        let place = self.source(key).map_or(String::new(), |source| format!(" ({source})"));
        if self.source(key).is_some() && usual.source(key).is_none() {
            format!("remove {name} of {node}{place}, which {other} does not set")
        } else if key.is_secret() {
            format!("set {name} of {node}{place} as on {other}")
        } else {
            format!("set {name}={value} for {node}{place}, as on {other}")
        }
    }

    /// The keys that one of the two nodes sets, and in which they differ.
    fn differing_keys(&self, other: &Self) -> impl Iterator<Item = Key> {
        Key::ALL.into_iter().filter(|key| {
            let value = |of: &Self| of.values.get(key.name()).cloned().unwrap_or_default();
            let is_set = self.source(*key).or_else(|| other.source(*key)).is_some();
            // Skip a secret that was read from a file, because the key that names the file is
            // compared too.
            let is_read = other.source(*key).is_some_and(|source| Key::find(source).is_some());
            key.agreement() != Agreement::Own && !is_read && is_set && value(self) != value(other)
        })
    }

    /// Adds to `check` the settings in which this node differs from the working node `works`, as
    /// the likely cause. Only keys that start with one of `prefixes` are compared.
    pub(super) fn add_differing_settings(
        &self,
        works: &Self,
        prefixes: &[&str],
        check: Check,
    ) -> Check {
        let counts = |key: &Key| prefixes.iter().any(|prefix| key.name().starts_with(prefix));
        let keys: Vec<Key> = self.differing_keys(works).filter(counts).collect();
        if keys.is_empty() {
            return check;
        }
        let fixes: Vec<String> = keys.iter().map(|key| self.fix(*key, works)).collect();
        let said = keys.iter().map(|key| {
            format!("{}; {}", self.describe_setting(*key), works.describe_setting(*key))
        });
        let mut check = check.with_fix(Fix::restart(fixes.join("; ")));
        check.evidence.splice(..0, said);
        check
    }
}

/// Returns the items whose value differs from the most common one, and one item that has the common
/// value. In a tie, the outlier is the item that `is_suspect`, or else the later one.
fn find_outliers<T, V: PartialEq>(
    all: &[T],
    value: impl Fn(&T) -> Option<V>,
    is_suspect: impl Fn(&T) -> bool,
) -> Option<(Vec<&T>, &T)> {
    let known: Vec<(&T, V)> = all.iter().filter_map(|one| Some((one, value(one)?))).collect();
    let count = |value: &V| known.iter().filter(|(_, other)| other == value).count();
    let (usual, common) =
        known.iter().rev().max_by_key(|(one, it)| (count(it), !is_suspect(one)))?;
    let odd: Vec<&T> = known.iter().filter(|(_, it)| it != common).map(|(one, _)| *one).collect();
    (!odd.is_empty()).then_some((odd, *usual))
}

/// Compares the settings that the nodes of a role must share.
pub(super) fn check_settings_agree(all: &[Settings<'_>]) -> Vec<Check> {
    let mut found = Vec::new();
    // The roles of one process share their settings.
    let mut reported = Vec::new();
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let nodes: Vec<Settings<'_>> = all.iter().filter(|one| one.role == role).copied().collect();
        for key in Key::ALL.into_iter().filter(|key| key.agreement() == Agreement::Equal) {
            let is_set = |one: &Settings<'_>| one.source(key).is_some();
            // Defaults may differ between versions.
            let may_differ = key == Key::Store || nodes.iter().any(is_set);
            let odd = find_outliers(&nodes, |one| one.value(key), is_set).filter(|_| may_differ);
            let Some((odd, usual)) = odd else { continue };
            for one in odd {
                if !reported.contains(&(key, one.node)) {
                    reported.push((key, one.node));
                    found.push(difference_finding(key, one, usual));
                }
            }
        }
    }
    found
}

fn difference_finding(key: Key, odd: &Settings<'_>, usual: &Settings<'_>) -> Check {
    let value = |of: &Settings<'_>| of.value(key).unwrap_or_default().to_owned();
    let text = format!(
        "{} has {}={}, but {} has {}",
        odd.node,
        key.name(),
        value(odd),
        usual.node,
        value(usual)
    );
    let splits_data = matches!(key, Key::Store | Key::RedisDb);
    let (id, status) = if splits_data {
        (CheckId::SameRedis, Status::Fail)
    } else {
        (CheckId::SameSettings, Status::Warn)
    };
    let check = Check::new(id, status, text)
        .at(odd.node)
        .with_evidence(format!("{}; {}", odd.describe_setting(key), usual.describe_setting(key)))
        .with_fix(Fix::restart(odd.fix(key, usual)));
    // STORE follows from REDIS_HOST unless it is set.
    let is_derived = key == Key::Store && odd.source(key).or_else(|| usual.source(key)).is_none();
    let check =
        if is_derived { odd.add_differing_settings(usual, &["REDIS_"], check) } else { check };
    if splits_data { with_data_caveat(check) } else { check }
}

/// Adds a caveat to the fix: the outlier may be the node with the data, and changing its store
/// would leave that data behind.
fn with_data_caveat(check: Check) -> Check {
    let node = check.node.as_deref().unwrap_or_default();
    let caveat =
        format!("but if your data is in the store of {node}, change the others: nothing is copied");
    Check { fix: check.fix.map(|fix| Fix { caveat, ..fix }), ..check }
}

/// Compares the settings of the running nodes, and reports the differences.
pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let all: Vec<Settings<'_>> = observed.nodes.iter().map(Settings::of).collect();
    let mut found = check_settings_agree(&all);
    for check in check_same_redis_server(observed) {
        super::add_or_merge_check(&mut found, check);
    }
    let has_several = all.iter().any(|one| all.iter().any(|other| other.node != one.node));
    if has_several && found.iter().all(|check| check.id != CheckId::SameSettings) {
        found.push(Check::pass(
            CheckId::SameSettings,
            "the nodes of each type have the same settings",
        ));
    }
    found
}

/// Compares what belongs to a process, whatever its roles.
pub(super) fn check_versions_and_tokens(machines: &Observations) -> impl Iterator<Item = Check> {
    check_versions(&machines.nodes).into_iter().chain(check_token_lists(&machines.nodes))
}

fn format_node_names(nodes: &[&NodeObservation]) -> String {
    format_list(&nodes.iter().map(|node| node.node.clone()).collect::<Vec<_>>())
}

/// Checks that the queue nodes use the same Redis. Compares run ids, because different
/// addresses may refer to the same server.
fn check_same_redis_server(observed: &Observations) -> Vec<Check> {
    let run = |node: &NodeObservation| {
        let run = node.redis.as_ref()?.run_id.clone();
        run.filter(|run| node.role == Role::Queue && !run.is_empty())
    };
    let Some((odd, usual)) = find_outliers(&observed.nodes, run, |_| false) else {
        return Vec::new();
    };
    let said = |node: &NodeObservation| {
        let at = node.redis_address().unwrap_or_default();
        format!("{}: {at}, run_id {}", node.node, run(node).unwrap_or_default())
    };
    let finding = |node: &NodeObservation| {
        let name = &node.node;
        let other = &usual.node;
        let check =
            Check::fail(CheckId::SameRedis, format!("{name} uses a different Redis than {other}"))
                .at(name)
                .with_evidence(format!("{}; {}", said(node), said(usual)))
                .with_fix(Fix::restart(format!(
                    "REDIS_HOST of {name} must lead to the same server as that of {other}"
                )));
        with_data_caveat(Settings::of(node).add_differing_settings(
            &Settings::of(usual),
            &["REDIS_"],
            check,
        ))
    };
    odd.into_iter().map(finding).collect()
}

fn check_versions(nodes: &[NodeObservation]) -> Option<Check> {
    let (odd, usual) = find_outliers(nodes, |node| Some(node.version.clone()), |_| false)?;
    let text =
        format!("most nodes run version {}, but not {}", usual.version, format_node_names(&odd));
    let said = odd.iter().chain([&usual]).map(|node| format!("{}: {}", node.node, node.version));
    let check =
        Check::warn(CheckId::SameVersion, text).at(&odd.first()?.node).with_subject(Subject::Whole);
    Some(
        check.with_evidence_lines(said).with_fix(
            "start the later version on every node: docs/operate/upgrade.md, \"Upgrade\"",
        ),
    )
}

/// Reports tokens that only some nodes accept.
///
/// The fix does not suggest copying a token list, because the latest list is unknown and an old one
/// would undo a manual change. Another check reports unreadable lists.
fn check_token_lists(nodes: &[NodeObservation]) -> Option<Check> {
    let has_list = |node: &&NodeObservation| {
        node.settings.contains_key(TOKENS_LISTED) && !node.settings.contains_key(TOKENS_FAILURE)
    };
    let nodes: Vec<&NodeObservation> = nodes.iter().filter(has_list).collect();
    let (mut accepted, mut named) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for node in &nodes {
        let marks = || node.setting(TOKENS_LISTED).split_whitespace();
        marks().for_each(|mark| accepted.entry(mark).or_default().push(*node));
        named.extend(marks().zip(node.setting(TOKENS_NAMED).split_whitespace()));
    }
    accepted.retain(|_, by| by.len() < nodes.len());
    let name = |mark| named.get(mark).copied().unwrap_or(mark);
    let refusing = |by: &[&NodeObservation]| -> Vec<&NodeObservation> {
        nodes.iter().filter(|node| !by.contains(node)).copied().collect()
    };
    let said = accepted.iter().map(|(mark, by)| {
        format!(
            "{} is accepted by {}, but not by {}",
            name(*mark),
            format_node_names(by),
            format_node_names(&refusing(by))
        )
    });
    let (mark, by) = accepted.iter().next()?;
    let first = name(*mark);
    let others = refusing(by);
    let odd = if by.len() < others.len() { by.first() } else { others.first() }?;
    let more = if accepted.len() > 1 {
        format!(" and {} more", accepted.len() - 1)
    } else {
        String::new()
    };
    let text = format!("only some nodes accept the token {first}{more}");
    Some(Check::warn(CheckId::SameTokens, text).at(&odd.node).with_evidence_lines(said).with_fix(format!(
        "if {first} must not be valid: {}; otherwise add its line to the TOKENS_FILE of the others",
        dsync_core::text::dsctl_command("token revoke", &[first], "")
    )))
}
