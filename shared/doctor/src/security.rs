//! Access control: missing protection, and callers that are rejected by mistake.

use dsync_core::access::TOKENS_FAILURE;
use dsync_core::access::any_token_hint;
use dsync_core::config::{OLD_REDIS_PASSWORD, is_accessible_to_others, is_writable_by_others};
use dsync_core::problem::{CheckId, DialClass, Fix};

use super::Check;
use super::dial::Dial;
use super::network::node_id_or_address;
use super::observations::{NodeObservation, Observations};

pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let of = |node| {
        [
            check_open_access(node),
            check_redis_password(node),
            check_secret_file_mode(node),
            check_tokens_file_mode(node),
            check_tokens_file_readable(node),
            check_old_redis_password(node),
        ]
    };
    observed.nodes.iter().flat_map(of).flatten().collect()
}

/// Creates the finding for a connection that failed because of a secret, token, certificate or TLS
/// mismatch. Returns `None` for any other result.
pub(super) fn access_failure_finding(name: &str, dial: &Dial) -> Option<Check> {
    let check = match dial.class {
        DialClass::Secret => {
            Check::fail(CheckId::SameSecret, format!("{name} has a different CLUSTER_SECRET"))
                .with_fix(Fix::restart(format!(
                    "set CLUSTER_SECRET_FILE of {name} to the secret of the other nodes"
                )))
        }
        DialClass::Denied => {
            Check::fail(CheckId::ValidToken, format!("{name} does not accept the token of dsctl"))
                .with_fix(any_token_hint())
        }
        DialClass::Plain => Check::fail(
            CheckId::SameTls,
            format!("{name} does not use TLS, but the other nodes do"),
        )
        .with_fix(Fix::restart(format!(
            "set CLUSTER_SECRET_FILE on {name}, as on the other nodes"
        ))),
        DialClass::Clock => Check::fail(
            CheckId::CertificateValidity,
            format!("cannot connect to {name}: {}", dial.detail),
        )
        .with_fix("compare the clocks; if they are right, renew the certificate in TLS_CERT"),
        DialClass::Parse
        | DialClass::Dns
        | DialClass::Refused
        | DialClass::Timeout
        | DialClass::Unreachable
        | DialClass::Reset
        | DialClass::Silent
        | DialClass::Redis
        | DialClass::Http
        | DialClass::Tls
        | DialClass::Foreign
        | DialClass::Version
        | DialClass::WrongCluster
        | DialClass::Busy
        | DialClass::NoCluster
        | DialClass::Ok => return None,
    };
    Some(check)
}

/// Refines certificate findings with what the nodes report. A failed handshake alone does not show
/// whether the certificate or the clock is wrong.
pub(super) fn refine_certificate_findings(observed: &Observations, checks: &mut [Check]) {
    let nodes = observed.nodes.iter();
    for check in checks.iter_mut().filter(|check| check.id == CheckId::CertificateValidity) {
        let Some(name) = check.node.clone() else { continue };
        let node = nodes.clone().find(|node| node.node == name);
        let stated =
            node.and_then(|node| node.problems.iter().find(|one| one.check_id() == check.id));
        let is_off =
            node.and_then(|node| node.clock_ahead_ms).is_some_and(|ms| ms.abs() > 3_600_000);
        let are_self_made =
            nodes.len() > 0 && nodes.clone().all(|node| node.setting("TLS_CERT").is_empty());
        if let Some(stated) = stated.filter(|_| !is_off) {
            check.summary = format!("{name}: {}", stated.what.summary);
            check.fix = stated.what.fix.clone().map(|fix| fix.at(&name));
        } else if is_off || are_self_made {
            check.summary =
                format!("the clock of {name} is outside the validity period of the certificates");
            check.fix =
                Some(format!("correct the clock of {name}, for example with chrony").into());
        }
    }
}

/// Decides which of two nodes that reject each other is at fault: for certificate errors the one
/// whose clock is further off, otherwise the one that has this problem with more nodes.
pub(super) fn node_at_fault<'a>(
    observed: &Observations,
    one: &'a str,
    other: &'a str,
    class: DialClass,
) -> &'a str {
    let troubles = |name: &str| {
        let dials =
            observed.nodes.iter().flat_map(|node| node.dials.iter().map(move |dial| (node, dial)));
        let is_its = |node: &NodeObservation, at: &str| {
            node.node == name || node_id_or_address(observed, at) == name
        };
        dials.filter(|(node, (at, dial))| dial.class == class && is_its(node, at)).count()
    };
    let off = |name: &str| {
        let node = observed.nodes.iter().find(|node| node.node == name);
        node.and_then(|node| node.clock_ahead_ms).map_or(0, i64::unsigned_abs)
    };
    let clocks = class == DialClass::Clock;
    let weight = |name: &str| (if clocks { off(name) / 1_000 } else { 0 }, troubles(name));
    if weight(one) > weight(other) { one } else { other }
}

fn is_local_host(host: &str) -> bool {
    matches!(host, "" | "localhost" | "::1") || host.starts_with("127.")
}

/// Reports a node without a secret that other machines can reach.
fn check_open_access(node: &NodeObservation) -> Option<Check> {
    let host = node.setting("NODE_HOST");
    let bare = node.setting("CLUSTER_SECRET").is_empty() && !is_local_host(host);
    (bare && node.settings.contains_key("DSYNC_INSECURE")).then(|| {
        Check::warn(CheckId::OpenAccess, format!("{} serves anyone who can reach it", node.node))
            .at(&node.node)
            .with_evidence(format!("NODE_HOST={host}, DSYNC_INSECURE=true and no CLUSTER_SECRET"))
            .with_fix(
                "create a secret with dsctl init, and set it as CLUSTER_SECRET_FILE on every node",
            )
    })
}

/// Reports a node that has a secret, but whose Redis requires no password.
fn check_redis_password(node: &NodeObservation) -> Option<Check> {
    let host = node.setting("REDIS_HOST");
    let closed = !node.setting("CLUSTER_SECRET").is_empty();
    let bare = node.setting("REDIS_PASSWORD").is_empty() && !is_local_host(host);
    let used = node.redis.as_ref().is_some_and(|redis| redis.run_id.is_some());
    (closed && bare && used).then(|| {
        Check::warn(
            CheckId::RedisWithoutPassword,
            format!("the Redis of {} requires no password", node.node),
        )
        .at(&node.node)
        .with_evidence(format!("{} can connect to {host} without REDIS_PASSWORD", node.node))
        .with_fix(
            "create its users with dsctl init --redis-acl, then set REDIS_USERNAME and \
                 REDIS_PASSWORD_FILE",
        )
    })
}

/// Reports a secret file that all users of the machine can access.
fn check_secret_file_mode(node: &NodeObservation) -> Option<Check> {
    let mode = node.settings.get("CLUSTER_SECRET_FILE mode")?;
    let others = u32::from_str_radix(mode, 8).is_ok_and(is_accessible_to_others);
    others.then(|| {
        let file = node.setting("CLUSTER_SECRET_FILE");
        Check::warn(
            CheckId::SecretFileMode,
            format!("all users of its machine can read the secret of {}", node.node),
        )
        .at(&node.node)
        .with_evidence(format!("{file} has mode {mode}"))
        .with_fix(format!("chmod 600 {file}"))
    })
}

/// Reports a token file that other users can modify.
fn check_tokens_file_mode(node: &NodeObservation) -> Option<Check> {
    let mode = node.settings.get("TOKENS_FILE mode")?;
    let others = u32::from_str_radix(mode, 8).is_ok_and(is_writable_by_others);
    others.then(|| {
        let file = node.setting("TOKENS_FILE");
        let text = format!("other users of its machine can add tokens for {}", node.node);
        Check::warn(CheckId::SecretFileMode, text)
            .at(&node.node)
            .with_evidence(format!("{file} has mode {mode}"))
            .with_fix(format!("chmod go-w {file}"))
    })
}

/// Reports a token file that can no longer be read. The node keeps using the previous list.
fn check_tokens_file_readable(node: &NodeObservation) -> Option<Check> {
    let why = node.settings.get(TOKENS_FAILURE)?;
    let file = node.setting("TOKENS_FILE");
    let text = format!("{} cannot read its list of tokens", node.node);
    Some(
        Check::warn(CheckId::TokensReadable, text)
            .at(&node.node)
            .with_evidence(why)
            .with_evidence(
                "tokens revoked since then are still accepted, and new tokens are rejected",
            )
            .with_fix(format!("dsctl token list --file {file}")),
    )
}

/// Reports a Redis password that is derived from an old secret.
fn check_old_redis_password(node: &NodeObservation) -> Option<Check> {
    let secret = node.settings.get(OLD_REDIS_PASSWORD)?;
    Some(
        Check::warn(
            CheckId::OldRedisPassword,
            format!("{} uses an old password for Redis", node.node),
        )
        .at(&node.node)
        .with_evidence(format!(
            "it is derived from {secret}: anyone who has that secret can use Redis"
        ))
        .with_fix(
            "create the new one with dsctl init --redis-acl: docs/operate/secrets.md has the steps",
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::super::tests::healthy_cluster;
    use super::*;
    use dsync_core::access::TOKENS_LISTED;

    fn finding_ids(change: impl Fn(&mut NodeObservation)) -> Vec<CheckId> {
        let mut observed = healthy_cluster();
        change(observed.nodes.first_mut().unwrap());
        checks(&observed).iter().map(|check| check.id).collect()
    }

    fn set(node: &mut NodeObservation, pairs: &[(&str, &str)]) {
        for (key, value) in pairs {
            node.settings.insert((*key).to_owned(), (*value).to_owned());
        }
    }

    #[test]
    fn open_access_and_unsafe_file_modes_are_reported() {
        assert_eq!(finding_ids(|_| {}), []);
        let open = [("NODE_HOST", "0.0.0.0"), ("DSYNC_INSECURE", "true")];
        assert_eq!(finding_ids(|node| set(node, &open)), [CheckId::OpenAccess]);
        assert_eq!(
            finding_ids(|node| set(node, &[open[0], open[1], ("CLUSTER_SECRET", "****")])),
            []
        );
        assert_eq!(
            finding_ids(|node| set(node, &[("CLUSTER_SECRET_FILE mode", "644")])),
            [CheckId::SecretFileMode]
        );
        assert_eq!(
            finding_ids(|node| set(node, &[("TOKENS_FILE mode", "666")])),
            [CheckId::SecretFileMode]
        );
        assert_eq!(finding_ids(|node| set(node, &[("TOKENS_FILE mode", "644")])), []);
        assert_eq!(finding_ids(|node| set(node, &[("CLUSTER_SECRET_FILE mode", "600")])), []);
    }

    #[test]
    fn differing_or_unreadable_token_lists_are_reported() {
        let checks = |observed: &Observations| {
            let all = super::super::diagnose(observed, super::super::Scope::Cluster).checks;
            all.into_iter().filter(Check::is_finding).collect::<Vec<_>>()
        };
        let lists = |all: [&str; 3]| {
            let mut observed = healthy_cluster();
            for (node, marks) in observed.nodes.iter_mut().zip(all) {
                set(node, &[("TOKENS_FILE", "tokens"), (TOKENS_LISTED, marks)]);
            }
            observed
        };
        assert!(checks(&lists(["writer:01"; 3])).is_empty());
        let found = checks(&lists(["writer:01", "", "writer:01"]));
        let [check] = &found[..] else { panic!("{found:?}") };
        assert_eq!((check.id, check.node.as_deref()), (CheckId::SameTokens, Some("lock-2")));
        let mut observed = lists(["writer:01", "writer:01", ""]);
        set(observed.nodes.last_mut().unwrap(), &[(TOKENS_FAILURE, "line 3: it has no end")]);
        let found: Vec<_> = checks(&observed).iter().map(|check| check.id).collect();
        assert_eq!(found, [CheckId::TokensReadable], "one cause, one finding");
        assert_eq!(finding_ids_with_old_redis_password(), [CheckId::OldRedisPassword]);
    }

    fn finding_ids_with_old_redis_password() -> Vec<CheckId> {
        finding_ids(|node| set(node, &[(OLD_REDIS_PASSWORD, "CLUSTER_SECRET_PREVIOUS")]))
    }
}
