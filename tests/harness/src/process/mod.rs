//! Real clusters: `dsd` processes on loopback, `dsctl` as users run it, faults in between.

pub mod access;
pub mod binaries;
pub mod clock;
pub mod cluster;
pub mod compose;
pub mod dev;
pub mod doctor;
pub mod dsctl;
pub mod load_balancer;
pub mod local;
pub mod machines;
pub mod meter;
pub mod namespace;
pub mod node;
pub mod panics;
pub mod ports;
pub mod process_tree;
pub mod proxy;
pub mod python;
pub mod redis;
pub mod redis_sets;
pub mod resp;
pub mod rules;
pub mod shape;
pub mod slow_disk;
pub mod slow_link;
pub mod stats;
pub mod steps;
pub mod unit;
pub mod web;

pub use access::Access;
pub use cluster::{Cluster, Leader, Plan};
pub use dev::Dev;
pub use dsctl::{Background, Run};
pub use load_balancer::{Balancer, BalancerPlan, LoadBalancer};
pub use node::Node;
pub use redis::{Redis, RedisPlan};

/// Returns the full name of the running test, so that it can run itself in another process.
pub fn test_name() -> String {
    std::thread::current().name().expect("libtest names the thread of a test").to_owned()
}

/// Returns the real network, with the credentials of the last [`Access::enter`] if there was one.
pub fn net() -> dsync::net::Net {
    match access::current_access() {
        Some(access) => access.net(),
        None => std::sync::Arc::new(dsync::net::TcpNetwork),
    }
}
