//! Defines a scenario: a rule, a fault and its timing, and how clients reach the nodes.

use std::time::Duration;

use dsync_core::node::Role;
use futures::future::LocalBoxFuture;

use crate::cell::Cell;
use crate::client::Feature;
use crate::front::Page;

/// How clients reach the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// Clients have the address of every node.
    Addresses,
    /// Clients have one address: that of HAProxy, configured as in the manual.
    Haproxy,
    /// HAProxy without health checks, which also hides from the node that a client has
    /// disconnected.
    BareHaproxy,
    /// HAProxy that cuts connections after 10 s.
    CuttingHaproxy,
    /// nginx as the manual configures it.
    Nginx,
    /// nginx that cuts connections after 10 s.
    CuttingNginx,
    /// A proxy that can answer with this page in place of the nodes.
    Front(Page),
    /// Clients have the address of that proxy first, and then those of the nodes.
    FrontAndNodes(Page),
}

/// The fault that is injected into one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Stopped,
    Killed,
    Frozen,
    /// The node is cut off from the other nodes. Clients still reach it, which is more misleading
    /// than a node that does not respond.
    CutOff,
    /// The node's messages reach the other nodes, but it receives nothing from them.
    Deaf,
}

/// The node into which the fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victim {
    Leader,
    Follower,
}

/// How long the client has been waiting when the fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Early,
    /// The fault is injected near the end of the longest poll, after every default timeout.
    Late,
    /// The fault is injected after the client's first poll has ended, however long that takes.
    AfterTicket,
}

impl Moment {
    pub(crate) const fn delay(self) -> Duration {
        Duration::from_secs(match self {
            Self::Early => 0,
            Self::Late => 17,
            Self::AfterTicket => 22,
        })
    }
}

/// The tier of `tests/run` that plays a scenario of the sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tier {
    Rest,
    /// The name of the test starts with `long::`.
    Long,
}

/// A function that runs a scenario for one client, and checks the result.
pub(crate) type Play = for<'a> fn(&'a Cell<'a>) -> LocalBoxFuture<'a, ()>;

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(crate) rule: u8,
    name: &'static str,
    pub(crate) play: Play,
    pub(crate) role: Role,
    pub(crate) on_redis: bool,
    pub(crate) way: Way,
    pub(crate) fault: Option<(Victim, Fault)>,
    pub(crate) moment: Moment,
    /// Whether every node is behind a proxy that can inject network faults.
    pub(crate) proxied: bool,
    pub(crate) needs: Option<Feature>,
    /// The tier that plays the scenario. With `None`, it runs only with `DSYNC_CONTRACT=all`.
    pub(crate) sample: Option<Tier>,
}

impl Scenario {
    pub(crate) const fn new(rule: u8, role: Role, name: &'static str, play: Play) -> Self {
        Self {
            rule,
            name,
            play,
            role,
            on_redis: false,
            way: Way::Addresses,
            fault: None,
            moment: Moment::Early,
            proxied: false,
            needs: None,
            sample: None,
        }
    }

    pub(crate) const fn connected_via(self, way: Way) -> Self {
        Self { way, ..self }
    }

    pub(crate) const fn with_fault(self, victim: Victim, fault: Fault) -> Self {
        let proxied = self.proxied || matches!(fault, Fault::CutOff | Fault::Deaf);
        Self { fault: Some((victim, fault)), proxied, ..self }
    }

    pub(crate) const fn at(self, moment: Moment) -> Self {
        Self { moment, ..self }
    }

    pub(crate) const fn proxied(self) -> Self {
        Self { proxied: true, ..self }
    }

    pub(crate) const fn on_redis(self) -> Self {
        Self { on_redis: true, ..self }
    }

    pub(crate) const fn needs(self, feature: Feature) -> Self {
        Self { needs: Some(feature), ..self }
    }

    pub(crate) const fn include_in_sample(self) -> Self {
        self.include_in_sample_if(true)
    }

    pub(crate) const fn include_in_sample_if(self, in_sample: bool) -> Self {
        Self { sample: if in_sample { Some(Tier::Rest) } else { None }, ..self }
    }

    pub(crate) const fn include_in_long_sample(self) -> Self {
        self.include_in_long_sample_if(true)
    }

    pub(crate) const fn include_in_long_sample_if(self, in_sample: bool) -> Self {
        Self { sample: if in_sample { Some(Tier::Long) } else { None }, ..self }
    }

    /// Returns the name of the scenario's test, such as
    /// `rule_05::lock::locks_go_on::leader_killed::haproxy`.
    pub(crate) fn title(&self) -> String {
        let parts = [
            (self.sample == Some(Tier::Long)).then(|| "long".to_owned()),
            Some(format!("rule_{:02}::{}::{}", self.rule, self.role, self.name)),
            self.fault.map(|(victim, fault)| snake_case(&format!("{victim:?}{fault:?}"))),
            (self.moment != Moment::Early).then(|| snake_case(&format!("{:?}", self.moment))),
            (self.way != Way::Addresses).then(|| snake_case(&format!("{:?}", self.way))),
            self.on_redis.then(|| "redis".to_owned()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("::")
    }
}

fn snake_case(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars().filter(char::is_ascii_alphabetic) {
        if letter.is_uppercase() && !words.is_empty() {
            words.push('_');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}
