//! Clusters of nodes that have all roles.

use tempfile::TempDir;

use super::cluster::Cluster;
use super::node::Node;
use super::ports::Ports;

/// Writes the files of the nodes `m1`, `m2` and so on, with the first `founders` in `JOIN`; starts nothing.
pub fn prepare(size: usize, founders: usize, lines: &str) -> Cluster {
    let folder = TempDir::with_prefix("dsync-test-").expect("a temporary folder can be made");
    let mut ports = Ports::claim();
    let own: Vec<u16> = (0..size).map(|_| ports.take()).collect();
    let join: Vec<_> = own.iter().take(founders).map(|port| format!("127.0.0.1:{port}")).collect();
    let lines = format!("JOIN={}\n{lines}\n", join.join(","));
    let node = |(number, port): (usize, u16)| {
        let name = format!("m{number}");
        let mut node = Node::prepare(folder.path(), &name, port, ports.take(), &lines);
        node.has_all_roles = true;
        node
    };
    let nodes = (1..).zip(own).map(node).collect();
    Cluster::of(nodes, ports, folder)
}

/// Starts `size` nodes, founds their cluster, and waits until all serve.
pub async fn start(size: usize, lines: &str) -> Cluster {
    let mut cluster = prepare(size, size, lines);
    start_and_initialize(&mut cluster).await;
    cluster
}

/// Starts prepared nodes, founds their cluster, and waits until all serve.
pub async fn start_and_initialize(cluster: &mut Cluster) {
    cluster.spawn_all().await;
    cluster.dsctl(&["cluster", "init", "--timeout", "30s"]).await.expect(0);
    wait_until_all_roles_serve(cluster).await;
}

/// Waits until every node that the cluster knows serves all its roles.
pub async fn wait_until_all_roles_serve(cluster: &Cluster) {
    cluster.dsctl(&["cluster", "wait", "--for", "all-up", "--timeout", "60s"]).await.expect(0);
}

/// Acquires a lock, pushes a job and sets a key, all named `name`.
pub async fn put(cluster: &Cluster, name: &str) {
    for change in [
        &["lock", "acquire", name, "--ttl", "1h"][..],
        &["queue", "push", name, name, "--id", name],
        &["cache", "set", name, name],
    ] {
        cluster.dsctl(&[change, &["--timeout", "30s"]].concat()).await.expect(0);
    }
}

/// Returns whether the lock, the job and the key that [`put`] created exist.
pub async fn has(cluster: &Cluster, name: &str) -> [bool; 3] {
    let has = async |look: [&str; 3]| {
        let run = cluster.dsctl(&[&look[..], &["--timeout", "30s", "-o", "json"]].concat()).await;
        run.code == 0 && run.json().get("items").and_then(|it| it.as_array()) != Some(&Vec::new())
    };
    [
        has(["lock", "show", name]).await,
        has(["queue", "peek", name]).await,
        has(["cache", "get", name]).await,
    ]
}
