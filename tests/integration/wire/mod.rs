//! The wire protocol and the client library over real sockets: framing, handshakes and limits.

mod abuse;
mod client;
mod descriptors;
mod expiry;
mod frames;
mod http;
mod lock;
