//! Decides which role's thread serves a client connection, in a process with all roles.

use super::Role;

/// How many more requests other roles must get than the current role before the connection moves.
const MARGIN: u8 = 64;

/// The role that a connection has mostly used.
#[derive(Debug, Clone, Copy, Default)]
pub struct Affinity {
    role: Option<Role>,
    lead: u8,
}

impl Affinity {
    /// Returns the role, or `None` before the first request.
    pub const fn role(self) -> Option<Role> {
        self.role
    }

    /// Counts a request, and returns whether it has changed the role.
    pub fn count(&mut self, role: Role) -> bool {
        if self.role == Some(role) {
            self.lead = MARGIN.min(self.lead + 1);
        } else if self.lead > 0 {
            self.lead -= 1;
        } else {
            *self = Self { role: Some(role), lead: MARGIN };
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_first_request_and_then_only_a_clear_majority() {
        let mut affinity = Affinity::default();
        let mut run = |pattern: &[Role]| {
            let moves = pattern.repeat(500).into_iter().filter(|it| affinity.count(*it)).count();
            (moves, affinity.role())
        };
        assert_eq!(run(&[Role::Lock, Role::Queue]), (1, Some(Role::Lock)));
        assert_eq!(run(&[Role::Queue, Role::Queue, Role::Lock]), (1, Some(Role::Queue)));
    }
}
