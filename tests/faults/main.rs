//! Tests that kill, freeze and cut off real nodes under load, and then check the clients' history.
#![recursion_limit = "256"]

mod cache;
mod lock;
mod queue_raft;
mod queue_redis;

mod long {
    mod small_disks;
}
