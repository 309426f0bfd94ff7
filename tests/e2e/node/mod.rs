//! The `dsd` process: startup, shutdown, networking, limits, logs and metrics.

mod addresses;
mod admin_latency;
mod alerts;
mod all_roles;
mod blocked_calls;
mod busy;
mod dev;
mod files;
mod forward;
mod heavy_requests;
mod lifecycle;
mod limits;
mod links;
mod logs;
mod networks;
mod observability;
mod operators;
mod overload;
mod peers;
mod slow_clients;
mod three_machines;

mod basic {
    mod config;
}
