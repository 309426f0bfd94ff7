//! Advice for a node that does not answer, based on the result of the attempt to connect to it.

use super::DialClass;

/// Why a node did not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Absence {
    /// The node has turned the connection away, because it is full or stopping.
    TurnedAway,
    /// The connection was accepted, but no answer came.
    Slow,
    /// Packets do not reach the node.
    Unreachable,
    /// Nothing listens at the address.
    Refused,
}

impl Absence {
    /// Classifies a failed connection attempt. Returns `None` for results that have their own
    /// findings, such as an answer from another program or an invalid address.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other results have their own findings")]
    pub const fn from_dial_class(class: DialClass) -> Option<Self> {
        match class {
            DialClass::Busy => Some(Self::TurnedAway),
            DialClass::Silent | DialClass::Reset => Some(Self::Slow),
            DialClass::Timeout | DialClass::Unreachable => Some(Self::Unreachable),
            DialClass::Refused => Some(Self::Refused),
            _ => None,
        }
    }

    /// Returns the advice for `nodes`, which names one or several nodes.
    pub fn advice(self, nodes: &str) -> String {
        match self {
            Self::TurnedAway => format!(
                "unless {nodes} is stopping, stop the program that has too many connections, or raise \
                 the limit and restart {nodes}; `dsctl doctor` with an admin's rights still gets in, and names that program"
            ),
            Self::Slow => format!(
                "check the process of {nodes}: it is suspended, has no CPU time, or its \
                 disk hangs; restarting it is safer than kill -CONT"
            ),
            Self::Unreachable => format!(
                "check the machine of {nodes}: it is off or overloaded, or a firewall or a missing \
                 route drops its packets"
            ),
            Self::Refused => format!("start {nodes}"),
        }
    }
}
