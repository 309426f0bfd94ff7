//! A consumer that reads from several queues, by weight.

use std::time::Duration;

use dsync::queue::{Consumer, ConsumerOptions};
use dsync_core::queue::Command;
use dsync_harness::jobs::test_client::job;

use super::cluster::{Deployment, NONE, SOON};

fn consumer(place: &Deployment, queues: &[(&str, u32)]) -> Consumer {
    Consumer::weighted(place.at(2).client(), queues, ConsumerOptions::new("tester")).unwrap()
}

pub(crate) async fn queues_are_served_by_their_weights(place: &Deployment) {
    let user = place.at(0);
    for queue in [place.queue, "light", "paused"] {
        user.at(queue).create((0..20).map(|n| job(&n.to_string(), ""))).await;
    }
    user.at("paused").set(Command::Pause { reason: String::new() }).await;
    let all = consumer(place, &[("empty", 50), ("paused", 50), (place.queue, 3), ("light", 1)]);
    for _ in 0..20 {
        all.next(NONE).await.unwrap().unwrap().ack().await.unwrap();
    }
    assert_eq!(user.counts().await, [5, 0, 0, 0]);
    assert_eq!(user.at("light").counts().await, [15, 0, 0, 0]);
}

pub(crate) async fn an_idle_consumer_leases_only_what_it_gets(place: &Deployment) {
    let users = [place.at(0), place.at(1).at("other")];
    let both = consumer(place, &[(place.queue, 1), ("other", 1)]);
    for round in 0..4 {
        let id = round.to_string();
        let pushing = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            tokio::join!(users[0].create([job(&id, "")]), users[1].create([job(&id, "")]));
        };
        let first = tokio::join!(both.next(SOON), pushing).0.unwrap().unwrap();
        // The lease of the other job would outlast this wait.
        let second = both.next(SOON).await.unwrap().expect("the other job was not left leased");
        assert_ne!(first.queue(), second.queue());
        for job in [first, second] {
            assert_eq!(job.attempt(), 1);
            job.ack().await.unwrap();
        }
    }
}
