//! Chooses the owner label of each request, by which the cluster tells a session's owners apart.
//!
//! An owner gets the label that its user would expect. If another owner of the session is using
//! that label, a number is appended, as in `billing#2`.

use std::collections::BTreeMap;
use std::sync::Arc;

use dsync_core::Fault;
use dsync_core::protocol::name::{NAME_MAX, Name};
use parking_lot::Mutex;

/// The owners of one session that hold or request locks.
#[derive(Clone, Default)]
pub(super) struct Owners(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    /// For each label in use, the number of its requests and guards.
    users: BTreeMap<Name, usize>,
    /// The labels of the owners that have a name.
    named: BTreeMap<Name, Name>,
    /// How many labels have needed a number.
    numbered: u64,
}

/// Reserves a label for one owner, until the last clone is dropped.
pub(super) struct Owner {
    owners: Owners,
    name: Option<Name>,
    label: Name,
}

impl Owners {
    /// Returns the owner with this name. Without a name, returns a new owner that is labelled after
    /// the `session`.
    pub(super) fn claim(&self, name: Option<Name>, session: &Name) -> Result<Owner, Fault> {
        let mut table = self.0.lock();
        let label = match name.as_ref().and_then(|name| table.named.get(name)) {
            Some(label) => label.clone(),
            None => table.unused_label(name.as_ref().unwrap_or(session))?,
        };
        *table.users.entry(label.clone()).or_default() += 1;
        table.named.extend(name.clone().map(|name| (name, label.clone())));
        Ok(Owner { owners: self.clone(), name, label })
    }
}

impl Table {
    fn unused_label(&mut self, wanted: &Name) -> Result<Name, Fault> {
        let mut label = wanted.clone();
        while self.users.contains_key(&label) {
            self.numbered += 1;
            let number = format!("#{}", self.numbered + 1);
            let mut text = wanted.to_string();
            while text.len() + number.len() > NAME_MAX {
                text.pop();
            }
            label = Name::parse("owner", &(text + &number))?;
        }
        Ok(label)
    }
}

impl Owner {
    pub(super) const fn label(&self) -> &Name {
        &self.label
    }

    /// Counts one more user of the label. Unless a clone accounts for it, the label stays reserved
    /// for as long as the session lives.
    pub(super) fn add_user(&self) {
        *self.owners.0.lock().users.entry(self.label.clone()).or_default() += 1;
    }
}

impl Clone for Owner {
    fn clone(&self) -> Self {
        self.add_user();
        Self { owners: self.owners.clone(), name: self.name.clone(), label: self.label.clone() }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let mut table = self.owners.0.lock();
        let Some(users) = table.users.get_mut(&self.label) else { return };
        *users -= 1;
        if *users == 0 {
            table.users.remove(&self.label);
            if let Some(name) = &self.name {
                table.named.remove(name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::parse("owner", text).unwrap()
    }

    #[test]
    fn a_label_is_reused_only_after_its_last_user_is_gone() {
        let owners = Owners::default();
        let claim = || owners.claim(None, &name("app")).unwrap();
        let first = claim();
        let guard = first.clone();
        drop(first);
        assert_eq!(claim().label().as_str(), "app#2");
        drop(guard);
        assert_eq!(claim().label().as_str(), "app");
        assert!(owners.0.lock().users.is_empty());
    }

    #[test]
    fn a_name_that_equals_a_label_in_use_is_another_owner() {
        let owners = Owners::default();
        let claim = |named: Option<&str>| owners.claim(named.map(name), &name("app")).unwrap();
        let all = [None, Some("app#2"), Some("app"), None, Some("app")].map(claim);
        let labels = all.each_ref().map(|owner| owner.label().as_str());
        assert_eq!(labels, ["app", "app#2", "app#3", "app#4", "app#3"]);
        drop(all);
        assert!(owners.0.lock().named.is_empty());
    }

    #[test]
    fn a_long_label_is_shortened_to_make_room_for_its_number() {
        let owners = Owners::default();
        let long = name(&"é".repeat(127));
        let [_first, second] = [(); 2].map(|()| owners.claim(None, &long).unwrap());
        assert_eq!(second.label().as_str(), format!("{}#2", "é".repeat(126)));
    }
}
