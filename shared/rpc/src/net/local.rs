//! This side of a connection.

use std::any::Any;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::SockRef;
use tokio::net::TcpStream;

use super::Stream;
use crate::secure::below_tls;

/// The address at which a connection has arrived; `None`: it is not plain TCP.
pub fn local_address(stream: &Stream) -> Option<SocketAddr> {
    let stream: &dyn Any = &**stream;
    stream.downcast_ref::<TcpStream>()?.local_addr().ok()
}

/// The address from which this machine reaches another one, by its routes. Nothing is sent.
pub fn source_for(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((to, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Lets the current runtime watch an accepted connection, so that it no longer waits for the thread that accepted
/// it. Without a free descriptor it stays as it is.
pub fn adopt(stream: &mut Stream) {
    if let Some(below) = below_tls(stream) {
        return adopt(below);
    }
    let stream: &mut dyn Any = &mut **stream;
    if let Some(socket) = stream.downcast_mut::<TcpStream>()
        && let Ok(copy) = SockRef::from(&*socket).try_clone()
        && let Ok(adopted) = TcpStream::from_std(copy.into())
    {
        *socket = adopted;
    }
}
