//! Uses the items at the crate root, and the API for sending raw requests.

use std::time::Duration;

use dsync::message::admin::{AdminReply, AdminRequest, DialReport};
use dsync::message::cache::{CacheReply, CacheRequest};
use dsync::message::lock::{LockReply, LockRequest};
use dsync::message::queue::{QueueReply, QueueRequest};
use dsync::message::{
    Answer, ClientHello, Greeting, HOPS_MAX, LINE_MAX, Malformed, Plane, RequestHeader,
};
use dsync::net::Net;
use dsync::{
    CallError, CallOptions, Class, Client, ClientConfig, ClusterId, Code, ConnectError, Connection,
    DEFAULT_TIMEOUT, Effect, Fault, Name, NodeConnection, PeerConnection, Role,
};

use super::any;

/// Sends a raw request to each service.
async fn call_each_service(client: &Client) -> Result<(), Fault> {
    let options = CallOptions { timeout: DEFAULT_TIMEOUT, ..CallOptions::default() };
    let answer: Answer<LockReply> = client.lock(any::<LockRequest>(), options.clone()).await?;
    drop(answer.result?);
    let answer: Answer<AdminReply> = client.admin(any::<AdminRequest>(), options.clone()).await?;
    drop(answer.result?);
    let answer: Answer<QueueReply> = client.queue(any::<QueueRequest>(), options.clone()).await?;
    drop(answer.result?);
    let answer: Answer<CacheReply> = client.cache(any::<CacheRequest>(), options).await?;
    answer.result.map(drop)
}

/// Forwards requests on behalf of other clients.
async fn forward_requests(config: ClientConfig, net: Net) -> Result<(), Fault> {
    let client = Client::forwarding(config, net);
    let head = RequestHeader { hops: HOPS_MAX, ..RequestHeader::default() };
    let time = DEFAULT_TIMEOUT;
    let one: Answer<LockReply> = client.hand_on_lock(head.clone(), any(), time).await?;
    let two: Answer<AdminReply> = client.hand_on_admin(head.clone(), any(), time).await?;
    let three: Answer<QueueReply> = client.hand_on_queue(head, any(), time).await?;
    drop((one, two, three));
    Ok(())
}

fn client(config: ClientConfig, net: Net) -> Client {
    let client = Client::new(config, net).fail_fast().expect_cluster(Role::Lock, ClusterId(7));
    let client = client.timeout(Duration::from_secs(3));
    let (_, _): (&ClientConfig, &Net) = (client.config(), client.net());
    client
}

fn client_from_env_or_address() -> Result<Client, Fault> {
    Client::from_env().or_else(|_| Client::connect("127.0.0.1:8001"))
}

async fn call_agree(client: &Client) -> Result<(), Fault> {
    client.agree().await
}

/// Opens a connection to a single node and calls each service over it.
async fn call_over_node_connection(
    net: &Net,
    hail: &ClientHello,
    limit: Duration,
) -> Result<bool, CallError> {
    let opened: Result<NodeConnection, ConnectError> =
        NodeConnection::open(net, "127.0.0.1:8001", hail, limit).await;
    let Ok(node) = opened else { return Err(CallError::NotSent) };
    let lock: Answer<LockReply> = node.lock(RequestHeader::default(), any(), limit).await?;
    let admin: Answer<AdminReply> = node.admin(RequestHeader::default(), any(), limit).await?;
    let queue: Answer<QueueReply> = node.queue(RequestHeader::default(), any(), limit).await?;
    let cache: Answer<CacheReply> = node.cache(RequestHeader::default(), any(), limit).await?;
    drop((lock, admin, queue, cache));
    Ok(is_usable(&node).await)
}

/// Uses the methods that all connections have, whatever their protocol.
async fn is_usable<C>(connection: &Connection<C>) -> bool {
    let (_, _): (&Greeting, &str) = (connection.greeting(), connection.address());
    if connection.is_closed() {
        connection.closed().await;
    }
    connection.is_same(connection)
}

async fn open_peer_connection(
    client: &Client,
    limit: Duration,
) -> Result<PeerConnection, DialReport> {
    let hail = ClientHello { plane: Plane::Peer, ..client.hail().clone() };
    let opened = PeerConnection::open(client.net(), "127.0.0.1:8001", &hail, limit).await;
    opened.map_err(|error: ConnectError| error.report())
}

fn encode_handshake_lines(
    hail: &ClientHello,
    greeting: &Greeting,
) -> Result<(String, String), Malformed> {
    let line: String = hail.encode()?;
    let again: ClientHello = ClientHello::parse(line.as_bytes())?;
    if line.len() > LINE_MAX {
        return Err(Malformed::Rule(again.plane.as_str().to_owned()));
    }
    Ok((line, greeting.encode()?))
}

fn parse_names(text: &str) -> Result<(Name, Option<Role>, Option<Class>), Fault> {
    let name = Name::parse("lock", text)?;
    let role = Role::parse(name.as_str()).filter(|role| !role.as_str().is_empty());
    let class = Class::parse(text).filter(|class| !class.as_str().is_empty());
    Ok((name, role, class))
}

/// Uses the predicates that classify a failed connection attempt or call.
fn classify_failure(class: Class, error: &CallError) -> [bool; 6] {
    let somebody = [class.is_mute(), class.is_shut(), class.is_other()];
    let [mute, shut, other] = somebody;
    [class.is_wrong(), class.is_nobody(), mute, shut, other, error.not_executed()]
}

fn faults() -> [Fault; 3] {
    let new = Fault::new(Code::NotFound, "no such thing").hint("look elsewhere");
    [new, Fault::unavailable("nobody is there"), Fault::unknown("it may have been done")]
}

fn call_error() -> [CallError; 5] {
    [
        CallError::NotSent,
        CallError::TooLarge(any::<String>()),
        CallError::Unreadable(any::<String>()),
        CallError::Lost(any::<String>()),
        CallError::TimedOut(any::<Duration>()),
    ]
}

fn call_options() -> CallOptions {
    CallOptions {
        timeout: any::<Duration>(),
        request_id: any::<u128>(),
        target: any::<Option<String>>(),
    }
}

fn client_config() -> ClientConfig {
    ClientConfig {
        endpoints: any::<Vec<String>>(),
        connect_timeout: any::<Duration>(),
        name: any::<String>(),
    }
}

fn connect_error() -> ConnectError {
    ConnectError {
        address: any::<String>(),
        class: any::<Class>(),
        detail: any::<String>(),
        node: any::<Option<String>>(),
        elapsed: any::<Duration>(),
    }
}

fn answer() -> Answer<LockReply> {
    Answer {
        served_by: any::<String>(),
        address: any::<String>(),
        result: any::<Result<LockReply, Fault>>(),
    }
}

fn greeting() -> Greeting {
    Greeting {
        id: any::<String>(),
        role: any::<Role>(),
        cluster: any::<Option<ClusterId>>(),
        proto: any::<(u16, u16)>(),
        version: any::<String>(),
    }
}

fn hail() -> ClientHello {
    ClientHello {
        plane: any::<Plane>(),
        id: any::<String>(),
        version: any::<String>(),
        auth: any::<Option<String>>(),
    }
}

fn request_header() -> RequestHeader {
    RequestHeader { request_id: any::<u128>(), hops: any::<u8>(), target: any::<Option<String>>() }
}

fn malformed() -> [Malformed; 3] {
    [Malformed::Foreign, Malformed::Version(any::<u16>()), Malformed::Rule(any::<String>())]
}

fn fault() -> Fault {
    Fault {
        code: any::<Code>(),
        message: any::<String>(),
        hint: any::<Option<String>>(),
        effect: any::<Effect>(),
        retryable: any::<bool>(),
    }
}
