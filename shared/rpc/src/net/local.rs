//! Helpers for the local end of a connection.

use std::any::Any;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::SockRef;
use tokio::net::TcpStream;

use super::Stream;
use crate::secure::stream_under_tls;

/// Returns the local address of a connection, or `None` if the connection is not plain TCP.
pub fn local_address(stream: &Stream) -> Option<SocketAddr> {
    let stream: &dyn Any = &**stream;
    stream.downcast_ref::<TcpStream>()?.local_addr().ok()
}

/// Returns the local address that the routing table selects for reaching `to`. No packet is sent.
pub fn source_address_for(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((to, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Moves an accepted connection to the current runtime, so that its I/O no longer depends on the
/// thread that accepted it. Does nothing if the connection is not TCP or its socket cannot be
/// duplicated.
pub fn move_to_current_runtime(stream: &mut Stream) {
    if let Some(below) = stream_under_tls(stream) {
        return move_to_current_runtime(below);
    }
    let stream: &mut dyn Any = &mut **stream;
    if let Some(socket) = stream.downcast_mut::<TcpStream>()
        && let Ok(copy) = SockRef::from(&*socket).try_clone()
        && let Ok(adopted) = TcpStream::from_std(copy.into())
    {
        *socket = adopted;
    }
}
