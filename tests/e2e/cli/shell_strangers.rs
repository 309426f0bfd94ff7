//! Unrelated jobs neither share a lock through `--id`, nor release each other's locks.

use super::shell_doubts::Shell;

/// `step TEXT` runs a shell of its own, as a step of a CI job does, and prints its exit code.
const STEP: &str = r#"step() { echo "$1" > step; bash step >/dev/null; echo $?; }
"#;

async fn assert_prints(shell: &Shell, text: &str, expected: &str) -> String {
    let run = shell.run(&format!("{STEP}{text}")).await;
    assert_eq!(run.stdout, expected, "{text}: {run}");
    run.stderr
}

#[tokio::test]
async fn an_id_counts_only_within_its_owner_label() {
    let text =
        "for owner in ann bob ann; do step \"dsctl lock acquire a --id 1 --owner $owner\"; done
        for owner in ann bob ann; do DSCTL_OWNER=$owner step 'dsctl lock acquire b --id 1'; done
        step 'dsctl lock run a -n --id 1 --owner bob -- true'";
    assert_prints(&Shell::start(), text, "0\n75\n0\n0\n75\n0\n75\n").await;
}

/// Both shells are process 1, and have the same user and host name.
#[tokio::test]
async fn containers_share_an_id_only_if_they_name_their_owner() {
    let text = r#"job='dsctl lock acquire $0 --id transfer-$$ --ttl 5m $1 >/dev/null; echo $?'
        container() { unshare -rpf --mount-proc sh -c "$@"; }
        for arguments in a 'b --owner=ci'; do
            rm -f held go
            container "$job; touch held; until [ -e go ]; do sleep 0.05; done" $arguments &
            until [ -e held ]; do sleep 0.05; done; container "$job" $arguments; touch go; wait
        done"#;
    assert_prints(&Shell::start(), text, "0\n75\n0\n0\n").await;
}

/// The second container usually gets the namespace number of the first.
#[tokio::test]
async fn containers_that_run_one_after_the_other_do_not_share_an_id() {
    let text = "for _ in 1 2 3 4; do
            unshare -rpf --mount-proc sh -c 'dsctl lock acquire a --id job-$$ --ttl 5m >/dev/null; echo $?'
            sleep 0.2
        done";
    assert_prints(&Shell::start(), text, "0\n75\n75\n75\n").await;
}

#[tokio::test]
async fn the_clean_up_step_of_a_refused_job_leaves_the_lock_alone() {
    let shell = Shell::start();
    for (lock, first, second) in [("a", "", ""), ("b", "--id one", "--id two")] {
        let text = format!(
            "step 'dsctl lock acquire {lock} --ttl 5m {first}'; step 'dsctl lock acquire {lock} {second}'
            step 'dsctl lock release {lock} {second}'; step 'dsctl lock release {lock}' 2> said
            step \"$(grep -o 'dsctl lock release[^`]*' said)\""
        );
        assert_prints(&shell, &text, "0\n75\n77\n77\n0\n").await;
    }
}

#[tokio::test]
async fn a_later_step_releases_by_id_or_owner_flag() {
    let text = "step 'dsctl lock acquire a --id one'; step 'dsctl lock release a --id one'
        step 'dsctl lock acquire a --owner ci'; step 'DSCTL_OWNER=ci dsctl lock release a'
        step 'dsctl lock release a --owner ci'
        step 'dsctl lock acquire a --owner ci --id one'; step 'dsctl lock release a --owner ci --id two'
        step 'dsctl lock release a --owner ci --id one'";
    assert_prints(&Shell::start(), text, "0\n0\n0\n77\n0\n0\n77\n0\n").await;
}

/// A shell that is given one command replaces itself with it, so the runner becomes the parent of
/// every step's `dsctl`.
#[tokio::test]
async fn a_runner_that_starts_each_step_is_not_their_shell() {
    let text = "printf '%s\\n' 'dsctl lock acquire a' 'dsctl lock release a' |
        xargs -d '\\n' -n 1 bash -c >/dev/null; dsctl lock show a -o name";
    assert_prints(&Shell::start(), text, "a\n").await;
}

#[tokio::test]
async fn parallel_subshells_and_child_scripts_do_not_release_each_others_locks() {
    let text = "(dsctl lock acquire a >/dev/null; touch held; until [ -e go ]; do sleep 0.05; done) &
        until [ -e held ]; do sleep 0.05; done; (dsctl lock release a >/dev/null; echo $?); touch go; wait
        dsctl lock acquire b >/dev/null; step 'dsctl lock release b'";
    assert_prints(&Shell::start(), text, "77\n77\n").await;
}

#[tokio::test]
async fn a_script_under_another_lock_does_not_release_a_level_of_a_nested_lock() {
    let text = "step 'dsctl lock acquire a --id one; dsctl lock acquire a --id one'
        step 'dsctl lock run other -- sh -c \"dsctl lock release a; exit \\$?\"'";
    assert_prints(&Shell::start(), text, "0\n77\n").await;
}

#[tokio::test]
async fn a_shell_releases_its_own_lock_without_a_flag() {
    let shell = Shell::start();
    for script in [
        "dsctl lock acquire a && dsctl lock release a",
        "token=$(dsctl lock acquire a -o token); dsctl lock release a",
        "token=$(dsctl lock acquire a -o token | cat); said=$(dsctl lock release a; true)",
        "trap \"dsctl lock release a\" EXIT; timeout 60 dsctl lock acquire a --id one",
        "(dsctl lock acquire a; true); timeout 60 dsctl lock release a",
    ] {
        let text = format!(
            "for shell in sh bash; do $shell -c '{script}' >/dev/null; dsctl lock list -o name; done"
        );
        assert_prints(&shell, &text, "").await;
    }
    let shared =
        "step 'dsctl lock acquire a -s'; step 'dsctl lock acquire a -s; dsctl lock release a'
        dsctl lock show a -o json | jq '.holders | length'";
    assert_prints(&shell, shared, "0\n0\n1\n").await;
}

/// A shell replaces a subshell with its last command, whose parent is then the main shell.
#[tokio::test]
async fn a_refused_sibling_or_parent_leaves_the_lock_of_a_running_subshell_alone() {
    let shell = Shell::start();
    let text = "cat > job <<'END'
        rm -f held go
        (dsctl lock acquire a --ttl 5m; touch held; until [ -e go ]; do sleep 0.05; done; dsctl lock release a) >/dev/null &
        until [ -e held ]; do sleep 0.05; done
        (dsctl lock acquire a; dsctl lock release a); echo $?
        dsctl lock release a; echo $?
        touch go; wait $!; echo $?
END";
    for program in ["sh", "bash"] {
        assert_prints(&shell, &format!("{text}\n{program} job"), "77\n77\n0\n").await;
    }
}

#[tokio::test]
async fn a_refused_subshell_leaves_the_lock_of_its_parent_alone() {
    let shell = Shell::start();
    let text = "cat > job <<'END'
        dsctl lock acquire a --ttl 5m >/dev/null
        (dsctl lock acquire a; dsctl lock release a) >/dev/null; echo $?
        (dsctl lock acquire a --id job; dsctl lock release a) >/dev/null; echo $?
        (trap 'dsctl lock release a >&2; echo $?' EXIT; token=$(dsctl lock acquire a -o token))
        (dsctl lock acquire b; dsctl lock release b; dsctl lock release a) >/dev/null; echo $?
END";
    for program in ["sh", "bash"] {
        assert_prints(&shell, &format!("{text}\n{program} job"), "77\n77\n77\n0\n").await;
    }
}

#[tokio::test]
async fn each_subshell_releases_its_own_permit() {
    let text = "take() { dsctl lock acquire a --permits 1/4 --ttl 5m -o token; }
        take > main; touch held
        for _ in 1 2 3; do
            (take >> held; until [ $(wc -l < held) = 3 ]; do sleep 0.05; done; dsctl lock release a) >/dev/null &
        done; wait
        dsctl lock show a -o json | jq -r '.holders[].token' | diff - main && echo kept";
    assert_prints(&Shell::start(), text, "kept\n").await;
}

#[tokio::test]
async fn a_release_in_another_container_explains_the_scope_of_an_id() {
    let shell = Shell::start();
    let container =
        "container() { unshare -rpf --mount-proc dsctl lock \"$@\" >/dev/null; echo $?; }";
    for (lock, label) in [("a", "ci"), ("b", "other")] {
        let text = format!(
            "{container}; DSCTL_OWNER=ci step 'dsctl lock acquire {lock} --ttl 5m --id job7'
            DSCTL_OWNER={label} container release {lock} --id job7"
        );
        let said = assert_prints(&shell, &text, "0\n77\n").await;
        assert!(said.contains("same --owner flag") && !said.contains("not acquired"), "{said}");
    }
    let said = assert_prints(&shell, "step 'dsctl lock release a'", "77\n").await;
    assert!(!said.contains("--owner"), "{said}");
    let text = format!(
        "{container}; for verb in acquire release; do container $verb c --id job7 --owner ci; done"
    );
    assert_prints(&shell, &text, "0\n0\n").await;
}

mod long {
    use super::*;

    /// CI runners give their scripts a terminal.
    #[tokio::test]
    async fn a_script_at_a_terminal_is_neither_asked_nor_confirmed_by_yes() {
        let text = r#"step 'dsctl lock acquire a --ttl 5m'
        echo 'dsctl lock release a; exit $?' > job
        for yes in 0 1; do for job in 'bash job' 'sh -ec ". ./job"' 'dsctl lock release a'; do
            echo y | DSCTL_YES=$yes script -qec "$job" /dev/null >/dev/null; echo $?
        done; done"#;
        assert_prints(&Shell::start(), text, "0\n77\n77\n77\n77\n77\n77\n").await;
    }

    #[tokio::test]
    async fn at_a_prompt_only_the_lock_of_another_shell_needs_a_confirmation() {
        let text = r"printf '%s\n' 'dsctl lock acquire a' 'dsctl lock release a' exit exit |
            script -qec 'bash --norc -i' /dev/null | grep -c y/N; dsctl lock list -o name
        step 'dsctl lock acquire b --ttl 5m'
        for answer in n y; do
            printf '%s\n' 'dsctl lock release b --yes' $answer exit |
                script -qec 'bash --norc -o vi -i' /dev/null | grep -c y/N; dsctl lock list -o name
        done";
        assert_prints(&Shell::start(), text, "0\n0\n1\nb\n1\n").await;
    }
}
