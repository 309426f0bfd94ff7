//! Support for wire protocol tests: a fake service behind the real server, and a client that sends
//! raw bytes.

mod clock;
mod counting;
pub mod golden;
mod idle_connections;
mod locks;
mod raw;
mod service;

pub use clock::Shifted;
pub use counting::Counting;
pub use idle_connections::open_idle_connections;
pub use locks::Locks;
pub use raw::{Raw, frame, raise_open_file_limit, request_frame, spawn_canned_server};
pub use service::{HandlerCounts, Service, TestServer, name, net, test_client_hello};
