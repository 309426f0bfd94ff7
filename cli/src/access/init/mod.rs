//! `dsctl init`: creates the cluster secret and the files derived from it, and rotates the secret.

use std::path::Path;

use dsync::secure::{ClusterSecret, Token};
use dsync_core::Code;
use dsync_core::access::Right;
use dsync_core::protocol::name::Name;

use crate::context::keep_displaced_context;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::settings::access::Access;
use crate::settings::context::{Context, Contexts};
use crate::settings::files::{FileMode, create, lock_file, read, replace};

use super::args::Init;
use super::view;

mod redis_users;
mod rotation;

/// Creates the secret if it does not exist, and the files that are derived from it.
pub(crate) fn run(args: &Init, ctx: &Ctx) -> Result<Exit> {
    rotation::check_files(args)?;
    let _held = args.previous.as_deref().map(lock_file).transpose()?;
    let mut secret = load_or_create_secret(&args.secret)?;
    let previous = args.previous.as_deref();
    let mut previous =
        previous.map(|file| load_previous_secret(file, &args.secret)).transpose()?.flatten();
    if let (Some(step), Some(file)) = (args.change, &args.previous) {
        (secret, previous) =
            rotation::perform_step(step, &args.secret, secret, file, previous, ctx)?;
    }
    let old = previous.as_ref();
    if let Some(file) = &args.redis_acl {
        let password = secret.redis_password();
        let beside = args.secret.with_file_name("redis.password");
        let before = old.map(ClusterSecret::redis_password);
        let text = format!("{password}\n");
        write_derived_file(&beside, &text, &password, before.as_deref(), &args.secret)?;
        let hashes = [Some(&secret), old].into_iter().flatten();
        let hashes: Vec<String> = hashes.map(ClusterSecret::redis_password_hash).collect();
        if redis_users::write_acl_file(file, &hashes, args.previous.is_some())? {
            ctx.out.note(&format!("{} changed: restart Redis to load it", file.display()));
        }
    }
    if let Some(file) = &args.reader_token {
        let token = secret.token(Right::Reader);
        let before = old.map(|old| old.token(Right::Reader));
        let text = token.expose();
        write_derived_file(file, text, text, before.as_ref().map(Token::expose), &args.secret)?;
    }
    let secrets: Vec<ClusterSecret> =
        [Some(secret.clone()), previous].into_iter().flatten().collect();
    let mut access = Access::from_secrets(&secrets);
    if let (Some(file), Some(cluster)) = (&args.authority, &args.cluster) {
        access = access
            .map(|access| access.with_trusted_authorities(file, cluster.clone()))
            .transpose()?;
    }
    let authority = access.as_ref().and_then(|access| access.authorities.first().copied());
    let authority = authority.unwrap_or_else(|| secret.authority());
    let context = if args.no_context { None } else { Some(save_context(args, access, ctx)?) };
    let file = std::path::absolute(&args.secret).unwrap_or_else(|_| args.secret.clone());
    ctx.out.show(&view::init_view(&file, authority, context.as_deref()))?;
    Ok(Exit::Done)
}

fn load_or_create_secret(file: &Path) -> Result<ClusterSecret> {
    if read(file)?.is_none() {
        let new = ClusterSecret::new(rand::random());
        create(file, &format!("{}\n", new.print()), FileMode::Owner)?;
    }
    // If two runs start at the same time, both get the secret of the first.
    parse_secret(file, &read(file)?.unwrap_or_default())
}

fn parse_secret(file: &Path, text: &str) -> Result<ClusterSecret> {
    ClusterSecret::parse(text).map_err(|why| {
        Failure::usage(format!("{} is not a cluster secret: {why}", file.display()))
            .hint("name another file with --secret, or remove this one if nothing uses it")
            .with_exit_code(Exit::Config)
    })
}

/// Reads the secret in the `--previous` file, if any. A missing file is created with the same owner
/// as `secret`, because nodes refuse to start without it.
fn load_previous_secret(file: &Path, secret: &Path) -> Result<Option<ClusterSecret>> {
    create(file, "", FileMode::OwnerOf(secret))?;
    let text = read(file)?.unwrap_or_default();
    if text.trim().is_empty() { Ok(None) } else { parse_secret(file, &text).map(Some) }
}

/// Writes a file derived from `secret`, readable only by the secret's owner. An existing file is
/// kept if it contains `mark`, and replaced if it contains `before`, the mark of the previous
/// secret.
fn write_derived_file(
    file: &Path,
    text: &str,
    mark: &str,
    before: Option<&str>,
    secret: &Path,
) -> Result<()> {
    create(file, text, FileMode::OwnerOf(secret))?;
    let there = read(file)?.unwrap_or_default();
    if there.contains(mark) {
        return Ok(());
    }
    if before.is_some_and(|before| there.contains(before)) {
        return replace(file, text, FileMode::OwnerOf(secret));
    }
    Err(derived_from_other_secret_error(file))
}

fn derived_from_other_secret_error(file: &Path) -> Failure {
    Failure::new(Code::Conflict, format!("{} was derived from another secret", file.display()))
        .hint(
            "pass the file that contains that secret with --previous, or remove this file and run \
             the command again",
        )
        .with_exit_code(Exit::Config)
}

fn save_context(args: &Init, access: Option<Access>, ctx: &Ctx) -> Result<String> {
    let name = String::from(Name::parse("context", &args.name)?);
    let file = ctx.settings.context_file()?;
    Contexts::update_file(file, |contexts| {
        if let Some(note) = keep_displaced_context(contexts, &name, access.as_ref()) {
            ctx.out.note(&note);
        }
        let context = contexts.contexts.entry(name.clone()).or_insert_with(Context::default);
        if context.access.is_some() && context.access != access {
            ctx.out.note(&format!("context {name} used another secret and was updated"));
            context.locks = None;
        }
        context.access = access;
        if let Some(before) =
            contexts.current.replace(name.clone()).filter(|before| *before != name)
        {
            ctx.out.note(&format!(
                "context {name} is in use from now on; to switch back, run {}",
                dsync_core::text::dsctl_command("context use", &[&before], "")
            ));
        }
        Ok(())
    })?;
    Ok(name)
}
