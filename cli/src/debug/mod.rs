//! `dsctl debug …`: collects information for troubleshooting in one file.

mod archive;
mod collect;
mod masked;
mod readme;
mod redact;
pub(crate) mod view;

use std::path::PathBuf;
use std::time::Duration;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::logs::args::{Bundle, DebugVerb};
use crate::output::{human, progress};

/// Extra time added to the command's timeout for the collection, which ends by then even if nodes
/// hang.
const EXTRA_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a subcommand.
pub(super) async fn run(verb: DebugVerb, ctx: &Ctx) -> Result<Exit> {
    match verb {
        DebugVerb::Bundle(args) => create_bundle(args, ctx).await,
    }
}

/// Collects troubleshooting data from the cluster, and writes it to the bundle file.
async fn create_bundle(args: Bundle, ctx: &Ctx) -> Result<Exit> {
    let now_ms = human::millis(human::since_1970());
    let name = format!("dsync-debug-{}", compact_timestamp(&human::format_utc(now_ms)));
    let file = args.file.unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    archive::check_file_does_not_exist(&file)?;
    ctx.extend_deadline(EXTRA_TIMEOUT);
    let spinner = progress::spinner(&ctx.out, "asking all nodes".to_owned());
    // Box the future, which is large because it contains the answers of all nodes.
    let collected = Box::pin(collect::all(ctx)).await;
    spinner.finish_and_clear();
    let mut collected = collected?;
    collected
        .add_text_file("README.txt", readme::readme_text(&collected, &human::format_utc(now_ms)));
    let bytes = archive::pack(&name, now_ms / 1_000, &collected.files)?;
    archive::write(&file, &bytes)?;
    let size = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
    ctx.out.show(&view::bundle_view(&file, size, &collected.nodes, &collected.missing))?;
    Ok(Exit::Done)
}

/// Turns `2026-01-31T17:05:09.250Z` into `20260131T170509Z`, for a file name.
fn compact_timestamp(utc: &str) -> String {
    let seconds = utc.split('.').next().unwrap_or_default();
    let digits = seconds.chars().filter(|c| !matches!(c, '-' | ':'));
    digits.chain(['Z']).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn timestamp_is_formatted_for_use_in_file_names() {
        assert_eq!(super::compact_timestamp("2026-01-31T17:05:09.250Z"), "20260131T170509Z");
    }
}
