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
pub use idle_connections::crowd;
pub use locks::Locks;
pub use raw::{Raw, answering, frame, many_descriptors, request_frame};
pub use service::{HandlerCounts, Service, TestServer, hail, name, net};
