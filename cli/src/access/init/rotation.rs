//! The steps of `dsctl init --change`, each of which can be repeated.
//!
//! Only the two secret files are copied between machines, so they must show how far a rotation has
//! come. A new secret therefore ends with a hash of the public fingerprint of the one that it
//! replaces. That reveals nothing, and leaves 192 random bits.

use std::path::Path;
use std::slice;

use dsync::secure::ClusterSecret;
use dsync_core::Code;
use xxhash_rust::xxh3::xxh3_64;

use crate::access::args::{Change, Init};
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::confirm;
use crate::settings::access::Access;
use crate::settings::choice::nodes_that_accept;
use crate::settings::files::{FileMode, replace, resolve_symlinks, swap};

const RANDOM_BYTES: usize = 24;
/// The length of the random part in base64.
const RANDOM_CHARS: usize = RANDOM_BYTES / 3 * 4;

/// What the file of `--previous` contains.
#[derive(Clone, Copy)]
enum SecondSecret {
    /// The new secret, before the swap.
    New,
    /// The old secret, after the swap.
    Old,
    /// A secret that `--change next` of this version did not create.
    Unknown,
}

impl SecondSecret {
    fn classify(current: &ClusterSecret, second: &ClusterSecret) -> Self {
        if is_successor(second, current) {
            Self::New
        } else if is_successor(current, second) {
            Self::Old
        } else {
            Self::Unknown
        }
    }
}

fn successor(old: &ClusterSecret, random: [u8; RANDOM_BYTES]) -> ClusterSecret {
    let mark = xxh3_64(old.authority().to_string().as_bytes()).to_le_bytes();
    let mut bytes = [0; 32];
    for (to, from) in bytes.iter_mut().zip(random.into_iter().chain(mark)) {
        *to = from;
    }
    ClusterSecret::new(bytes)
}

fn is_successor(new: &ClusterSecret, old: &ClusterSecret) -> bool {
    new.print().get(RANDOM_CHARS..) == successor(old, [0; RANDOM_BYTES]).print().get(RANDOM_CHARS..)
}

/// Fails if a rotation with these files would lose the cluster's secret.
pub(super) fn check_files(args: &Init) -> Result<()> {
    let secret = args.secret.display();
    // In the wrong directory, a new secret would be created, and then be sent to the nodes.
    if args.change.is_some() && args.secret.try_exists().is_ok_and(|exists| !exists) {
        return Err(Failure::new(Code::NotFound, format!("there is no secret {secret} to change"))
            .hint("name the cluster's secret with --secret")
            .with_exit_code(Exit::Config));
    }
    if args.previous.as_deref().map(resolve_symlinks) == Some(resolve_symlinks(&args.secret)) {
        return Err(Failure::usage(format!("--secret and --previous both name {secret}")));
    }
    Ok(())
}

/// Fails if a node that accepts the secrets from `before` the step would refuse those `after` it.
/// Nodes that are down or of another cluster accept neither.
fn check_nodes(
    after: &[ClusterSecret],
    before: &[ClusterSecret],
    why: &str,
    ctx: &Ctx,
) -> Result<()> {
    let accepting = |secrets, addresses| match Access::from_secrets(secrets) {
        Some(access) => nodes_that_accept(&access, addresses),
        None => Vec::new(),
    };
    let mut behind = accepting(before, ctx.settings.endpoints.clone());
    let ready = accepting(after, behind.clone());
    behind.retain(|node| !ready.contains(node));
    if behind.is_empty() {
        return Ok(());
    }
    let text = format!("nothing was changed, because the nodes at {} {why}", behind.join(", "));
    Err(Failure::new(Code::Conflict, text)
        .hint("finish the previous step: give every node both secret files, and restart it"))
}

/// Performs one step, unless it is already done. Returns the secrets that the two files then hold.
pub(super) fn perform_step(
    step: Change,
    file: &Path,
    secret: ClusterSecret,
    previous_file: &Path,
    previous: Option<ClusterSecret>,
    ctx: &Ctx,
) -> Result<(ClusterSecret, Option<ClusterSecret>)> {
    let name = previous_file.display();
    let second = previous.map(|previous| (SecondSecret::classify(&secret, &previous), previous));
    let ask = |question: String| confirm(&question, ctx.settings.yes);
    match (step, second) {
        (Change::Next, None) => {
            let next = successor(&secret, rand::random());
            replace(previous_file, &format!("{}\n", next.print()), FileMode::Owner)?;
            Ok((secret, Some(next)))
        }
        (Change::Next, Some((SecondSecret::New, previous)))
        | (Change::Swap, Some((SecondSecret::Old, previous))) => {
            ctx.out.note("this step is already done");
            Ok((secret, Some(previous)))
        }
        (Change::Next, Some((SecondSecret::Old | SecondSecret::Unknown, _))) => {
            Err(Failure::new(Code::Conflict, format!("{name} already contains another secret"))
                .hint("finish that change first: its other steps are swap, and then forget"))
        }
        (Change::Swap, None) => {
            let text =
                format!("no secret rotation is in progress: {name} contains no second secret");
            Err(Failure::new(Code::Conflict, text).hint("start the change with --change next"))
        }
        (Change::Swap, Some((kind, previous))) => {
            if matches!(kind, SecondSecret::Unknown) {
                ask(format!("{name} may hold the old or the new secret. Switch to it?"))?;
            }
            let with_new_token = [previous.clone(), secret.clone()];
            let with_old_token = [secret.clone(), previous.clone()];
            check_nodes(&with_new_token, &with_old_token, "do not know the new secret", ctx)?;
            swap(file, previous_file)?;
            Ok((previous, Some(secret)))
        }
        (Change::Forget, None) => {
            ctx.out.note(&format!("{name} contains no second secret, so nothing was changed"));
            Ok((secret, None))
        }
        (Change::Forget, Some((kind, previous))) => {
            match kind {
                SecondSecret::Old => {}
                SecondSecret::New => ask(format!(
                    "{name} holds the new secret, because --change swap has not run. Delete it, \
                     and keep the old one?"
                ))?,
                SecondSecret::Unknown => {
                    ask(format!("{name} may hold the old or the new secret. Delete it?"))?;
                }
            }
            let both = [previous, secret.clone()];
            check_nodes(
                slice::from_ref(&secret),
                &both,
                "use the secret that would be deleted",
                ctx,
            )?;
            replace(previous_file, "", FileMode::Owner)?;
            Ok((secret, None))
        }
    }
}
