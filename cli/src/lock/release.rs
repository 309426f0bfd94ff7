//! `dsctl lock release`. Without `--token`, it releases the grant that this owner holds.

use clap::Args;
use dsync_core::Code;
use dsync_core::lock::{Holder, RequestKey, Token};
use dsync_core::protocol::name::Name;
use dsync_ops::lock::service::{fetch_outcome, find, find_session};
use dsync_ops::lock::{self, refusal};
use dsync_ops::parse;

use super::BY_HOLD;
use super::calling_script::{self, OtherHolder};
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::human;
use crate::verbs::{Execute, print};

/// Release a lock
///
/// Without --token, releases what this owner holds; if that is more than one grant, lists their
/// tokens. A lock held by a `dsctl` process, such as `lock run`, needs --token. A lock acquired by
/// another running script on this machine, or by another program, needs --token or --owner.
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
    /// Owner that holds the lock
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        conflicts_with = "token",
        help = "Owner that holds the lock [env: DSCTL_OWNER] [default: user@host]"
    )]
    owner: Option<Name>,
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
    /// Returns the token of this owner's grant.
    async fn own_token(&self, ctx: &Ctx) -> Result<Token> {
        let name = &self.verb.name;
        let owner = ctx.settings.owner(self.owner.as_ref())?;
        let holders = find(ctx, name).await?.map(|lock| lock.holders).unwrap_or_default();
        let grant = find_single_grant(name, &owner, &holders)?;
        // Inside `lock run`, a re-entered lock may be released, because that removes only one
        // level.
        let entered = grant.count > 1 && !ctx.settings.lock_ids.is_empty();
        if !entered
            && let Some(command) =
                lock::Release::fetch_dsctl_session_label(ctx, grant.session).await?
        {
            return Err(held_by_dsctl_error(name, grant, command));
        }
        if !entered
            && self.owner.is_none()
            && let Some(other) = find_session(ctx, grant.session)
                .await?
                .and_then(|it| calling_script::find_holder_outside_own_script(&it.meta))
        {
            return Err(held_by_other_error(name, grant, other));
        }
        Ok(grant.token)
    }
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

fn held_by_other_error(name: &Name, grant: &Holder, other: OtherHolder) -> Failure {
    let token = grant.token.0;
    let who = match other {
        OtherHolder::Script(process) => {
            format!("another script, which is still running as process {process}")
        }
        OtherHolder::Program => "a program other than dsctl".to_owned(),
    };
    Failure::new(Code::NotOwner, format!("{name} is held by {who} (token {token})"))
        .hint(format!("to release the lock anyway, pass --token {token}"))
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
