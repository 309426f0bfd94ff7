//! The servers of a scenario, and the faults that can be injected into them.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::namespace::Remote;
use dsync_harness::process::proxy::Rule;
use dsync_harness::process::{
    Balancer, BalancerPlan, Cluster, LoadBalancer, Node, Plan, Redis, RedisPlan,
};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::front::Front;
use crate::observer::Observer;
use crate::scenario::{Fault, Scenario, Victim, Way};

/// The fault proxy's names for clients of dsync's own protocol, and for all other clients.
const CLIENTS: [&str; 2] = ["client", "stranger"];

#[derive(Debug)]
pub(crate) struct World {
    /// One load balancer for HTTP and one for dsync's own protocol. Empty if clients connect to the
    /// nodes directly.
    balancers: Vec<LoadBalancer>,
    front: Option<Front>,
    is_front_alone: bool,
    cluster: Cluster,
    redis: Option<Redis>,
    /// The node that the fault of the scenario hits.
    victim: usize,
    fault: Option<Fault>,
}

impl World {
    pub(crate) async fn start(scenario: &Scenario) -> Self {
        let mut lines = "DSYNC_INSECURE=true\n".to_owned();
        if scenario.role == Role::Cache {
            // Keep the cache small, so that a scenario can fill it.
            lines.push_str("CACHE_MEMORY_BYTES=1MiB\n");
        }
        let mut redis = None;
        if scenario.on_redis {
            let server =
                Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
            lines = format!("{lines}REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", server.port());
            redis = Some(server);
        }
        let role = Some(scenario.role);
        let host = Some(Remote::FAR);
        let proxied = scenario.proxied;
        let mut cluster = Cluster::prepare(Plan { role, lines, host, proxied, ..Plan::default() });
        for node in &mut cluster.nodes {
            // Let tokens start at the same values as in production.
            node.environment.push(("COUNT_FROM".to_owned(), String::new()));
        }
        let fault = scenario.fault.map(|(_, fault)| fault);
        let is_front_alone = matches!(scenario.way, Way::Front(_));
        let mut this = Self {
            balancers: Vec::new(),
            front: None,
            is_front_alone,
            cluster,
            redis,
            victim: 0,
            fault,
        };
        this.start_nodes().await;
        for plan in balancers(scenario.way) {
            this.balancers.push(LoadBalancer::start(plan, &this.addresses()).await);
        }
        if let Way::Front(page) | Way::FrontAndNodes(page) = scenario.way {
            this.front = Some(Front::start(page, this.addresses().remove(0)).await);
        }
        // Nodes that keep their data in Redis have no leader.
        if let Some((victim, _)) = scenario.fault.filter(|_| !scenario.on_redis) {
            let leader = this.cluster.wait_for_leader().await.at;
            this.victim = (leader + usize::from(victim == Victim::Follower)) % 3;
        }
        this
    }

    /// Starts the nodes that do not run, and waits until each of them serves.
    pub(crate) async fn start_nodes(&mut self) {
        self.cluster.spawn_all().await;
        for node in &self.cluster.nodes {
            let observer = Observer::new(vec![node.listen.clone()], 0);
            match node.role {
                Role::Lock => drop(observer.lock("any").await),
                Role::Queue => drop(observer.ask("GET queue/stats", "any", "", "").await),
                Role::Cache => observer.await_whole_cache().await,
            }
        }
    }

    fn addresses(&self) -> Vec<String> {
        self.cluster.nodes.iter().map(|node| node.advertise.clone()).collect()
    }

    /// Returns the addresses for clients: a load balancer, or else all nodes with the victim first.
    pub(crate) fn endpoints(&self, for_http: bool) -> Vec<String> {
        if let Some(front) = &self.front {
            let nodes = if self.is_front_alone { Vec::new() } else { self.addresses() };
            return [vec![front.address.clone()], nodes].concat();
        }
        if let Some(balancer) = self.balancers.get(usize::from(!for_http)) {
            return vec![balancer.address.clone()];
        }
        let mut all = self.addresses();
        all.rotate_left(self.victim);
        all
    }

    pub(crate) const fn front(&self) -> &Front {
        self.front.as_ref().unwrap()
    }

    pub(crate) fn observer(&self) -> Observer {
        let nodes = self.cluster.nodes.iter().map(|node| node.listen.clone());
        Observer::new(nodes.collect(), self.victim + 1)
    }

    /// Injects the scenario's fault into the victim node.
    pub(crate) fn inject_fault(&mut self) {
        let names: Vec<String> = self.cluster.nodes.iter().map(|node| node.name.clone()).collect();
        match self.fault.unwrap() {
            Fault::Stopped => self.cluster.node(self.victim).signal(Signal::TERM),
            Fault::Killed => self.cluster.node(self.victim).kill(),
            Fault::Frozen => self.cluster.node(self.victim).signal(Signal::STOP),
            Fault::CutOff => {
                let all: Vec<&str> = names.iter().map(String::as_str).collect();
                self.cluster.faults.isolate(&names[self.victim], &all);
            }
            Fault::Deaf => {
                let deaf = &names[self.victim];
                let hold = Rule { hold: true, ..Rule::default() };
                for other in names.iter().filter(|name| *name != deaf) {
                    self.cluster.faults.set(other, deaf, hold);
                }
            }
        }
    }

    pub(crate) fn kill_nodes(&mut self) {
        self.cluster.kill_all();
    }

    pub(crate) fn signal_nodes(&self, signal: Signal) {
        self.cluster.nodes.iter().for_each(|node| node.signal(signal));
    }

    /// Replaces the cluster with a new, empty one that has the same names and addresses.
    pub(crate) async fn replace_cluster(&mut self) {
        self.cluster.kill_all();
        self.cluster.nodes.iter_mut().for_each(Node::wipe);
        self.start_nodes().await;
    }

    /// Kills the processes that store the data: Redis if it is used, and otherwise all nodes.
    pub(crate) fn begin_outage(&mut self) {
        match &mut self.redis {
            Some(redis) => redis.kill9(),
            None => self.kill_nodes(),
        }
    }

    pub(crate) async fn end_outage(&mut self) {
        if let Some(redis) = &mut self.redis {
            redis.restart().await;
        }
        self.start_nodes().await;
    }

    /// Holds back all replies to clients, while their requests still take effect.
    pub(crate) fn hold_answers(&self) {
        self.set_client_rule(|client, node| (node, client), Rule { mute: true, ..Rule::default() });
    }

    /// Holds back all traffic from clients to the nodes.
    pub(crate) fn cut_off_clients(&self) {
        self.set_client_rule(|client, node| (client, node), Rule { hold: true, ..Rule::default() });
    }

    /// Removes all network faults, so that held traffic is delivered.
    pub(crate) fn heal(&self) {
        self.cluster.faults.heal();
    }

    /// Closes all client connections and discards their held traffic. New connections work.
    pub(crate) async fn break_connections(&self) {
        self.set_client_rule(
            |client, node| (client, node),
            Rule { closed: true, ..Rule::default() },
        );
        // Yield to the proxies, which run on this thread and check their rules more often than
        // this.
        sleep(Duration::from_millis(50)).await;
        self.heal();
    }

    fn set_client_rule(&self, way: for<'a> fn(&'a str, &'a str) -> (&'a str, &'a str), rule: Rule) {
        for node in &self.cluster.nodes {
            assert_ne!(node.listen, node.advertise, "the scenario must be `proxied`");
            for (from, to) in CLIENTS.map(|client| way(client, &node.name)) {
                self.cluster.faults.set(from, to, rule);
            }
        }
    }
}

fn balancers(way: Way) -> Vec<BalancerPlan> {
    let kind = match way {
        Way::Addresses | Way::Front(_) | Way::FrontAndNodes(_) => return Vec::new(),
        Way::Haproxy | Way::BareHaproxy | Way::CuttingHaproxy => Balancer::Haproxy,
        Way::Nginx | Way::CuttingNginx => Balancer::Nginx,
    };
    let plan = |kind| BalancerPlan {
        host: Remote::NEAR,
        cuts: matches!(way, Way::CuttingHaproxy | Way::CuttingNginx),
        bare: way == Way::BareHaproxy,
        ..BalancerPlan::of(kind)
    };
    vec![plan(kind), plan(Balancer::HaproxyTcp)]
}
