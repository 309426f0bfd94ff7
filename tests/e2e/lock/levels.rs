//! Reentrant locks: each nested acquisition, or level, has its own lease and release.

use dsync_harness::process::{Cluster, Plan};

use crate::cli::shell_owners::run_bash_script;

/// Shell functions: `levels LOCK N` waits until a lock has N levels, and `waiting N` waits until
/// there are N waiters.
const WAIT_FUNCTIONS: &str = r#"
    levels() { until [ "$(dsctl lock show $1 -o json | jq '.holders[0].count')" = $2 ]; do sleep 0.05; done; }
    waiting() { until [ "$(dsctl lock deadlocks -o name | wc -l)" = $1 ]; do sleep 0.05; done; }
    export -f levels waiting
"#;

/// Runs a script, checks that it exits with 0, and returns its stdout and stderr.
async fn run_script_ok(cluster: &Cluster, text: &str) -> (String, String) {
    let run = run_bash_script(cluster, &format!("{WAIT_FUNCTIONS}{text}")).await;
    (run.expect(0).stdout.clone(), run.stderr.clone())
}

#[tokio::test]
async fn levels_are_released_in_any_order() {
    let cluster = Cluster::start(1).await;
    let text = r"left() { dsctl lock show $1 -o json | jq '.holders[0].expires_in_ms / 3600000 | ceil'; }
        t=$(dsctl lock acquire a --id X --ttl 1h -o token); dsctl lock acquire a --id X --ttl 5h > /dev/null
        dsctl lock release a --token $t > /dev/null; left a

        t=$(dsctl lock acquire b --id X --ttl 1h -o token)
        s=$(dsctl lock acquire b --id X --ttl 5h -o json | jq -r .session)
        dsctl lock renew b --token $t --session $s --ttl 9h > /dev/null; left b
        dsctl lock release b --token $t --session $s > /dev/null; left b
        dsctl lock release b --token $t --session $s || echo again $?; left b";
    assert_eq!(run_script_ok(&cluster, text).await.0, "5\n9\n1\nagain 73\n1\n");
}

#[tokio::test]
async fn restored_levels_belong_to_their_lock_if_another_has_the_same_token() {
    let plan = || Plan { size: 1, lines: "COUNT_FROM=1\n".to_owned(), ..Plan::default() };
    let (lost, next) = tokio::join!(Cluster::start_plan(plan()), Cluster::start_plan(plan()));
    let backup = lost.folder().join("backup").display().to_string();
    let text = format!(
        "dsctl lock acquire a --id X --ttl 1h -o token; dsctl lock acquire a --id X --ttl 2h -o token
        dsctl raft snapshot save {backup} > /dev/null"
    );
    assert_eq!(run_script_ok(&lost, &text).await.0, "1\n1\n");
    let text = format!(
        "dsctl lock run b -- sh -ec 'echo $DSYNC_LOCK_TOKEN; dsctl raft snapshot restore {backup} --yes >&2'
        dsctl lock show b || echo free $?
        dsctl lock release a --token 1 -o json | jq .remaining"
    );
    assert_eq!(run_script_ok(&next, &text).await.0, "1\nfree 66\n1\n");
}

#[tokio::test]
async fn a_deadlock_created_by_a_grant_is_detected() {
    let cluster = Cluster::start(1).await;
    let text =
        "t=$(dsctl lock acquire ca --ttl 1h -o token); dsctl lock acquire cb --id B --ttl 1h >&2
        dsctl lock acquire ca --id A --wait 60 >&2 & waiting 1
        dsctl lock acquire cb --id A --wait 60 >&2 & closes=$!; waiting 2
        dsctl lock acquire ca --id B --wait 60 >&2 & last=$!; waiting 3
        dsctl lock release ca --token $t >&2; wait $closes || echo refused $?
        dsctl lock release ca >&2; wait $last; wait";
    assert_eq!(run_script_ok(&cluster, text).await.0, "refused 81\n");
}

#[tokio::test]
async fn two_waiters_with_one_id_are_granted_together() {
    let cluster = Cluster::start(1).await;
    let text = "t=$(dsctl lock acquire w --ttl 1h -o token)
        dsctl lock acquire w --id A --ttl 1h --wait 30 -o token > one & one=$!; waiting 1
        dsctl lock acquire w --id A --ttl 1h --wait 30 -o token > two & two=$!; waiting 2
        dsctl lock release w --token $t >&2; wait $one; wait $two; cmp one two
        dsctl lock show w -o json | jq '.holders[0].count'";
    assert_eq!(run_script_ok(&cluster, text).await.0, "2\n");
}

#[tokio::test]
async fn hold_at_least_keeps_the_lock_after_dsctl_exits_regardless_of_the_ttl() {
    let cluster = Cluster::start(1).await;
    // If `dsctl` itself waited for the hour, the script would time out.
    let text = "dsctl lock run n --ttl 5h --hold-at-least 1h -- true
        dsctl lock show n -o json | jq '.holders[0].expires_in_ms / 3600000 | ceil'
        dsctl lock release n || echo refused $?
        dsctl lock run x -- dsctl lock run x --hold-at-least 1h -- true
        dsctl lock acquire x || echo inner $?";
    let (out, errors) = run_script_ok(&cluster, text).await;
    assert_eq!(out, "1\nrefused 77\ninner 75\n");
    assert!(errors.contains("acquired the lock has ended: wait for"), "{errors}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn releasing_an_expired_inner_level_keeps_the_outer_level() {
        let cluster = Cluster::start(1).await;
        let text = "t=$(dsctl lock acquire a --id X --ttl 1h -o token)
        dsctl lock acquire a --id X --ttl 2s > /dev/null; levels a 1
        dsctl lock release a --token $t > /dev/null || echo late $?
        dsctl lock acquire a --owner stranger > /dev/null || echo stranger $?
        dsctl lock release a --token $t > /dev/null; dsctl lock show a || echo free $?";
        let (out, errors) = run_script_ok(&cluster, text).await;
        assert_eq!(out, "late 73\nstranger 75\nfree 66\n");
        assert!(errors.contains("one command's lease on the nested lock a has ended"), "{errors}");

        let text = "dsctl lock run r -- bash -ec '
        t=$(dsctl lock acquire r --ttl 2s -o token); levels r 1
        dsctl lock renew r --token $t > /dev/null || echo renewal $?
        dsctl lock release r --token $t > /dev/null || echo late $?
        dsctl lock validate r --token $t > /dev/null; echo goes on'";
        assert_eq!(run_script_ok(&cluster, text).await.0, "renewal 73\nlate 73\ngoes on\n");
    }

    #[tokio::test]
    async fn a_waiting_conversion_keeps_its_lock_level_from_expiring() {
        let cluster = Cluster::start(1).await;
        let by_dsctl = "dsctl lock convert $lock --token $t --to exclusive --wait 60";
        let by_http = r#"curl -fsS -XPOST "$DSCTL_ENDPOINTS/v1/lock/convert/$lock?token=$t&to=exclusive&wait=20s""#;
        // The other shared holder keeps the lock for longer than the lease of the inner level.
        let text = |lock: &str, convert: &str| {
            format!(
                "lock={lock}; dsctl lock acquire $lock -s --ttl 5s >&2
            dsctl lock acquire $lock -s --id X --ttl 1h >&2
            t=$(dsctl lock acquire $lock -s --id X --ttl 3s -o token); {convert} >&2
            dsctl lock show $lock -o json | jq '.holders[0].count'"
            )
        };
        let one = text("a", by_dsctl);
        let other = text("b", by_http);
        let (one, other) =
            tokio::join!(run_script_ok(&cluster, &one), run_script_ok(&cluster, &other));
        assert_eq!((one.0.as_str(), other.0.as_str()), ("2\n", "2\n"));
    }
}
