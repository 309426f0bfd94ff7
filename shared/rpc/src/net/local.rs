//! This side of an accepted connection.

use std::any::Any;
use std::net::SocketAddr;

use tokio::net::TcpStream;

use super::Stream;

/// The address at which a connection has arrived; `None`: it is not plain TCP.
pub fn local_address(stream: &Stream) -> Option<SocketAddr> {
    let stream: &dyn Any = &**stream;
    stream.downcast_ref::<TcpStream>()?.local_addr().ok()
}
