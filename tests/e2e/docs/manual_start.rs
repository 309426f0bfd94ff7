//! Starts the nine nodes of `docs/operate/separate-roles.md` on their documented ports, in a
//! private network namespace.

use std::fs;

use dsync_core::node::Role;
use dsync_harness::process::namespace::Namespace;
use dsync_harness::process::node::Node;
use tempfile::TempDir;

use super::documents::split_blocks_and_prose;
use super::manual::{
    FOUNDED, TOKEN, WRITTEN, procedure_commands, procedure_pages, run_shell_commands,
};

mod long {
    use super::*;

    #[tokio::test]
    async fn nine_nodes_start_from_the_documented_env_file() {
        let Some(_network) = Namespace::enter() else { return };
        let folder = TempDir::new().unwrap();
        let (blocks, _) = split_blocks_and_prose(&procedure_pages());
        let here = folder.path();
        run_shell_commands(here, "", &procedure_commands(WRITTEN));
        let first = fs::read_to_string(here.join("lock1.env")).unwrap();

        let mut nodes = Vec::new();
        for (role, port) in Role::ALL.into_iter().zip([8001, 9001, 7001]) {
            for machine in 1..=3 {
                let mut node = Node::prepare(here, &format!("{role}-{machine}"), port, 0, "");
                let own = first
                    .replace("lock-1", &node.name)
                    .replace("/lock1", &format!("/{role}{machine}"))
                    .replace("NODE_PORT=8001", &format!("NODE_PORT={port}"))
                    .replace("NODE_HOST=0.0.0.0", &format!("NODE_HOST=10.0.0.{machine}"))
                    .replace(
                        "ADVERTISE=10.0.0.1:8001",
                        &format!("ADVERTISE=10.0.0.{machine}:{port}"),
                    )
                    .replace("10.0.0.", "127.0.0.");
                fs::write(&node.env_file, own.replace("=lock\n", &format!("={role}\n"))).unwrap();
                node.role = role;
                // The node's working folder is not the folder that holds the secret.
                node.spawn();
                nodes.push(node);
            }
        }
        for node in &nodes {
            node.wait_until_logged("dsctl cluster init").await;
        }
        run_shell_commands(here, "", &procedure_commands(FOUNDED));
        let check = blocks.iter().skip_while(|block| !block.before.contains(FOUNDED)).nth(1);
        run_shell_commands(here, "", &check.unwrap().commands);
        run_shell_commands(
            here,
            "127.0.0.2:8001",
            "CLUSTER_SECRET_FILE=cluster.secret dsctl queue stats",
        );
        run_shell_commands(here, "", &procedure_commands(TOKEN));
    }
}
