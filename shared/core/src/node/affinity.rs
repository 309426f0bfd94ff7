//! Decides which role's thread serves a client connection, in a process with all roles.
//!
//! A connection that mixes roles is not assigned to any role's thread, because its requests for
//! other roles would delay that role's heartbeats.

use super::Role;

/// After this many requests in a row for one role, a connection no longer counts as mixed.
const STREAK: u8 = 64;

/// Tracks which roles the recent requests of a connection were for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Affinity {
    last: Option<Role>,
    /// The number of further requests for `last` before the connection stops counting as mixed.
    remaining_streak: u8,
}

impl Affinity {
    /// Returns the only role that the connection has used lately, if there is one.
    pub fn role(self) -> Option<Role> {
        self.last.filter(|_| self.remaining_streak == 0)
    }

    /// Records a request for `role`, and returns whether [`Self::role`] has changed.
    pub fn record_request(&mut self, role: Role) -> bool {
        let before = self.role();
        let is_mixed = self.last.replace(role).is_some_and(|last| last != role);
        self.remaining_streak =
            if is_mixed { STREAK } else { self.remaining_streak.saturating_sub(1) };
        self.role() != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_has_a_role_only_while_it_uses_no_other() {
        let mut affinity = Affinity::default();
        let mut run = |requests: &[Role]| {
            let moves = requests.iter().filter(|role| affinity.record_request(**role)).count();
            (moves, affinity.role())
        };
        assert_eq!(run(&[Role::Lock]), (1, Some(Role::Lock)));
        assert_eq!(run(&[Role::Queue]), (1, None));
        assert_eq!(run(&[Role::Lock, Role::Queue, Role::Lock].repeat(500)), (0, None));
        assert_eq!(run(&[Role::Queue; 500]), (1, Some(Role::Queue)));
    }
}
