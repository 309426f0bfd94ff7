//! `dsctl lock raise-token`.

use dsync_core::lock::{Command, Outcome, Token};
use dsync_core::unique_numbers;

use crate::error::Result;
use crate::exit::Exit;
use crate::output::human::{millis, since_1970};

use super::args::RaiseToken;
use super::view::token_raised;
use super::{Ctx, change, refusal};

/// Makes all later tokens larger than a number.
pub(super) async fn run(args: RaiseToken, ctx: &Ctx) -> Result<Exit> {
    let to = args.to.unwrap_or_else(above_all_so_far);
    let command = Command::RaiseToken { to };
    match change(ctx, command).await? {
        Outcome::TokenRaised { last } => {
            ctx.out.show(&token_raised(last))?;
            Ok(Exit::Done)
        }
        other => Err(refusal::of(&other, "the token").of_request(ctx.request_id)),
    }
}

/// A million tokens for each second since 1970: no cluster can have issued more.
fn above_all_so_far() -> Token {
    Token(unique_numbers::of_clock(millis(since_1970())))
}
