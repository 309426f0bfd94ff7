//! Test fixtures for this crate and `dsctl`: three lock nodes, one of which is down.

use dsync::api::{NodeInfo, PeerView, Setting};
use dsync_core::Fault;
use dsync_core::node::{ClusterId, Role};

use crate::node::{NodeRef, NodeReply};

/// Returns a sample `NodeInfo` for lock node number `n`.
pub fn sample_node_info(n: u16) -> NodeInfo {
    NodeInfo {
        node: format!("node-lock-{n}"),
        role: Role::Lock,
        address: format!("127.0.0.1:800{n}"),
        listen: format!("0.0.0.0:800{n}"),
        version: "0.1.0".to_owned(),
        cluster: Some(ClusterId(0xabc)),
        incarnation: 2,
        uptime_ms: 5_400_000,
        state: "serving".to_owned(),
        problems: Vec::new(),
        settings: vec![
            Setting {
                key: "NODE_ID".to_owned(),
                value: format!("node-lock-{n}"),
                source: "envs/lock_node1.env:1".to_owned(),
            },
            Setting {
                key: "LOG_LEVEL".to_owned(),
                value: "info".to_owned(),
                source: "default".to_owned(),
            },
        ],
        peers: vec![PeerView {
            address: "127.0.0.1:8003".to_owned(),
            node: Some("node-lock-3".to_owned()),
            last_hello_ms_ago: None,
            last_error: Some("connection refused".to_owned()),
        }],
        warnings: vec!["node-lock-3 does not answer".to_owned()],
        connections: 4,
        pending_format: None,
        pid: 4_711,
    }
}

/// Returns the replies of the three sample nodes.
pub fn sample_replies() -> Vec<NodeReply<NodeInfo>> {
    let known = |n: u16| NodeRef {
        node: Some(format!("node-lock-{n}")),
        role: Some(Role::Lock),
        address: format!("127.0.0.1:800{n}"),
    };
    let second = NodeInfo {
        problems: vec!["node-lock-3 does not answer".to_owned()],
        ..sample_node_info(2)
    };
    let refused = Fault::unavailable("127.0.0.1:8003: connection refused");
    vec![
        NodeReply { known: known(1), answer: Ok(sample_node_info(1)) },
        NodeReply { known: known(2), answer: Ok(second) },
        NodeReply { known: known(3), answer: Err(refused) },
    ]
}
