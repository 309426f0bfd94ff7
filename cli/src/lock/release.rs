//! `dsctl lock release`. Without `--token`, it releases the grant that its caller has acquired.

use clap::Args;
use dsync::api::{LockReply, LockRequest};
use dsync_core::Code;
use dsync_core::lock::{Holder, RequestKey, Token};
use dsync_core::protocol::name::Name;
use dsync_core::text::shell_word;
use dsync_ops::lock::service::{fetch_outcome, find, find_session, query};
use dsync_ops::lock::{self, refusal};
use dsync_ops::parse;

use super::calling_script::Caller;
use super::{BY_HOLD, owner};
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{self, human};
use crate::verbs::{Execute, print};

/// Explains why an id may not match, although `acquire` was given the same one.
const ID_SCOPE_HINT: &str = "an id counts only within one machine or container, unless `acquire` \
    and `release` both have the same --owner flag (DSCTL_OWNER is not enough)";

/// Release a lock
///
/// Without --token, --id or --owner, releases only what the same shell has acquired. For another
/// grant of this owner, it asks in an interactive shell, even with --yes, and exits with 77 in a
/// script. A lock held by a `dsctl` process, such as `lock run`, needs --token.
///
/// Commands with one --id, or inside `lock run`, share a token, and each has a level of the lock.
/// --session names one; otherwise the level that ends first is released. If its lease has ended,
/// the exit code is 73, and the other levels keep the lock.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl lock release deploy/prod --token 4711")]
#[group(skip)]
pub(crate) struct Release {
    #[command(flatten)]
    verb: lock::Release,
    /// Owner label of the grant to release
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        conflicts_with = "token",
        help = "Release this owner's grant, whichever job has acquired it; with --id, only the \
                grant acquired with the same two flags. The variable only sets the label \
                [env: DSCTL_OWNER] [default: user@host]"
    )]
    owner: Option<Name>,
    /// Release what was acquired with this --id, and with the same --owner if any
    #[arg(long, value_name = "ID", value_parser = parse::name, conflicts_with = "token")]
    id: Option<Name>,
}

impl Execute for Release {
    async fn execute(mut self, ctx: &Ctx) -> Result<Exit> {
        // On a retry, replay the earlier outcome, because the lock may be free or have another
        // holder by now.
        if let Some(id) = ctx.settings.request_id
            && let Some(outcome) = fetch_outcome(ctx, RequestKey::Detached(id)).await?
        {
            return print(ctx, &self.verb.answer_from_outcome(ctx, &outcome).await?);
        }
        if self.verb.token.is_none() {
            self.verb.token = Some(self.own_token(ctx).await?);
        }
        self.verb.execute(ctx).await
    }
}

impl Release {
    /// Returns the token of the grant that the caller may release.
    async fn own_token(&self, ctx: &Ctx) -> Result<Token> {
        let name = &self.verb.name;
        let owner = ctx.settings.owner(self.owner.as_ref())?;
        let holders = find(ctx, name).await?.map_or_default(|lock| lock.holders);
        let id = owner::named_id(ctx, self.id.as_ref(), self.owner.as_ref());
        let caller = Caller::identify(name, id);
        let mut own = Vec::new();
        for grant in holders.iter().filter(|grant| grant.owner == owner) {
            let distance = distance_to_level(ctx, &caller, grant, &holders).await?;
            own.extend(distance.map(|distance| (distance, grant.clone())));
        }
        // A subshell that holds a permit means its own, and not that of its parent.
        if let Some(nearest) = own.iter().map(|(distance, _)| *distance).min() {
            own.retain(|(distance, _)| *distance == nearest);
            let own: Vec<_> = own.into_iter().map(|(_, grant)| grant).collect();
            return Ok(find_single_grant(name, &owner, &own)?.token);
        }
        let grant = find_single_grant(name, &owner, &holders).map_err(|failure| {
            if self.id.is_some() && !holders.is_empty() {
                failure.hint(ID_SCOPE_HINT)
            } else {
                failure
            }
        })?;
        if let Some(command) = lock::Release::fetch_dsctl_session_label(ctx, grant.session).await? {
            return Err(held_by_dsctl_error(name, grant, command));
        }
        let token = grant.token.0;
        let (mismatch, cause) = match &self.id {
            Some(id) => {
                (format!("--id {id} does not match that grant"), format!("{ID_SCOPE_HINT}; "))
            }
            None if self.owner.is_some() => return Ok(grant.token),
            None => ("was not acquired by this shell".to_owned(), String::new()),
        };
        let why = format!("{name} is held by {owner} (token {token}), but {mismatch}");
        // A terminal alone does not mean that a user is present: CI runners give one to scripts.
        if !(caller.is_interactive && output::is_interactive()) {
            let name = shell_word(name.as_str());
            return Err(Failure::new(Code::NotOwner, why).hint(format!(
                "{cause}another job may be using the lock; to release it anyway, run \
                 `dsctl lock release {name} --token {token}`"
            )));
        }
        // Ignore --yes, because a sourced script looks like a command typed at the prompt.
        output::confirm(&format!("{why}. Release it?"), false)?;
        // The time that the user took to answer does not count against the timeout.
        ctx.renew_time();
        Ok(grant.token)
    }
}

/// Returns the [distance](Caller::distance_to_owner) to the caller's level of `grant`, which is one
/// of `holders`, or `None` if the caller has neither acquired nor entered it.
async fn distance_to_level(
    ctx: &Ctx,
    caller: &Caller,
    grant: &Holder,
    holders: &[Holder],
) -> Result<Option<usize>> {
    let oldest = find_session(ctx, grant.session).await?;
    if let Some(distance) = oldest.and_then(|it| caller.distance_to_owner(&it.meta)) {
        return Ok(Some(distance));
    }
    // A lock shows only the session of its oldest level, so search the younger sessions.
    let mut next = (grant.count > 1).then_some(grant.session);
    while let Some(after) = next {
        let read = |reply| {
            if let LockReply::Sessions { items, more } = reply { Some((items, more)) } else { None }
        };
        let (page, more) =
            query(ctx, LockRequest::Sessions { after, limit: u32::MAX }, read).await?;
        let entrants = page.iter().filter(|it| {
            it.tickets == 0 && holders.iter().all(|holder| holder.session != it.session)
        });
        if let Some(distance) = entrants.filter_map(|it| caller.distance_to_owner(&it.meta)).min() {
            return Ok(Some(distance));
        }
        next = page.last().filter(|_| more).map(|it| it.session);
    }
    Ok(None)
}

/// Returns the error for a lock that a `dsctl` command holds. The caller's own lease may have
/// expired, and the lock passed to another command of the same user.
fn held_by_dsctl_error(name: &Name, grant: &Holder, by: &str) -> Failure {
    let token = grant.token.0;
    let other_way = if by == BY_HOLD {
        format!(
            "the command that acquired the lock has ended: wait for {} until the lock expires",
            human::ms(grant.expires_in_ms)
        )
    } else {
        "stop that command".to_owned()
    };
    Failure::new(Code::NotOwner, format!("{name} is held by `{by}` (token {token})"))
        .hint(format!("{other_way}, or release its grant with --token {token}"))
}

/// Returns this owner's grant, or an error unless it has exactly one.
fn find_single_grant<'a>(name: &Name, owner: &Name, holders: &'a [Holder]) -> Result<&'a Holder> {
    let own: Vec<_> = holders.iter().filter(|holder| holder.owner == *owner).collect();
    match (own.as_slice(), holders) {
        ([one], _) => Ok(*one),
        ([], []) => Err(Failure::new(Code::NotFound, format!("{name} is not held by anyone"))),
        ([], others) => Err(Failure::new(
            Code::NotOwner,
            format!("{owner} does not hold {name}: it is held by {}", refusal::holder_list(others)),
        )
        .hint("another job may be using it; to release a grant of your own, pass the --token that `lock acquire` printed")),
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
            .hint("select the grant to release with --token"))
        }
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::{Mode, SessionId};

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
    fn release_without_a_token_selects_the_owners_only_grant() {
        let lock = name("deploy");
        let me = name("me@here");
        let holders = [holder("a", 1), holder("me@here", 2)];
        let found = find_single_grant(&lock, &me, &holders).unwrap();
        assert_eq!(found.token, Token(2));
        let exit =
            |holders: &[Holder]| find_single_grant(&lock, &me, holders).unwrap_err().exit.number();
        assert_eq!(exit(&[]), 66);
        assert_eq!(exit(&[holder("a", 1)]), 77);
        assert_eq!(exit(&[holder("me@here", 1), holder("me@here", 2)]), 73);
    }
}
