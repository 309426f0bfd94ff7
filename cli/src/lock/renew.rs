//! `dsctl lock renew`.

use dsync::oneshot_acquire;
use dsync_core::lock::{Command, Outcome};

use crate::error::Result;
use crate::exit::Exit;
use crate::output::human;

use super::args::Renew;
use super::view::renewed;
use super::{Ctx, refusal};

/// Extends the lease of a grant.
pub(super) async fn run(args: Renew, ctx: &Ctx) -> Result<Exit> {
    let (lock, token, ttl_ms) = (args.name.clone(), args.token, args.ttl.map(human::millis));
    let command = match args.session {
        Some(session) => Command::RenewLevel { lock, token, session, ttl_ms },
        None => Command::Renew { lock, token, ttl_ms },
    };
    // Under a request id it would get the answer of an earlier renewal. A second one does no harm.
    match oneshot_acquire::change(ctx, oneshot_acquire::new_key(), command).await?.0 {
        Outcome::Renewed { expires_in_ms, session } => {
            ctx.out.show(&renewed(args.name.as_str(), args.token, session, expires_in_ms))?;
            Ok(Exit::Done)
        }
        other if refusal::still_held(&other, token).is_some() => {
            Err(refusal::level_is_over(&args.name, token, args.session))
        }
        other => Err(refusal::of(&other, args.name.as_str()).of_request(ctx.request_id)),
    }
}
