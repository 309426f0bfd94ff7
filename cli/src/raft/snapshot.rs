//! `dsctl raft snapshot save|restore`.

use std::fs::{self, File};
use std::io::{self, Read, Seek as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, RestoreCheck};
use dsync::backup;
use dsync_core::node::Role;
use dsync_core::protocol::error::Cause;
use dsync_core::{Code, Effect};
use dsync_ops::documents::Document;
use dsync_ops::node::NodeRoute;
use dsync_ops::raft::{Restored, group_route};
use dsync_ops::{Backend as _, Served};
use serde_json::json;
use xxhash_rust::xxh3::Xxh3;

use crate::backup::origin::{Origin, confirm_replacement};
use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{self, Cell, Table, View, human, progress};
use crate::signals::{Signals, interrupted_error};

/// Size of one chunk in bytes.
const CHUNK_SIZE: usize = 256 * 1024;
/// A snapshot ends with a checksum of this size.
const CHECKSUM_SIZE: u64 = 8;
/// Maximum time for a node to restore a snapshot: no request may take longer.
const RESTORE_MAX: Duration = Duration::from_secs(590);
/// Extra time, beyond the command's timeout, for a node to encode its state. It must suffice for
/// gigabytes on a slow machine.
const ENCODE_MAX: Duration = Duration::from_secs(300);

/// Writes the state to a file. An existing file is replaced only when the new one is complete and
/// on disk.
pub(super) async fn save(file: &Path, role: Option<Role>, ctx: &Ctx) -> Result<Exit> {
    if output::is_stdout(file) {
        return save_to_stdout(role, ctx).await;
    }
    let file = &output::resolve_output_file(file)?;
    let place = group_route::route_for_role(role, ctx).await?;
    let role = place.role;
    confirm_replacement(file, &[Origin::fetch(role, &place.route, ctx).await?], ctx)?;
    let draft = output::draft_path(file);
    let mut signals = Signals::listen_for_termination()?;
    let result = tokio::select! {
        copied = download_to_file(&draft, place.route, ctx) => copied,
        signal = signals.next_ending() => Err(interrupted_error(signal)),
    };
    let renamed = result.and_then(|(total, node)| {
        fs::rename(&draft, file).map_err(|error| file_error("write", file, &error))?;
        Ok((total, node))
    });
    if renamed.is_err() {
        fs::remove_file(&draft).unwrap_or_default();
    }
    let (total, node) = renamed?;
    ctx.out.show(&save_result_view(file, total, role, &node))?;
    Ok(Exit::Done)
}

/// Writes the state to stdout. Other data may come before and after it.
async fn save_to_stdout(role: Option<Role>, ctx: &Ctx) -> Result<Exit> {
    let place = group_route::route_for_role(role, ctx).await?;
    let mut signals = Signals::listen_for_termination()?;
    let mut to = |piece: &[u8]| ctx.out.bytes(piece);
    let (total, node) = tokio::select! {
        copied = stream_snapshot(&mut to, place.route, ctx) => copied?,
        signal = signals.next_ending() => return Err(interrupted_error(signal).on_stderr()),
    };
    ctx.out.check_delivered()?;
    ctx.out.note(&format!(
        "wrote a {} snapshot of the {} nodes, from {node}",
        human::bytes(total),
        place.role
    ));
    Ok(Exit::Done)
}

/// Writes the state from a data directory to a file. This runs the `dsd` that is installed next to
/// this program, because only `dsd` can read a data directory.
pub(super) fn save_from_data_dir(dir: &Path, file: &Path, ctx: &Ctx) -> Result<Exit> {
    let file = &output::resolve_output_file(file)?;
    let draft = output::draft_path(file);
    let beside = std::env::current_exe().ok().map(|me| me.with_file_name("dsd"));
    let dsd = beside.filter(|dsd| dsd.is_file()).unwrap_or_else(|| PathBuf::from("dsd"));
    let run = Command::new(&dsd).arg("backup").arg("--from").arg(dir).arg(&draft).output();
    let run = run.map_err(|error| {
        Failure::new(Code::Internal, format!("{}: {error}", dsd.display()))
            .hint("install dsd next to dsctl: it reads the data directories of nodes")
    })?;
    if !run.status.success() {
        fs::remove_file(&draft).unwrap_or_default();
        let said = String::from_utf8_lossy(&run.stderr);
        let said = said.trim().trim_start_matches("dsd: ");
        return Err(Failure::new(Code::InvalidArgument, said.to_owned()).with_exit_code(Exit::Data));
    }
    let mut written = File::open(&draft).map_err(|error| file_error("read", &draft, &error))?;
    let total = written.metadata().map_err(|error| file_error("read", &draft, &error))?.len();
    let role = read_snapshot_role(&mut written, &draft)?;
    confirm_replacement(file, Origin::read(&written, 0..total).as_slice(), ctx)
        .inspect_err(|_| fs::remove_file(&draft).unwrap_or_default())?;
    fs::rename(&draft, file).map_err(|error| file_error("write", file, &error))?;
    let node = String::from_utf8_lossy(&run.stdout);
    ctx.out.show(&save_result_view(file, total, role, node.trim()))?;
    Ok(Exit::Done)
}

/// Copies the snapshot in chunks from the node that took it.
async fn download_to_file(draft: &Path, route: NodeRoute, ctx: &Ctx) -> Result<(u64, String)> {
    // The file contains names, values and payloads, so only its owner may read it.
    let made = File::options().write(true).create_new(true).mode(0o600).open(draft);
    let mut file = made.map_err(|error| file_error("write", draft, &error))?;
    let mut to =
        |piece: &[u8]| file.write_all(piece).map_err(|error| file_error("write", draft, &error));
    let copied = stream_snapshot(&mut to, route, ctx).await?;
    file.sync_all().map_err(|error| file_error("write", draft, &error))?;
    Ok(copied)
}

/// Fails within the normal timeout if the Raft group has no majority. Without this check, the
/// snapshot request would fail only after its much longer timeout.
async fn check_raft_majority_available(route: &NodeRoute, ctx: &Ctx) -> Result<()> {
    ctx.renew_time();
    match ctx.admin_at(route, AdminRequest::RaftProbe).await {
        Err(error) if matches!(error.fault.code, Code::Unavailable | Code::Timeout) => {
            Err(Failure::new(Code::Unavailable, error.into_fault().message).hint(
                "start a majority of the nodes; if the majority is permanently lost, stop a node \
                 and use `dsctl raft snapshot save --from DATA_DIR`",
            ))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Downloads a snapshot of a Raft group, and passes each chunk to `to`. Returns the total size and
/// the name of the node that sent it.
pub(crate) async fn stream_snapshot(
    to: &mut dyn FnMut(&[u8]) -> Result<()>,
    mut route: NodeRoute,
    ctx: &Ctx,
) -> Result<(u64, String)> {
    check_raft_majority_available(&route, ctx).await?;
    let (mut id, mut offset) = (0_u64, 0_u64);
    let bar = progress::bytes(&ctx.out, 0, "saving".to_owned());
    loop {
        ctx.renew_time();
        if id == 0 {
            ctx.extend_deadline(ENCODE_MAX);
        }
        let request = AdminRequest::SnapshotRead { id, offset };
        let (reply, served_by) = send_and_pin_route(&mut route, request, ctx).await?;
        let AdminReply::Snapshot { id: given, total, data } = reply else {
            return Err(unexpected_reply_failure(&served_by));
        };
        id = given;
        if data.is_empty() && offset < total {
            let why = format!("{served_by} ended the snapshot at {offset} of {total} bytes");
            return Err(Failure::new(Code::Internal, why).hint("save the snapshot again"));
        }
        to(&data)?;
        offset += u64::try_from(data.len()).unwrap_or(u64::MAX);
        bar.set_length(total);
        bar.set_position(offset);
        if offset >= total {
            bar.finish_and_clear();
            return Ok((total, served_by));
        }
    }
}

/// Opens a backup or a snapshot, and returns it with its size.
pub(crate) fn open_backup(file: &Path) -> Result<(File, u64)> {
    let from = File::open(file).map_err(|error| file_error("read", file, &error))?;
    let about = from.metadata().map_err(|error| file_error("read", file, &error))?;
    if !about.is_file() {
        return Err(Failure::usage(format!("{} is not a regular file", file.display()))
            .hint("write the backup to a file first: its size must be known"));
    }
    Ok((from, about.len()))
}

/// Restores the state of a Raft group from a snapshot file.
pub(crate) async fn restore(file: &Path, role: Option<Role>, ctx: &Ctx) -> Result<Exit> {
    let (mut from, total) = open_backup(file)?;
    if total == 0 {
        return Err(Failure::new(Code::InvalidArgument, format!("{} is empty", file.display()))
            .with_exit_code(Exit::Data));
    }
    let its = read_snapshot_role(&mut from, file)?;
    let role = group_route::resolve_role(
        &format!("{} is from", file.display()),
        Some(its),
        role,
        "--role",
    )?;
    let size = human::bytes(total);
    let what = match its {
        Role::Lock => "locks and sessions",
        Role::Queue => "queues and jobs",
        Role::Cache => "keys",
    };
    let effect = if its == Role::Lock { "" } else { " It replaces the current ones." };
    let cluster = ctx.settings.describe_cluster();
    let question =
        format!("Restore {what} from {} ({size}) into {cluster}?{effect}", file.display());
    output::confirm(&question, ctx.settings.yes)?;
    verify_snapshot(&mut from, file, total)?;
    ctx.renew_time();
    let route = group_route::route_for_role(role, ctx).await?.route;
    check_space_for_snapshot(&from, file, 0..total, its, &route, ctx).await?;
    let (count, served_by) = upload(&mut from, file, total, route, ctx).await?;
    ctx.out.show(&restore_result_view(file, total, Restored { role: its, count }, &served_by))?;
    Ok(Exit::Done)
}

/// Returns the hash of a snapshot of `size` bytes, and whether its trailing checksum matches.
pub(crate) fn hash_snapshot(bytes: &mut impl Read, size: u64) -> io::Result<(Xxh3, bool)> {
    let mut hash = Xxh3::new();
    let mut buffer = vec![0; CHUNK_SIZE];
    let mut trailer = Vec::new();
    let mut body = bytes.by_ref().take(size.saturating_sub(CHECKSUM_SIZE));
    while let count @ 1.. = body.read(&mut buffer)? {
        hash.update(buffer.get(..count).unwrap_or_default());
    }
    bytes.read_to_end(&mut trailer)?;
    let is_intact = trailer == hash.digest().to_le_bytes();
    hash.update(&trailer);
    Ok((hash, is_intact))
}

/// Fails if the file is damaged. The nodes would notice that only after they have deleted history to
/// make room for it.
pub(crate) fn verify_snapshot(from: &mut File, file: &Path, size: u64) -> Result<()> {
    let hashed = hash_snapshot(from, size).and_then(|hashed| from.rewind().map(|()| hashed));
    let (_, is_intact) = hashed.map_err(|error| file_error("read", file, &error))?;
    if is_intact {
        return Ok(());
    }
    let why =
        "this backup cannot be restored: its checksum does not match: it is damaged or truncated";
    Err(Failure::new(Code::InvalidArgument, why)
        .with_exit_code(Exit::Data)
        .hint("nothing was changed; use another copy of the file"))
}

/// Fails if the nodes have no room for the snapshot in this range of the file. An upload would find
/// that out only after they have deleted history for it.
pub(crate) async fn check_space_for_snapshot(
    from: &File,
    file: &Path,
    range: Range<u64>,
    role: Role,
    route: &NodeRoute,
    ctx: &Ctx,
) -> Result<()> {
    let bytes = range.end - range.start;
    let length = bytes.min(RestoreCheck::END_BYTES);
    let mut end = vec![0; usize::try_from(length).unwrap_or(0)];
    from.read_exact_at(&mut end, range.end - length)
        .map_err(|error| file_error("read", file, &error))?;
    check_restore(RestoreCheck { bytes, end, import_memory: 0 }, role, route, ctx).await
}

/// Fails if the nodes have no room for the backup that `check` describes.
pub(crate) async fn check_restore(
    check: RestoreCheck,
    role: Role,
    route: &NodeRoute,
    ctx: &Ctx,
) -> Result<()> {
    ctx.renew_time();
    ctx.admin_at(route, AdminRequest::CheckRestore(check)).await.map(drop).map_err(|error| {
        let mut failure = Failure::from(error);
        let why = &failure.fault.message;
        failure.fault.message = format!("{why} ({role} nodes); nothing was restored");
        failure
    })
}

/// Uploads and restores a snapshot of `total` bytes, read from the current position of `from`.
/// Returns the number of restored items and the node's name.
pub(crate) async fn upload(
    from: &mut File,
    file: &Path,
    total: u64,
    mut route: NodeRoute,
    ctx: &Ctx,
) -> Result<(u64, String)> {
    let id = rand::random::<u64>().max(1);
    let mut offset = 0_u64;
    let bar = progress::bytes(&ctx.out, total, "restoring".to_owned());
    loop {
        let mut data = Vec::with_capacity(CHUNK_SIZE);
        let limit = u64::try_from(CHUNK_SIZE).unwrap_or(u64::MAX).min(total - offset);
        (&*from)
            .take(limit)
            .read_to_end(&mut data)
            .map_err(|error| file_error("read", file, &error))?;
        let length = u64::try_from(data.len()).unwrap_or(u64::MAX);
        let done = offset + length >= total || data.is_empty();
        ctx.renew_time();
        if done {
            // The whole state is replicated through the log: allow a second for each megabyte, for
            // slow disks.
            ctx.extend_deadline(Duration::from_millis(total / 1_000).min(RESTORE_MAX));
        }
        let request = AdminRequest::SnapshotWrite { id, offset, data, done };
        let answer = send_and_pin_route(&mut route, request, ctx).await;
        let (reply, served_by) =
            answer.map_err(|failure| chunk_upload_error(failure, offset, done))?;
        offset += length;
        bar.set_position(offset);
        if done && let AdminReply::Restored { count } = reply {
            bar.finish_and_clear();
            return Ok((count, served_by));
        }
        if done || !matches!(reply, AdminReply::Done(_)) {
            return Err(unexpected_reply_failure(&served_by));
        }
    }
}

/// Sends a request, and pins `route` to the node that answered, because only that node has the
/// state of the transfer.
async fn send_and_pin_route(
    route: &mut NodeRoute,
    request: AdminRequest,
    ctx: &Ctx,
) -> Result<(AdminReply, String)> {
    let Served { reply, by } = ctx.admin_at(route, request).await?;
    route.target = Some(by.clone());
    Ok((reply, by))
}

fn snapshot_document(
    kind: &'static str,
    file: &Path,
    bytes: u64,
    role: Role,
    by: &str,
) -> Document {
    let file = file.display().to_string();
    let role = role.as_str();
    Document::new(kind, json!({"file": file, "bytes": bytes, "served_by": by, "role": role}))
}

/// Builds the output of `raft snapshot save`.
pub(crate) fn save_result_view(file: &Path, bytes: u64, role: Role, by: &str) -> View {
    let document = snapshot_document("RaftSnapshot", file, bytes, role, by);
    let table =
        Table::from_documents(document.records(), "FILE:file,SIZE,SERVED BY:served_by,ROLE:role")
            .fill("SIZE", [Cell::text(human::bytes(bytes))]);
    View::from(document).table(table).with_name_field("file")
}

/// Builds the output of `raft snapshot restore`, including the count that the node reported.
fn restore_result_view(file: &Path, bytes: u64, restored: Restored, by: &str) -> View {
    let Restored { role, count } = restored;
    let document = snapshot_document("RaftRestore", file, bytes, role, by)
        .with_fields(json!({"restored": count}));
    let table = Table::from_documents(
        document.records(),
        "FILE:file,SIZE,RESTORED,SERVED BY:served_by,ROLE:role",
    )
    .fill("SIZE", [Cell::text(human::bytes(bytes))])
    .fill("RESTORED", [Cell::text(restored.to_string())]);
    View::from(document).table(table).with_name_field("file")
}

/// Reads the role from a snapshot's header, and rewinds the file.
fn read_snapshot_role(from: &mut File, file: &Path) -> Result<Role> {
    let mut head = Vec::new();
    let most = u64::try_from(backup::HEADER_MAX).unwrap_or(u64::MAX);
    let read = (&*from).take(most).read_to_end(&mut head);
    read.and_then(|_| from.rewind()).map_err(|error| file_error("read", file, &error))?;
    match backup::Header::read(&head) {
        Ok((header, _)) => Ok(header.role),
        Err(why) => {
            let why = format!("{} cannot be restored: {why}", file.display());
            let failure = Failure::new(Code::InvalidArgument, why).with_exit_code(Exit::Data);
            Err(failure.hint(
                "use a file that `dsctl raft snapshot save` wrote; for a file from \
                              `dsctl backup`, use `dsctl restore`",
            ))
        }
    }
}

/// Adds context to the failure of uploading the chunk at `offset`. Only the last chunk can have
/// changed the cluster's state.
fn chunk_upload_error(mut failure: Failure, offset: u64, is_last: bool) -> Failure {
    let fault = &mut failure.fault;
    match fault.code {
        // The file is invalid, so this is a data error and not a usage error.
        Code::InvalidArgument => failure.with_exit_code(Exit::Data),
        Code::Unavailable | Code::Timeout if offset > 0 && !is_last => {
            let cause = Cause::RestoreInterrupted;
            if fault.effect == Effect::Unknown {
                fault.effect = Effect::None;
                fault.message = format!("{cause}: the node no longer answers");
            } else if failure.cause.as_deref() != Some(&cause) {
                fault.message = format!("{cause}: {}", fault.message);
            }
            failure.hint("run the command again")
        }
        _ if fault.effect == Effect::Unknown => {
            failure.hint("check the state; it is safe to restore again")
        }
        _ => failure,
    }
}

pub(crate) fn file_error(what: &str, file: &Path, error: &io::Error) -> Failure {
    let failure =
        Failure::new(Code::Internal, format!("cannot {what} {}: {error}", file.display()));
    match (what, error.kind()) {
        (_, io::ErrorKind::NotFound) => failure.with_exit_code(Exit::NotFound),
        ("read", _) => failure.with_exit_code(Exit::Data),
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::Fault;

    use super::*;

    #[test]
    fn only_the_last_piece_can_have_restored_something() {
        let says = |fault: Fault, offset, is_last| {
            let failure =
                chunk_upload_error(Failure::from(fault).mark_unsafe_to_retry(), offset, is_last);
            (failure.exit.number(), failure.message_lines().join("; "))
        };
        let lost = || Fault::unknown("request 7 may have taken effect (connection lost)");
        let stopped = Fault::unavailable("10.0.0.1:8001: connection refused");
        insta::assert_debug_snapshot!([
            says(lost(), 5, false),
            says(lost(), 5, true),
            says(stopped, 5, false),
            says(Fault::unavailable("no leader"), 0, false),
            says(Fault::new(Code::InvalidArgument, "it is damaged"), 5, true),
        ]);
    }
}
