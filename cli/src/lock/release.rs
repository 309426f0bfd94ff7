//! `dsctl lock release`.

use dsync::api::{LockReply, LockRequest};
use dsync_core::Code;
use dsync_core::lock::{Command, Holder, Outcome, RequestKey, SessionId, Token};
use dsync_core::name::Name;

use crate::ctx::unexpected;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::human;

use super::args::Release;
use super::view::released;
use super::{BY_HOLD, BY_KEEPALIVE, BY_RUN, Ctx, change, get, known, refusal};

/// Releases a grant.
pub(super) async fn run(args: Release, ctx: &Ctx) -> Result<Exit> {
    // The lock may be free by now, or have another holder.
    if let Some(id) = ctx.settings.request_id
        && let Some(outcome) = known(ctx, RequestKey::Detached(id)).await?
    {
        return told(&outcome, &args, ctx).await;
    }
    let token = match args.token {
        Some(token) => token,
        None => own_token(&args, ctx).await?,
    };
    let lock = args.name.clone();
    let command = match args.session {
        Some(session) => Command::ReleaseLevel { lock, token, session },
        None => Command::Release { lock, token: Some(token), owner: None, all: false },
    };
    let args = Release { token: Some(token), ..args };
    told(&change(ctx, command).await?, &args, ctx).await
}

/// The token of what this owner holds.
async fn own_token(args: &Release, ctx: &Ctx) -> Result<Token> {
    let owner = ctx.settings.owner(args.owner.as_ref())?;
    let holders = get(ctx, &args.name).await?.map(|lock| lock.holders).unwrap_or_default();
    let grant = only_grant(&args.name, &owner, &holders)?;
    // Inside `lock run`, a lock that was entered once more is left once.
    let entered = grant.count > 1 && !ctx.settings.lock_ids.is_empty();
    if !entered && let Some(renewer) = keeper_of(ctx, grant.session).await? {
        return Err(kept(&args.name, grant, renewer));
    }
    Ok(grant.token)
}

async fn told(outcome: &Outcome, args: &Release, ctx: &Ctx) -> Result<Exit> {
    // With another token it is the outcome of another request under the same id, unless the grant of
    // the session was converted.
    if let Outcome::Released { token, remaining } = outcome
        && args.token.is_none_or(|asked| asked == *token || args.session.is_some())
    {
        ctx.out.show(&released(args.name.as_str(), *token, *remaining))?;
        return Ok(Exit::Done);
    }
    let Some(grant) = args.token.and_then(|token| refusal::still_held(outcome, token)) else {
        return Err(refusal::of(outcome, args.name.as_str()).of_request(ctx.request_id));
    };
    let (name, count) = (&args.name, grant.count);
    if args.session.is_none() && count > 1 && keeper_of(ctx, grant.session).await?.is_some() {
        let text = format!("{name} is held by {count} commands of dsctl, until they end");
        return Err(Failure::new(Code::Conflict, text)
            .hint("end these commands; a level whose lease has ended needs no release"));
    }
    Err(refusal::level_is_over(name, grant.token, args.session))
}

/// The `dsctl` command that keeps a session alive, or has left it to the cluster, if there is one.
async fn keeper_of(ctx: &Ctx, session: SessionId) -> Result<Option<&'static str>> {
    let request = LockRequest::Sessions { after: SessionId(session.0.saturating_sub(1)), limit: 1 };
    let answer = ctx.lock(request).await?;
    let Ok(LockReply::Sessions { items, .. }) = answer.result else {
        return Err(unexpected(&answer.served_by));
    };
    let found = items.iter().find(|view| view.session == session);
    let keepers = [BY_RUN, BY_KEEPALIVE, BY_HOLD];
    Ok(found.and_then(|view| keepers.into_iter().find(|by| *by == view.meta)))
}

/// The lock may have gone on to another command of the same user, after the lease of the caller
/// expired.
fn kept(name: &Name, grant: &Holder, by: &str) -> Failure {
    let token = grant.token.0;
    let other_way = if by == BY_HOLD {
        format!("its command has ended: wait for {}", human::ms(grant.expires_in_ms))
    } else {
        "end that command".to_owned()
    };
    Failure::new(Code::NotOwner, format!("{name} is held by `{by}` (token {token})"))
        .hint(format!("{other_way}, or release its grant with --token {token}"))
}

/// This owner's grant, if it has exactly one.
fn only_grant<'a>(name: &Name, owner: &Name, holders: &'a [Holder]) -> Result<&'a Holder> {
    let own: Vec<_> = holders.iter().filter(|holder| holder.owner == *owner).collect();
    match (own.as_slice(), holders) {
        ([one], _) => Ok(*one),
        ([], []) => Err(Failure::new(Code::NotFound, format!("{name} is not held by anyone"))),
        ([], others) => Err(Failure::new(
            Code::NotOwner,
            format!("{owner} does not hold {name}: it is held by {}", refusal::holder_list(others)),
        )
        .hint("name the holder with --owner, or the grant with --token")),
        (several, _) => {
            let tokens: Vec<_> = several.iter().map(|holder| holder.token.0.to_string()).collect();
            Err(Failure::new(
                Code::Conflict,
                format!(
                    "{owner} holds {name} {} times: tokens {}",
                    tokens.len(),
                    tokens.join(", ")
                ),
            )
            .hint("say which one with --token"))
        }
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::Mode;

    use super::*;

    fn name(text: &str) -> Name {
        Name::parse("name", text).unwrap()
    }

    fn holder(owner: &str, token: u64) -> Holder {
        Holder {
            owner: name(owner),
            session: SessionId(7),
            mode: Mode::Shared,
            token: Token(token),
            count: 1,
            expires_in_ms: 20_000,
        }
    }

    #[test]
    fn without_a_token_the_owners_only_grant_is_meant() {
        let (lock, me) = (name("deploy"), name("me@here"));
        let holders = [holder("a", 1), holder("me@here", 2)];
        let found = only_grant(&lock, &me, &holders).unwrap();
        assert_eq!(found.token, Token(2));
        let exit = |holders: &[Holder]| only_grant(&lock, &me, holders).unwrap_err().exit.number();
        assert_eq!(exit(&[]), 66);
        assert_eq!(exit(&[holder("a", 1)]), 77);
        assert_eq!(exit(&[holder("me@here", 1), holder("me@here", 2)]), 73);
    }
}
