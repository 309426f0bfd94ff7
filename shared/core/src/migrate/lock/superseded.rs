//! Decodes the five commands that acquired locks in formats 1 to 3 as the [`Acquire`] that they
//! stand for.

use serde::Deserialize;
use serde::de::{Error as _, VariantAccess};

use crate::lock::{Acquire, Command, LockSpec, NewSession, Policy, Requester};
use crate::protocol::name::Name;

/// Decodes the fields of the superseded command with this variant number.
///
/// # Errors
/// Fails if no command has had the number, or if the fields are malformed.
pub(crate) fn decode_superseded<'de, A: VariantAccess<'de>>(
    number: u32,
    fields: A,
) -> Result<Command, A::Error> {
    Ok(Command::from(match number {
        2 => fields.newtype_variant::<OwnerAcquire>()?.into_acquire(),
        10 => fields.newtype_variant::<Take>()?.into_acquire(false),
        11 => fields.newtype_variant::<Take>()?.into_acquire(true),
        15 => {
            let (plain, note, waiting_ttl_ms): (OwnerAcquire, _, _) = fields.newtype_variant()?;
            Acquire { waiting_ttl_ms, note, ..plain.into_acquire() }
        }
        16 => fields.newtype_variant::<TakeInSession>()?.into_acquire(),
        _ => return Err(A::Error::custom(format_args!("unknown lock command {number}"))),
    }))
}

/// A request of an owner in an existing session. Format 3 added a variant in which a note and a
/// waiting lease follow these fields.
#[derive(Deserialize)]
struct OwnerAcquire {
    wants: Vec<LockSpec>,
    owner: Name,
    wait_ms: u64,
    policy: Policy,
    age: u64,
    max_hold_ms: u64,
}

impl OwnerAcquire {
    fn into_acquire(self) -> Acquire {
        let Self { wants, owner, wait_ms, policy, age, max_hold_ms } = self;
        let plain = Acquire::new(wants, Requester::Owner { owner, age });
        Acquire { wait_ms, policy, max_hold_ms, ..plain }
    }
}

/// A request that opens its own session. The variant number says whether its client renews it.
#[derive(Deserialize)]
struct Take {
    wants: Vec<LockSpec>,
    session: NewSession,
    waiting_ttl_ms: u64,
    wait_ms: u64,
    policy: Policy,
    line: Vec<u128>,
}

impl Take {
    fn into_acquire(self, self_renewing: bool) -> Acquire {
        let Self { wants, session, waiting_ttl_ms, wait_ms, policy, line } = self;
        let requester = Requester::Take { session: Some(session), line, self_renewing };
        Acquire { wait_ms, policy, waiting_ttl_ms, ..Acquire::new(wants, requester) }
    }
}

/// A request in an ephemeral session that was opened for it.
#[derive(Deserialize)]
struct TakeInSession {
    wants: Vec<LockSpec>,
    waiting_ttl_ms: u64,
    wait_ms: u64,
    policy: Policy,
    line: Vec<u128>,
    self_renewing: bool,
    max_hold_ms: u64,
    note: String,
}

impl TakeInSession {
    fn into_acquire(self) -> Acquire {
        let Self { wants, waiting_ttl_ms, wait_ms, policy, line, self_renewing, max_hold_ms, note } =
            self;
        let plain = Acquire::new(wants, Requester::Take { session: None, line, self_renewing });
        Acquire { wait_ms, policy, max_hold_ms, waiting_ttl_ms, note, ..plain }
    }
}
