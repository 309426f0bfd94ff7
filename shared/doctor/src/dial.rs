//! Connection attempts and their results.

use dsync_core::node::Role;
use dsync_core::problem::DialClass;

/// A connection attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dial {
    /// The classification of the attempt's result.
    pub class: DialClass,
    /// A description of the attempt's result.
    pub detail: String,
    /// The NODE_ID of the node that answered, if any.
    pub node: Option<String>,
}

/// Where an address that the doctor checks came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AddressSource {
    /// A default endpoint of `dsctl`.
    Default,
    /// A given endpoint, or a peer in a node file.
    Endpoint,
    /// The address of a node that has its own node file.
    File,
    /// An address that another node reported.
    Told,
}

/// An address that `dsctl` tried to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialResult {
    /// `host:port`.
    pub address: String,
    /// Where the address came from.
    pub listed: AddressSource,
    /// Expected NODE_ID, if known.
    pub node: Option<String>,
    /// Expected role, if known.
    pub role: Option<Role>,
    /// The result of the attempt to connect to the address.
    pub dial: Dial,
    /// Set if the node at this address did not answer a request.
    pub silence: Option<Unanswered>,
}

/// A request that was not answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unanswered {
    /// The node that forwarded the request; `None`: `dsctl` sent it directly.
    pub through: Option<String>,
    /// The error that the sender reported.
    pub why: String,
}
