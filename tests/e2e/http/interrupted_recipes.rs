//! Ctrl-C reaches every process of a script, including the `jq` that is reading a response.

use std::process::Command;

use dsync_harness::process::Cluster;
use dsync_harness::source::root;

/// Interrupts the script and `jq` once, when the filter contains `$victim`.
const SCRIPT: &str = r#"
source <(awk '/^```/ { code = /^```bash/; next } code' "$1")
nodes=("$2") DS_TIMEOUT=30
jq() {
  if [[ $2 == *"$victim"* ]] && mkdir "interrupted$victim" 2>/dev/null; then kill -TERM $$ $BASHPID; fi
  command jq "$@"
}
for victim in .session .token; do
  with_lock "lock$victim" 60 0 true
  ask "lock/acquire/lock$victim?owner=next"
  echo "$victim $status"
done
"#;

#[tokio::test]
async fn a_lock_is_released_if_a_signal_arrives_while_its_grant_is_read() {
    let cluster = Cluster::start(1).await;
    let mut bash = Command::new("bash");
    bash.args(["-c", SCRIPT, "script"]).arg(root().join("docs/clients/curl.md"));
    bash.arg(&cluster.nodes[0].listen).current_dir(cluster.folder());
    let run = tokio::task::spawn_blocking(move || bash.output().unwrap()).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&run.stdout), ".session 200\n.token 200\n", "{run:?}");
    assert!(cluster.folder().join("interrupted.token").exists());
}

/// Types Ctrl-C while a command runs under `with_lock` in an interactive shell.
const AT_A_PROMPT: &str = r#"
{
  echo "source <(awk '/^\`\`\`/ { code = /^\`\`\`bash/; next } code' '$1'); nodes=($2) DS_TIMEOUT=30"
  echo "with_lock typed 600 0 sh -c 'touch started; exec sleep 60'"
  until [ -e started ]; do sleep 0.1; done
  printf '\003'
  sleep 1
  echo 'ask lock/acquire/typed?owner=next; echo $status >status; exit'
  until [ -e status ]; do sleep 0.1; done
} | script -qc 'bash --norc -i' /dev/null
"#;

#[tokio::test]
async fn ctrl_c_at_a_prompt_releases_the_lock() {
    let cluster = Cluster::start(1).await;
    let mut bash = Command::new("bash");
    bash.args(["-c", AT_A_PROMPT, "script"]).arg(root().join("docs/clients/curl.md"));
    bash.arg(&cluster.nodes[0].listen).current_dir(cluster.folder()).env("HISTFILE", "/dev/null");
    let run = tokio::task::spawn_blocking(move || bash.output().unwrap()).await.unwrap();
    let status = std::fs::read_to_string(cluster.folder().join("status")).unwrap();
    assert_eq!(status, "200\n", "{run:?}");
}
