//! Checks a list and a sorted set while the leader is killed, frozen and partitioned.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dsync_harness::cache::fifo::{Event, Operation, violations};
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::load::cache::resp_load::{Failure, RespClient};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use tokio::time::sleep;

/// Long enough for the other nodes to elect a leader, and to write without the old one.
const FAULT_DURATION: Duration = Duration::from_secs(4);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
enum Verb {
    Push,
    Pop,
    Read,
}

/// A key that is used as a queue, with its history.
#[derive(Debug, Default)]
struct Queue {
    is_sorted_set: bool,
    clock: AtomicU64,
    history: Mutex<Vec<Operation>>,
    stop: AtomicBool,
}

impl Queue {
    /// Sends a command, and records its outcome. Returns whether it has succeeded.
    async fn send(&self, client: &mut RespClient, verb: Verb) -> bool {
        let begin = self.clock.fetch_add(1, Ordering::SeqCst);
        let command = match (verb, self.is_sorted_set) {
            (Verb::Push, false) => &format!("RPUSH list {begin}"),
            (Verb::Push, true) => &format!("ZADD zset {begin} {begin}"),
            (Verb::Pop, false) => "LPOP list",
            (Verb::Pop, true) => "ZPOPMIN zset",
            (Verb::Read, false) => "LRANGE list 0 -1",
            (Verb::Read, true) => "ZRANGE zset 0 -1",
        };
        let reply = match verb {
            Verb::Push => client.send::<u64>(&[command]).await.map(|_| Vec::new()),
            Verb::Pop | Verb::Read => client.send::<Vec<u64>>(&[command]).await,
        };
        let has_succeeded = reply.is_ok();
        let event = match (verb, reply) {
            (_, Err(Failure::NotDone)) | (Verb::Read, Err(_)) => return false,
            (Verb::Push, Ok(_)) => Event::Pushed,
            (Verb::Push, Err(_)) => Event::PerhapsPushed,
            (Verb::Pop, Ok(reply)) if !reply.is_empty() => Event::Popped(reply[0]),
            (Verb::Pop, Err(_)) => Event::PerhapsPopped,
            (Verb::Pop | Verb::Read, Ok(elements)) => Event::Read(elements),
        };
        let end = self.clock.fetch_add(1, Ordering::SeqCst);
        self.history.lock().push(Operation { begin, end, event });
        has_succeeded
    }

    async fn work(self: Arc<Self>, mut client: RespClient, verbs: &[Verb], seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        while !self.stop.load(Ordering::Relaxed) {
            self.send(&mut client, verbs[rng.random_range(0..verbs.len())]).await;
            let pause = rng.random_range(0..30);
            sleep(Duration::from_millis(pause)).await;
        }
    }

    fn pop_count(&self) -> usize {
        self.history.lock().iter().filter(|it| matches!(it.event, Event::Popped(_))).count()
    }
}

/// Waits until clients have popped more elements, so that every fault lies between checked
/// operations, however slow the machine is.
async fn wait_for_progress(nodes: &Nodes, queues: &[Arc<Queue>]) {
    for queue in queues {
        let goal = queue.pop_count() + 10;
        nodes.cluster.wait_until("pops", async || (queue.pop_count() >= goal).then_some(())).await;
    }
}

#[tokio::test]
async fn a_list_and_a_sorted_set_lose_repeat_and_reorder_nothing() {
    let mut nodes = Nodes::start(true, "").await;
    let queues =
        [false, true].map(|is_sorted_set| Arc::new(Queue { is_sorted_set, ..Queue::default() }));
    let mut workers = Vec::new();
    for (node, queue) in queues.iter().flat_map(|it| nodes.cluster.nodes.iter().zip([it; 3])) {
        // Readers have their own connections, so that they go on at a node whose writes hang.
        for verbs in [&[Verb::Read][..], &[Verb::Push, Verb::Pop], &[Verb::Push, Verb::Pop]] {
            let client = RespClient::new(&node.listen, 2, CLIENT_TIMEOUT);
            let seed = workers.len().try_into().expect("there are few");
            workers.push(tokio::spawn(Arc::clone(queue).work(client, verbs, seed)));
        }
    }

    wait_for_progress(&nodes, &queues).await;
    let leader = nodes.cluster.wait_for_leader().await.at;
    nodes.cluster.node(leader).kill();
    wait_for_progress(&nodes, &queues).await;
    nodes.cluster.spawn_all().await;
    nodes.wait_until_serving(3).await;

    let leader = &nodes.cluster.nodes[nodes.cluster.wait_for_leader().await.at];
    leader.signal(Signal::STOP);
    tokio::join!(sleep(FAULT_DURATION), wait_for_progress(&nodes, &queues));
    leader.signal(Signal::CONT);
    nodes.wait_until_serving(3).await;

    let names: Vec<_> = nodes.cluster.nodes.iter().map(|node| node.name.as_str()).collect();
    nodes.cluster.faults.isolate(names[nodes.cluster.wait_for_leader().await.at], &names);
    tokio::join!(sleep(FAULT_DURATION), wait_for_progress(&nodes, &queues));
    nodes.cluster.faults.heal();
    nodes.wait_until_serving(3).await;
    wait_for_progress(&nodes, &queues).await;

    for queue in &queues {
        queue.stop.store(true, Ordering::Relaxed);
    }
    for worker in workers {
        worker.await.expect("a worker ends");
    }
    for queue in &queues {
        for node in &nodes.cluster.nodes {
            let mut client = RespClient::new(&node.listen, 2, CLIENT_TIMEOUT);
            let read = async || queue.send(&mut client, Verb::Read).await.then_some(());
            nodes.cluster.wait_until("the last read", read).await;
            node.assert_no_panic();
        }
        let (pops, history) = (queue.pop_count(), queue.history.lock());
        println!("{} operations, of which {pops} are pops", history.len());
        let found = violations(&history);
        assert!(found.is_empty(), "sorted set: {}\n{}", queue.is_sorted_set, found.join("\n"));
    }
}

#[test]
fn the_checker_passes_only_histories_of_a_single_queue() {
    use Event::{PerhapsPopped, PerhapsPushed, Popped, Pushed, Read};
    for (events, is_valid) in [
        (vec![Popped(0), Read(vec![2])], true),
        (vec![PerhapsPopped, Popped(2), Read(vec![])], true),
        (vec![PerhapsPushed, Read(vec![0, 2]), Read(vec![0, 2, 4])], true),
        (vec![PerhapsPushed, Read(vec![0, 2, 4]), Read(vec![0, 2])], false),
        (vec![PerhapsPopped, Read(vec![])], false),
        (vec![PerhapsPopped, Read(vec![0]), Read(vec![0, 2])], false),
        (vec![Popped(0), Popped(0)], false),
        (vec![Popped(0), Read(vec![0, 2])], false),
        (vec![Popped(2), Popped(0)], false),
        (vec![Read(vec![2, 0])], false),
        (vec![Read(vec![0, 2, 2])], false),
        (vec![Read(vec![0, 2, 3])], false),
    ] {
        let all = (0..).step_by(2).zip([Pushed, Pushed].into_iter().chain(events));
        let history: Vec<_> =
            all.map(|(begin, event)| Operation { begin, end: begin + 1, event }).collect();
        assert_eq!(violations(&history).is_empty(), is_valid, "{history:?}");
    }
}
