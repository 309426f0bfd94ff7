//! The messages between the nodes, the homes and the backing store.

use super::{GrantId, Item, Node, Revocation, Right, Said, Session};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in super::super) enum Message {
    Get {
        node: Node,
        request: u64,
        right: Right,
        session: Session,
    },
    Execute {
        epoch: u64,
    },
    Revoke {
        node: Node,
        revocation: Revocation,
    },
    Acknowledge {
        node: Node,
        id: u64,
        kept: bool,
        epoch: u64,
        item: Option<Item<()>>,
    },
    Granted {
        node: Node,
        request: u64,
        right: Right,
        item: Item<()>,
        gid: GrantId,
        session: Session,
    },
    Write {
        node: Node,
        id: u64,
        session: Session,
        again: bool,
    },
    Written {
        node: Node,
        id: u64,
        said: Said,
    },
    HomeReads {
        epoch: u64,
    },
    HomeWrites {
        epoch: u64,
        request: u64,
    },
    HomeFences {
        epoch: u64,
        node: Node,
        session: Session,
    },
}
