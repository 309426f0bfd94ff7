//! What a scenario is: a rule, a fault, its moment, and the clients' way to the nodes.

use std::time::Duration;

use dsync_core::node::Role;
use futures::future::LocalBoxFuture;

use crate::cell::Cell;
use crate::client::Feature;

/// How clients reach the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// They know every node.
    Addresses,
    /// One address, of HAProxy as the manual configures it.
    Haproxy,
    /// HAProxy that checks no node, and hides that a client has gone.
    BareHaproxy,
    /// HAProxy that cuts after 10 s.
    CuttingHaproxy,
    /// nginx as the manual configures it.
    Nginx,
    /// nginx that cuts after 10 s.
    CuttingNginx,
}

/// What happens to one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Stopped,
    Killed,
    Frozen,
    /// From the other nodes. Clients still reach it, which misleads them more than silence.
    CutOff,
    /// What it sends reaches the other nodes, and nothing of theirs comes back.
    Deaf,
}

/// The node to which it happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victim {
    Leader,
    Follower,
}

/// How far into a wait the fault comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Early,
    /// Near the end of the longest poll, and after every default time limit.
    Late,
    /// After the first poll, however long it is.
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

/// What one client does, and what must come of it.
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
    /// Every node is behind a fault proxy.
    pub(crate) proxied: bool,
    pub(crate) needs: Option<Feature>,
    pub(crate) in_sample: bool,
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
            in_sample: false,
        }
    }

    pub(crate) const fn by(self, way: Way) -> Self {
        Self { way, ..self }
    }

    pub(crate) const fn with(self, victim: Victim, fault: Fault) -> Self {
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

    pub(crate) const fn sample(self) -> Self {
        self.sample_if(true)
    }

    pub(crate) const fn sample_if(self, in_sample: bool) -> Self {
        Self { in_sample, ..self }
    }

    /// The name of its test, such as `rule_05::lock::locks_go_on::leader_frozen::haproxy`.
    pub(crate) fn title(&self) -> String {
        let parts = [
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
    for letter in name.chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push('_');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}
