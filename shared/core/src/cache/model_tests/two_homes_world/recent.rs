//! The item that a home remembers, and the changes of the store that do not replace that item.
//!
//! The item never expires here, so the result does not depend on the home's clock.

use super::{Act, Item, Message, Node, Said, Setup, World, Writer, home_index, rank};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in super::super) enum RecentAct {
    /// The home of this epoch answers its own pending read from the item that it remembers.
    Recall(u64),
    /// The change that the home executes for this request is a delete that belongs to a flush.
    Flush { epoch: u64, request: u64 },
    /// The second epoch begins with data that no home has written.
    Restore,
}

impl Setup {
    pub(in super::super) fn add_recent_acts(&self, world: &World, acts: &mut Vec<Act>) {
        if world.used.recalls >= self.most.recalls {
            return;
        }
        if acts.contains(&Act::Ready) {
            acts.push(Act::Recent(RecentAct::Restore));
        }
        for message in &world.net {
            if let Message::HomeReads { epoch } = *message {
                acts.push(Act::Recent(RecentAct::Recall(epoch)));
            } else if let Message::HomeWrites { epoch, request } = *message {
                acts.push(Act::Recent(RecentAct::Flush { epoch, request }));
            }
        }
    }

    pub(super) fn apply_recent_item_action(&self, world: &mut World, act: RecentAct) -> Option<()> {
        match act {
            RecentAct::Recall(epoch) => {
                let item = world.home(epoch).recent.clone()?;
                world.used.recalls += 1;
                world.net.remove(&Message::HomeReads { epoch });
                Self::step_home(world, epoch, |entry, numbers, live| {
                    entry.on_store_read(numbers, &live, &item)
                });
            }
            RecentAct::Flush { epoch, request } => {
                world.net.remove(&Message::HomeWrites { epoch, request });
                let id = (self.nodes + home_index(epoch), request);
                if let Said::Done(_) = Self::write_to_backing_store(world, &Writer::Home(epoch), id)
                {
                    world.backing.expire();
                    world.seen = world.seen.max(rank(world.backing.item()));
                }
                Self::step_home(world, epoch, |entry, numbers, live| {
                    entry.on_change_executed(numbers, &live)
                });
            }
            RecentAct::Restore => {
                Self::step_lease(world, &Act::Ready)?;
                Self::write_to_backing_store(world, &Writer::Home(2), (Node::MAX, 0));
            }
        }
        Some(())
    }

    pub(super) fn remember_item(&self, world: &mut World, epoch: u64, item: Item<()>) {
        let home = &mut world.homes[home_index(epoch)];
        let is_kept = self.most.recalls > 0 && !home.gone && item.value.is_some();
        home.recent = is_kept.then_some(item);
    }

    /// Returns the item that a node sends with the acknowledgement of a downgrade.
    pub(super) fn item_for_acknowledgement(&self, world: &World, node: Node) -> Option<Item<()>> {
        let at = &world.nodes[node];
        let (item, _) = at.line.readable(at.now, at.usable_session())?;
        (self.most.recalls > 0 && item.value.is_some()).then(|| item.clone())
    }
}
