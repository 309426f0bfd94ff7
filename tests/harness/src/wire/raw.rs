//! A client that sends whatever bytes a test wants.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use dsync::api::{NodeRequest, NodeResponse};
use dsync::codec::{ClientCodec, FRAME_MAX_CLIENT, Inbound};
use dsync::net::{Net, Stream};
use dsync::preamble::ClientHello;
use tarpc::Response;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::codec::Decoder;

/// A raw connection, plain or within TLS.
pub struct Raw {
    /// The socket.
    pub socket: Stream,
    buffer: BytesMut,
}

impl fmt::Debug for Raw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Raw").field("buffer", &self.buffer).finish_non_exhaustive()
    }
}

/// Wraps a body in a frame with a valid checksum.
pub fn frame(body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(body.len() + 8);
    bytes.put_u32(u32::try_from(body.len()).expect("short"));
    bytes.put_u32(crc32c::crc32c(body));
    bytes.extend_from_slice(body);
    bytes
}

/// Builds a request frame in tarpc's layout, with an arbitrary deadline and message.
pub fn request_frame(id: u64, deadline: (u64, u32), message: &[u8]) -> Vec<u8> {
    let mut body = postcard::to_stdvec(&(0_u32, deadline)).expect("encodes");
    let trace = ([0_u8; 16], 0_u64, 1_u32);
    body.extend(postcard::to_stdvec(&(trace, id)).expect("encodes"));
    body.extend_from_slice(message);
    frame(&body)
}

impl Raw {
    /// Connects over plain TCP, without sending a handshake.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn connect_without_handshake(address: &str) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(Self { socket: Box::new(socket), buffer: BytesMut::new() })
    }

    /// Connects through `net`, which may add TLS, without sending a handshake.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn connect_through(net: &Net, address: &str) -> io::Result<Self> {
        let socket = net.connect(address, Duration::from_secs(30)).await?;
        Ok(Self { socket, buffer: BytesMut::new() })
    }

    /// Sends a handshake line, and returns the reply line.
    ///
    /// # Errors
    /// If the socket returns an error.
    pub async fn greet(&mut self, hello: &ClientHello) -> io::Result<String> {
        self.send(hello.encode().expect("a short line").as_bytes()).await?;
        self.read_line().await
    }

    /// Connects, and completes the handshake as a client.
    ///
    /// # Panics
    /// If the handshake fails.
    pub async fn connect_with_handshake(address: &str) -> Self {
        let mut raw = Self::connect_without_handshake(address).await.expect("connect");
        raw.send(b"DSYNC/1 plane=client id=raw ver=0.2.0 format=7\r\n").await.expect("send");
        let line = raw.read_line().await.expect("a greeting");
        assert!(line.starts_with("DSYNC/1 OK "), "{line}");
        raw
    }

    /// Sends bytes.
    ///
    /// # Errors
    /// If the write fails.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.write_all(bytes).await?;
        self.socket.flush().await
    }

    /// Sends a request with a deadline of 30 s.
    ///
    /// # Errors
    /// If the write fails.
    pub async fn request(&mut self, id: u64, message: &NodeRequest) -> io::Result<()> {
        let message = postcard::to_stdvec(message).expect("encodes");
        self.send(&request_frame(id, (30, 0), &message)).await
    }

    /// Reads up to a line end, or the end of the stream.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn read_line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            match self.socket.read_u8().await {
                Ok(byte) => line.push(byte),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(error),
            }
        }
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    /// Reads the next reply.
    ///
    /// # Errors
    /// If the read fails. The error is `UnexpectedEof` if the node has closed the connection.
    pub async fn read_reply(&mut self) -> io::Result<Response<NodeResponse>> {
        let mut codec = ClientCodec::<NodeRequest, NodeResponse>::new(FRAME_MAX_CLIENT);
        loop {
            if let Some(Inbound::Message(reply)) = codec.decode(&mut self.buffer)? {
                return Ok(reply);
            }
            if self.socket.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Waits until the node closes the connection, and returns the bytes that were still unread.
    ///
    /// # Panics
    /// If the connection is not closed within 30 s.
    pub async fn read_until_closed(&mut self) -> Vec<u8> {
        let mut said = std::mem::take(&mut self.buffer).to_vec();
        let read = self.socket.read_to_end(&mut said);
        let read = tokio::time::timeout(Duration::from_secs(30), read).await;
        if let Err(error) = read.expect("closed within 30 s") {
            // A reset is a close too.
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "{error}");
        }
        said
    }
}

/// Starts a server that answers every connection with `bytes` and closes it. Returns its address.
///
/// # Panics
/// When it cannot listen.
pub async fn spawn_canned_server(bytes: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    let address = listener.local_addr().expect("address").to_string();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut line = [0; 512];
                let read = socket.read(&mut line).await?;
                socket.write_all(bytes).await?;
                if bytes.starts_with(b"DSYNC/1 OK") && read > 0 {
                    // After a successful handshake, read one request before closing.
                    let _request: usize = socket.read(&mut line).await?;
                }
                socket.shutdown().await
            });
        }
    });
    address
}

/// Raises this process's limit on open files to the hard limit.
///
/// # Panics
/// When the limit cannot be set.
pub fn raise_open_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("a limit");
}
