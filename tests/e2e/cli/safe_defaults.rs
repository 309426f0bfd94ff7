//! Without a flag, `dsctl` reads no file that an argument's text names, destroys no file or
//! credential, and puts no application data into a debug bundle.

use dsync_harness::process::{Cluster, machines};
use dsync_harness::source::root;

use super::shell_doubts::Shell;
use crate::security::cluster_tokens::enable_cluster_secret;

/// Runs a script that must succeed. In it, `fails CODE COMMAND…` expects that exit code.
async fn run_script(shell: &Shell, script: &str) -> String {
    let prelude = r#"set -ex
        fails() { code=0; "${@:2}" >said 2>&1 || code=$?; cat said >&2; test $code = $1; }"#;
    shell.run(&format!("{prelude}\n{script}")).await.expect(0).stdout.clone()
}

#[tokio::test]
async fn an_argument_reads_a_file_only_with_a_flag() {
    let script = r#"echo private >file
        for verb in 'queue push q' 'cache set k' 'queue cron add c s @yearly' 'queue cron add c s --every 9h'; do
          fails 64 dsctl $verb @file
          grep -e '--file.*--literal' said >&2
          fails 64 dsctl $verb --file=file
          fails 66 dsctl $verb --file missing
        done
        fails 64 dsctl cache mset a=1 k=@file
        fails 66 dsctl cache get a
        fails 64 dsctl queue push q --jsonl '{"payload": 1}'
        for how in '--file file' '--literal -- @file' '--literal -- -'; do
          dsctl queue push q $how <file >&2
          dsctl cache set k $how <file >&2
          dsctl queue cron add c s @yearly $how <file >&2
          dsctl queue pop q --ack -o jsonl | jq .payload
          dsctl cache get k -o json | jq .value
          dsctl queue export c | jq '.schedule.job.payload // empty'
        done"#;
    let expected = ["\"private\\n\"\n", "\"@file\"\n", "\"-\"\n"].map(|line| line.repeat(3));
    assert_eq!(run_script(&Shell::start(), script).await, expected.concat());
}

#[tokio::test]
async fn a_file_is_replaced_only_by_a_later_copy_of_the_same_data() {
    let other = machines::start(1, "").await;
    let script = format!(
        r"other='-e {}'
        dsctl queue push q x; dsctl queue push r x; dsctl $other queue push q y
        dsctl init --no-context; cp cluster.secret secret.copy
        for save in backup 'raft snapshot save' 'queue export q'; do
          fails 64 dsctl $save cluster.secret
          cmp cluster.secret secret.copy
          : >nightly; dsctl $save nightly; dsctl $save nightly; cp nightly copy
          fails 64 dsctl $other $save nightly
          cmp nightly copy
          dsctl $other $save nightly --yes; dsctl $other $save nightly
        done
        dsctl queue export q jobs; fails 64 dsctl queue export r jobs
        dsctl queue export q >piped; dsctl $other queue purge q --confirm q
        fails 64 dsctl $other queue export q piped; dsctl queue export q piped
        dsctl raft snapshot save locks; fails 64 dsctl raft snapshot save locks --role queue
        dsctl backup all; fails 64 dsctl raft snapshot save all
        fails 64 dsctl backup list; test ! -e list; dsctl backup ./list",
        other.endpoints()
    );
    run_script(&Shell::start(), &script).await;
}

#[tokio::test]
async fn a_dry_run_shows_a_backup_without_a_cluster() {
    let script = r"dsctl backup all >&2; dsctl raft snapshot save one --role queue >&2
        cluster=$(dsctl node info node-queue-1 -o json | grep -m1 -oP 'cluster.: .\K\w+')
        for file in all one; do
          dsctl restore $file --dry-run -e 127.0.0.1:1 -o plain >shown
          grep -q ^queue.*$cluster shown; cut -f 1 shown
          head -c 60 $file >cut; fails 65 dsctl restore cut --dry-run
          fails 64 dsctl restore <(cat $file) --dry-run
        done";
    assert_eq!(run_script(&Shell::start(), script).await, "lock\nqueue\ncache\nqueue\n");
}

#[tokio::test]
async fn each_step_of_a_secret_rotation_can_be_repeated() {
    let script = r"change() { dsctl init --no-context --previous previous --reader-token reader --change $@; }
        fails 78 change next; test ! -e cluster.secret
        dsctl init --no-context
        fails 64 dsctl init --previous ./cluster.secret --change forget --yes
        for round in 1 2; do
          cp cluster.secret old
          change next; cp previous new; change next; cmp previous new
          fails 64 change forget
          # The two files hold the whole state, because they are copied between machines.
          mkdir $round; cp cluster.secret previous old new $round; cd $round
          change swap; change swap; cmp cluster.secret new; cmp previous old
          fails 73 change next
          change forget; change forget; cmp cluster.secret new; test ! -s previous
        done
        change next; change forget --yes; cmp cluster.secret new
        cp ../../old previous; fails 64 change swap; fails 64 change forget";
    run_script(&Shell::start(), script).await;
}

#[tokio::test]
async fn a_revocation_that_reaches_no_node_is_no_success() {
    let script = r"dsctl init --no-context; export CLUSTER_SECRET_FILE=cluster.secret
        export DSCTL_ENDPOINTS=127.0.0.1:1
        dsctl token create ci --role reader --file tokens
        fails 75 dsctl token revoke ci --file tokens; fails 1 grep '^reader ci' tokens";
    run_script(&Shell::start(), script).await;
}

#[tokio::test]
async fn a_restore_names_the_cluster_that_it_would_overwrite() {
    let script = r#"dsctl backup all; dsctl raft snapshot save one --role cache
        dsctl context add production -e $DSCTL_ENDPOINTS
        for file in all one; do
          fails 64 dsctl restore $file --context production
          grep "into the cluster at $DSCTL_ENDPOINTS (context production)" said
        done"#;
    run_script(&Shell::start(), script).await;
}

#[tokio::test]
async fn the_credentials_of_another_cluster_survive_in_a_renamed_context() {
    let script = r"token() { dsctl context export $1 | jq -r .access.token; }
        dsctl init --secret a >&2; a=$(token); dsctl context export >a.json
        dsctl init --secret b >&2; b=$(token)
        dsctl context import a.json >&2; dsctl context import a.json >&2
        test $(token local) = $a; test $(token local.1) = $a; test $(token local.2) = $b
        for step in next swap forget; do dsctl init --secret a --previous p --change $step >&2; done
        dsctl context list -o name";
    assert_eq!(run_script(&Shell::start(), script).await, "local\nlocal.1\nlocal.2\n");
}

#[tokio::test]
async fn a_debug_bundle_contains_no_application_data() {
    let script = r#"for n in 1 2 3 4; do dsctl queue push mails private-payload --max-attempts 1; done
        dsctl queue work mails --drain -- sh -c 'echo "KeyError: $(cat)" >&2; exit 1' || :
        dsctl queue push paused x; dsctl queue pause paused --reason private-reason
        dsctl cache set private-key v --fence 5; dsctl cache clear-fence private-key
        token=$(dsctl lock acquire a -o token)
        dsctl lock force-release a --token $token --reason private-reason
        dsctl doctor cluster health | grep private-payload
        dsctl debug bundle --file bundle; tar -xzOf bundle >all
        grep KeyError all; grep clear-fence all; fails 1 grep private- all"#;
    run_script(&Shell::start(), script).await;
}

#[tokio::test]
async fn removing_a_member_at_a_terminal_needs_a_confirmation() {
    let cluster = Cluster::start(3).await;
    let script = format!(
        r"export DSCTL_ENDPOINTS={}; dsctl cluster wait --for all-up
        remove() {{ echo $1 | script -qec 'dsctl cluster remove node-lock-3' /dev/null; }}
        fails 64 remove n; dsctl cluster members | grep node-lock-3
        remove y; test $(dsctl cluster members -o name | wc -l) = 2",
        cluster.endpoints()
    );
    run_script(&Shell::start(), &script).await;
}

#[tokio::test]
async fn a_command_behind_setsid_gets_signals_and_ends_with_its_lease() {
    let script = r#"echo 'trap "exit 5" USR1; echo $$ > pid; while :; do sleep 0.05; done' > job
        start() { rm -f pid; dsctl lock run l "$@" -- env setsid sh job & until [ -s pid ]; do sleep 0.05; done; }
        start; sleep 0.2; kill -USR1 $!; fails 5 wait $!
        start --max-hold 3s; fails 80 wait $!; fails 1 kill -0 $(cat pid)"#;
    run_script(&Shell::start(), script).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn rotation_keeps_the_last_backup_of_a_lost_cluster() {
        let lost = machines::start(1, "").await;
        let script = format!(
            r"mkdir saved
        for year in 2001 2002; do dsctl -e {} backup saved/dsync-${{year}}0101T000000Z.backup >&2; done
        for year in 2003 2004; do dsctl backup saved/dsync-${{year}}0101T000000Z.backup >&2; done
        {}/docker/systemd/rotate-backups saved 2 >&2
        ls saved | cut -c 7-10 | head -n -1",
            lost.endpoints(),
            root().display()
        );
        assert_eq!(run_script(&Shell::start(), &script).await, "2002\n2004\n");
    }

    #[tokio::test]
    async fn a_secret_rotation_does_not_run_ahead_of_the_nodes() {
        let shell = Shell::start();
        let setting = enable_cluster_secret();
        let cluster = machines::start(1, &setting).await;
        let script = format!(
            r"{setting}export DSCTL_ENDPOINTS={}
        change() {{ dsctl init --no-context --previous previous --change $@; }}
        echo $CLUSTER_SECRET >cluster.secret; cp cluster.secret old
        change next; fails 73 change swap; cmp cluster.secret old
        change swap -e 127.0.0.1:1; fails 73 change forget; cmp previous old",
            cluster.endpoints()
        );
        run_script(&shell, &script).await;
    }

    #[tokio::test]
    async fn a_command_behind_setsid_is_awaited() {
        let script = r#"echo 'sleep 0.2; exit 3' > job; echo 'sleep 0.1 & exec setsid "$@"' > wrapper
        for wrapper in setsid 'env setsid' 'nice setsid' 'sh wrapper'; do
          fails 3 dsctl lock run l -- $wrapper sh job
          fails 4 dsctl lock run l -- $wrapper sh -c 'exit 4'
          dsctl lock run l -- $wrapper sh -c '(sleep 0.3; touch step) &'; rm step
        done
        fails 3 dsctl lock run l -- bash -c 'setsid sh job'
        fails 3 dsctl lock run l -- setsid -w sh job
        # The program often exits before the guardian looks for it.
        for _ in $(seq 20); do fails 3 dsctl lock run l -- setsid sh -c 'sleep 0.05 & exit 3'; done
        dsctl lock run l -- setsid -f sh job
        dsctl lock run l -- bash -c 'setsid --fork sh job'
        dsctl queue push q x --max-attempts 1
        fails 82 dsctl queue work q --drain -- env setsid sh job"#;
        run_script(&Shell::start(), script).await;
    }
}
