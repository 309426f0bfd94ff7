//! `dsctl backup` and `dsctl restore`, which keep the state of all Raft groups, the queues in Redis
//! and the tokens in one file.

mod archive;
pub(crate) mod data_loss;
mod dry_run;
pub(crate) mod origin;
mod queues;
mod tokens;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use clap::Args;
use dsync::api::{AdminReply, AdminRequest, RestoreCheck};
use dsync::backup::{HEADER_MAX, Header};
use dsync_core::node::Role;
use dsync_core::problem::CheckId;
use dsync_core::{Code, Effect};
use dsync_ops::Backend as _;
use dsync_ops::cluster::survey;
use dsync_ops::node::{NodeRef, NodeRoute};
use dsync_ops::raft::{OfRole, Restored, group_route};
use serde_json::json;

use self::archive::{Draft, Kind, Part};
use self::origin::Origin;
use self::queues::SavedQueues;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{self, Cell, Table, View, human};
use crate::queue::export::fetch_cluster_id;
use crate::raft::snapshot::{self, file_error};
use crate::signals::{Signals, interrupted_error};
use crate::survey::find_unresponsive_endpoints;

/// Words that users may take for subcommands of `dsctl backup`.
const LIKELY_SUBCOMMANDS: [&str; 11] = [
    "check", "create", "help", "info", "list", "ls", "restore", "save", "show", "status", "verify",
];

/// The arguments of `dsctl backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupFile {
    /// Path of the backup file
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
}

/// The arguments of `dsctl restore`.
#[derive(Debug, Args)]
#[command(mut_arg("role", |arg| {
    arg.help("Restore only this role (lock, queue or cache); tokens are always merged")
        .hide_possible_values(true)
        .conflicts_with("dry_run")
}))]
pub(crate) struct Restore {
    /// Path of the backup file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    of: OfRole,
    /// Only verify the file, and show what it holds
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Where a cluster keeps the state of a role.
enum RoleStorage {
    Raft(NodeRoute),
    /// Only queues can be in Redis.
    Redis,
    /// The cluster has no nodes with this role.
    Nowhere,
}

async fn find_role_storage(role: Role, ctx: &Ctx) -> Result<RoleStorage> {
    ctx.renew_time();
    let error = match group_route::route_for_role(Some(role), ctx).await {
        Ok(group) => return Ok(RoleStorage::Raft(group.route)),
        Err(error) if role == Role::Queue && error.fault.code == Code::WrongRole => {
            return Ok(RoleStorage::Redis);
        }
        Err(error) if matches!(error.fault.code, Code::Denied | Code::WrongCluster) => {
            return Err(error.into());
        }
        Err(error) => error,
    };
    if is_role_absent(role, ctx).await? {
        return Ok(RoleStorage::Nowhere);
    }
    Err(Failure::from(error).hint(format!(
        "nothing was done; start the {role} nodes, or use `dsctl raft snapshot` for one of the other roles"
    )))
}

/// Returns whether the cluster has no nodes with `role`. If all nodes of a role are down, no other
/// node may list them, so this returns `false` while any unreachable address could be one of them.
async fn is_role_absent(role: Role, ctx: &Ctx) -> Result<bool> {
    ctx.renew_time();
    let nodes = survey::node_infos(ctx).await?;
    let may_be = |one: &NodeRef| one.node.is_none() || one.role.is_none_or(|its| its == role);
    if nodes.iter().any(|one| may_be(&one.known))
        || !survey::never_reached_addresses(&nodes).is_empty()
        || !find_unresponsive_endpoints(&nodes, ctx).await.is_empty()
    {
        return Ok(false);
    }
    ctx.renew_time();
    let answer = ctx.admin_at(&NodeRoute::default(), AdminRequest::Report).await;
    // A node remembers the voters of other roles, and reports DS-WRITE-006 if a role no longer
    // responds.
    let Ok(AdminReply::Report(report)) = answer.map(|served| served.reply) else {
        return Ok(false);
    };
    Ok(report.local_problems.iter().all(|it| it.check_id() != CheckId::Forwarding))
}

/// Writes a backup to `file`. If any role cannot be saved, the whole backup fails and an existing
/// file is left unchanged.
pub(crate) async fn save(file: &Path, ctx: &Ctx) -> Result<Exit> {
    if let Some(word) = file.to_str().filter(|word| LIKELY_SUBCOMMANDS.contains(word)) {
        return Err(Failure::usage(format!("`dsctl backup` has no subcommand {word}")).hint(format!(
            "`dsctl restore --dry-run FILE` shows a backup; to write a file of this name, use ./{word}"
        )));
    }
    let file = &output::resolve_output_file(file)?;
    let (mut roles, mut origins) = (Vec::new(), Vec::new());
    for role in Role::ALL {
        let storage = find_role_storage(role, ctx).await?;
        if let RoleStorage::Raft(route) = &storage {
            origins.push(Origin::fetch(role, route, ctx).await?);
        } else if matches!(storage, RoleStorage::Redis) {
            origins.push(Origin::of_redis_queues(fetch_cluster_id(ctx).await?));
        }
        roles.push((role, storage));
    }
    // Ask before the signals are caught, so that Ctrl-C ends the prompt.
    origin::confirm_replacement(file, &origins, ctx)?;
    let mut signals = Signals::listen_for_termination()?;
    tokio::select! {
        view = write_backup(file, roles, ctx) => ctx.out.show(&view?)?,
        signal = signals.next_ending() => return Err(interrupted_error(signal)),
    }
    Ok(Exit::Done)
}

async fn write_backup(file: &Path, roles: Vec<(Role, RoleStorage)>, ctx: &Ctx) -> Result<View> {
    let failed = |error: io::Error| file_error("write", file, &error);
    let mut draft = Draft::create_next_to(file).map_err(failed)?;
    let mut absent = Vec::new();
    for (role, storage) in roles {
        match storage {
            RoleStorage::Raft(_) => {
                // The leader may have changed while the earlier roles were saved.
                let route = find_required_raft_route(role, ctx).await?;
                snapshot::stream_snapshot(
                    &mut |piece| draft.write(piece).map_err(failed),
                    route,
                    ctx,
                )
                .await?;
                draft.finish_part(Kind::State(role)).map_err(failed)?;
            }
            RoleStorage::Redis => {
                let store = fetch_cluster_id(ctx).await?;
                let mut write_line = |line: &str| draft.write(line.as_bytes()).map_err(failed);
                queues::save(&mut write_line, store, ctx).await?;
                // Check afterwards, so that a loss during the export is found too.
                data_loss::refuse_backup(ctx).await?;
                draft.finish_part(Kind::Queues).map_err(failed)?;
            }
            RoleStorage::Nowhere => absent.push(role.as_str()),
        }
    }
    if let Some(text) = tokens::save(ctx).await? {
        draft
            .write(text.as_bytes())
            .and_then(|()| draft.finish_part(Kind::Tokens))
            .map_err(failed)?;
    }
    let parts = draft.finish(file).map_err(failed)?;
    let item = |part: &Part| json!({"part": part.kind.as_str(), "bytes": part.size});
    let items: Vec<_> = parts.iter().map(item).collect();
    let fields = json!({"file": file.display().to_string(), "parts": items, "absent": absent});
    let view = View::document("Backup", fields);
    let table = Table::from_documents(view.document.array_field("parts"), "PART:part,SIZE")
        .fill("SIZE", parts.iter().map(|part| Cell::text(human::bytes(part.size))));
    let mut view = view
        .table(table)
        .with_name_field("file")
        .note(format!("{} was written and verified.", file.display()));
    if !absent.is_empty() {
        view = view.note(format!(
            "Not saved: no {} nodes were found through the endpoints.",
            absent.join(" or ")
        ));
    }
    Ok(view)
}

/// Restores a backup, or the snapshot of one role.
pub(crate) async fn restore(args: &Restore, ctx: &Ctx) -> Result<Exit> {
    let file = &args.file;
    let (mut from, size) = snapshot::open_backup(file)?;
    if args.dry_run {
        ctx.out.show(&dry_run::describe(&mut from, file, size)?)?;
        return Ok(Exit::Done);
    }
    if is_snapshot(&mut from) {
        return snapshot::restore(file, args.of.role(), ctx).await;
    }
    let (mut parts, queues) = verify_archive(&from, file)?;
    if let Some(role) = args.of.role() {
        // Tokens are only merged, and a new cluster has no other way to get them.
        parts.retain(|part| part.kind.role().is_none_or(|its| its == role));
        if parts.iter().all(|part| part.kind == Kind::Tokens) {
            let text = format!("{} has no {role} part", file.display());
            return Err(Failure::new(Code::WrongRole, text)
                .hint("nothing was changed; `dsctl restore --dry-run FILE` shows its parts"));
        }
    }
    for part in &parts {
        check_destination(&from, file, *part, &queues, ctx).await?;
    }
    let names: Vec<&str> = parts.iter().map(|part| part.kind.as_str()).collect();
    let question = format!(
        "Restore {} from {} ({}) into {}? It replaces all jobs or cached values of these roles.",
        file.display(),
        human::format_utc(parts.first().map_or(0, |part| part.saved_at.saturating_mul(1_000))),
        names.join(", "),
        ctx.settings.describe_cluster()
    );
    output::confirm(&question, ctx.settings.yes)?;
    let mut items = Vec::new();
    let mut results = Vec::new();
    let mut signals = Signals::listen_for_termination()?;
    for (at, part) in parts.iter().enumerate() {
        let done = names.get(..at).unwrap_or_default();
        let restored = tokio::select! {
            restored = restore_part(&mut from, file, *part, &queues, ctx) => restored,
            signal = signals.next_ending() => Err(interrupted_error(signal)),
        };
        let (count, result) = restored.map_err(|it| partial_restore_error(it, done))?;
        items.push(json!({"part": part.kind.as_str(), "bytes": part.size, "restored": count}));
        results.push(Cell::text(result));
    }
    let view =
        View::document("Restore", json!({"file": file.display().to_string(), "parts": items}));
    let table = Table::from_documents(view.document.array_field("parts"), "PART:part,RESTORED")
        .fill("RESTORED", results);
    let mut view = view.table(table).with_name_field("file");
    if args.of.role().is_none() && !names.contains(&Role::Queue.as_str()) {
        view = view.note("No jobs were restored, because the backup has no queue part.");
    }
    ctx.out.show(&view)?;
    Ok(Exit::Done)
}

/// Verifies a backup. Returns its parts, and the queues that it has as exports.
fn verify_archive(from: &File, file: &Path) -> Result<(Vec<Part>, SavedQueues)> {
    let parts = archive::read_and_verify_parts(from).map_err(|why| {
        Failure::new(Code::InvalidArgument, format!("{} cannot be restored: {why}", file.display()))
            .hint("nothing was changed; use an unmodified, uncompressed file from `dsctl backup`")
            .with_exit_code(Exit::Data)
    })?;
    let queues = parts.iter().find(|part| part.kind == Kind::Queues);
    let queues = queues.map(|part| SavedQueues::read(from, file, &part.range())).transpose()?;
    Ok((parts, queues.unwrap_or_default()))
}

/// Fails if the cluster cannot take this part, before any part is restored.
async fn check_destination(
    from: &File,
    file: &Path,
    part: Part,
    queues: &SavedQueues,
    ctx: &Ctx,
) -> Result<()> {
    match part.kind {
        Kind::State(role) => {
            let route = find_required_raft_route(role, ctx).await?;
            snapshot::check_space_for_snapshot(from, file, part.range(), role, &route, ctx).await
        }
        Kind::Queues => match find_role_storage(Role::Queue, ctx).await? {
            RoleStorage::Raft(route) => {
                let check = RestoreCheck {
                    bytes: part.size,
                    end: Vec::new(),
                    import_memory: queues.memory_on_raft(),
                };
                snapshot::check_restore(check, Role::Queue, &route, ctx).await
            }
            RoleStorage::Redis => Ok(()),
            RoleStorage::Nowhere => Err(wrong_role_error(Role::Queue, "are missing")),
        },
        Kind::Tokens => Ok(()),
    }
}

fn is_snapshot(from: &mut File) -> bool {
    let mut head = [0; HEADER_MAX];
    from.read(&mut head).is_ok() && from.rewind().is_ok() && Header::read(&head).is_ok()
}

async fn find_required_raft_route(role: Role, ctx: &Ctx) -> Result<NodeRoute> {
    match find_role_storage(role, ctx).await? {
        RoleStorage::Raft(route) => Ok(route),
        RoleStorage::Redis => Err(wrong_role_error(role, "keep their data in Redis")),
        RoleStorage::Nowhere => Err(wrong_role_error(role, "are missing")),
    }
}

fn wrong_role_error(role: Role, why: &str) -> Failure {
    let text = format!("the backup has a {role} part, but the {role} nodes here {why}");
    Failure::new(Code::WrongRole, text).hint(format!(
        "restore it into a cluster with {role} nodes on Raft; or restore the other roles one by \
         one, with --role"
    ))
}

/// Restores one part of a backup. Returns the number of restored records, if known, and a
/// human-readable summary.
async fn restore_part(
    from: &mut File,
    file: &Path,
    Part { kind, offset, size, .. }: Part,
    queues: &SavedQueues,
    ctx: &Ctx,
) -> Result<(Option<u64>, String)> {
    let failed = |error: io::Error| file_error("read", file, &error);
    from.seek(SeekFrom::Start(offset)).map_err(failed)?;
    if let Kind::State(role) = kind {
        let (count, _) =
            snapshot::upload(from, file, size, find_required_raft_route(role, ctx).await?, ctx)
                .await?;
        // Restoring locks only adds to them: existing locks are left unchanged.
        let how = if role == Role::Lock { " added" } else { "" };
        return Ok((Some(count), format!("{}{how}", Restored { role, count })));
    }
    if kind == Kind::Queues {
        let count = queues.restore(from, file, ctx).await?;
        data_loss::clear(ctx).await?;
        return Ok((Some(count), Restored { role: Role::Queue, count }.to_string()));
    }
    tokens::restore(&io::read_to_string(from.take(size)).map_err(failed)?, ctx).await
}

fn partial_restore_error(mut failure: Failure, done: &[&str]) -> Failure {
    if done.is_empty() {
        return failure;
    }
    failure.fault.message =
        format!("{}; parts already restored: {}", failure.fault.message, done.join(", "));
    failure.fault.effect = Effect::Unknown;
    let hint = if failure.fault.code == Code::InvalidArgument {
        "check that the backup is neither damaged nor from a later version than the nodes"
    } else {
        "it is safe to restore again"
    };
    failure.fault.hint.get_or_insert_with(|| hint.to_owned());
    failure
}
