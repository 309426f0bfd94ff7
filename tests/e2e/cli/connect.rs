//! `Client::connect` and `Client::from_env` against real nodes.

use std::collections::BTreeMap;

use dsync::lock::{Acquire, LockError, Session, SessionOptions};
use dsync::secure::ClusterSecret;
use dsync::{Client, Code};
use dsync_core::access::Right;
use dsync_harness::process::{Access, Cluster, Plan};

async fn lock_and_unlock(client: &Client) -> Result<(), LockError> {
    let session = Session::open(client, SessionOptions::new("test")).await?;
    session.acquire("a", &Acquire::exclusive()).await?.release().await?;
    session.close().await
}

#[tokio::test]
async fn a_client_connects_although_one_endpoint_is_down() {
    let mut cluster = Cluster::start(1).await;
    let endpoints = format!("127.0.0.1:{}, {}", cluster.spare_port(), cluster.endpoints());
    lock_and_unlock(&Client::connect(&endpoints).unwrap()).await.unwrap();
}

#[tokio::test]
async fn a_client_authenticates_with_the_environment_variables_of_dsctl() {
    let secrets = [ClusterSecret::new([1; 32])];
    Access::of(&secrets, Right::Admin).enter();
    let lines = format!("CLUSTER_SECRET={}\n", secrets[0].print());
    let cluster = Cluster::start_plan(Plan { size: 1, lines, ..Plan::default() }).await;
    let with = async |variables: &[(&str, String)]| {
        let mut all: BTreeMap<_, _> = variables.iter().cloned().collect();
        all.insert("DSCTL_ENDPOINTS", cluster.endpoints());
        lock_and_unlock(&Client::from_vars(&|name| all.get(name).cloned()).unwrap()).await
    };
    let writer = Access::of(&secrets, Right::Writer).variables();
    with(&writer).await.unwrap();

    let reader = Access::of(&secrets, Right::Reader).variables();
    let elsewhere = [&writer[..], &[("DSCTL_CLUSTER", "another".to_owned())]].concat();
    for variables in [&[][..], &reader, &elsewhere] {
        let refused = with(variables).await;
        let is_denied = matches!(&refused, Err(LockError::Fault(f)) if f.code == Code::Denied);
        assert!(is_denied, "{refused:?}");
    }
}
