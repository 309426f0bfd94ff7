//! `dsctl cache get --or-load`: on a cache miss, runs a command and stores its output as the value.

use std::ffi::OsString;
use std::time::Duration;

use dsync::cache::{CacheClient, Load, LoadError, Loaded, LongKey, Read, Source, Tag};
use dsync_core::Code;
use dsync_core::cache::op::Condition;
use dsync_ops::cache::{CacheValue, service};
use tokio::io::AsyncReadExt as _;
use tokio::process::ChildStdout;

use crate::child::{self, Child, SpawnOptions};
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::input::bad_data_error;
use crate::output::style::Format;
use crate::signals::{self, Signals};
use crate::verbs::print;

/// The maximum size of a loader's output. Output that is only too large for the cache is still
/// printed.
const OUTPUT_MAX: u64 = 64 * 1024 * 1024;
/// How long a loader has to end after a signal.
const GRACE: Duration = Duration::from_secs(2);

/// The time to live and the tags that a loaded value gets.
type StoredAs = (Option<Duration>, Vec<Tag>);

/// Prints the value of a key. If the key is missing, runs the loader, unless another client is
/// already loading it.
pub(super) async fn run(
    ctx: &Ctx,
    key: &LongKey,
    (options, (ttl, tags)): (&Load, StoredAs),
    command: &[OsString],
) -> Result<Exit> {
    let cache = CacheClient::new(ctx.client()).timeout(ctx.settings.timeout);
    let loaded = Box::pin(cache.get_or_load(key.as_str(), options, || run_loader(ctx, command)));
    let loaded = loaded.await.map_err(|error| match error {
        LoadError::Cache(error) => {
            service::convert_change_error(error, Condition::Always, ctx.request_id).into()
        }
        LoadError::Loader(failure) => failure,
    })?;
    if let Loaded::Fresh { stored: Err(why), .. } = &loaded {
        ctx.out.note(&format!("the value was not stored: {why}"));
    }
    if ctx.settings.output == Format::Plain {
        ctx.out.bytes(loaded.as_bytes())?;
        return Ok(Exit::Done);
    }
    let document = match loaded {
        Loaded::Cached(read) => CacheValue::from_read(key, &read),
        Loaded::Fresh { value, stored } => {
            let is_stored = stored.is_ok();
            let (version, served_by) =
                stored.map_or_default(|changed| (changed.version, changed.served_by));
            let value = Some(value);
            let source = Source::Memory;
            let ttl = ttl.filter(|_| is_stored);
            let read = Read { value, tags, version, source, ttl, served_by };
            CacheValue::from_loaded_value(key, &read, is_stored)
        }
    };
    print(ctx, &document)
}

/// Runs the loader and returns its output. If the loader fails or `dsctl` is interrupted, the
/// output may be incomplete and is discarded.
async fn run_loader(ctx: &Ctx, command: &[OsString]) -> Result<Vec<u8>> {
    let mut signals = Signals::listen_for_termination_without_suspend()?;
    let options = SpawnOptions { variables: &[], group: true, deadline: None, out: &ctx.out };
    let (mut child, stdout) = child::start_with_stdout_pipe(command, &options)?;
    let signal = tokio::select! {
        output = read_loader_output(&mut child, stdout) => return output,
        signal = signals.next_ending() => signal,
    };
    child.signal(signal);
    drop(tokio::time::timeout(GRACE, child.wait()).await);
    child.kill();
    Err(load_error("interrupted").with_exit_code(signals::exit_code_for_signal(signal)))
}

/// Reads the loader's stdout until every process has closed it, as a shell does. Returns
/// immediately if the loader fails.
async fn read_loader_output(child: &mut Child, stdout: ChildStdout) -> Result<Vec<u8>> {
    let reading = async {
        let mut output = Vec::new();
        let read = stdout.take(OUTPUT_MAX + 1).read_to_end(&mut output).await;
        let bytes =
            read.map_err(|error| load_error(&format!("cannot read the output: {error}")))?;
        if u64::try_from(bytes).is_ok_and(|bytes| bytes > OUTPUT_MAX) {
            return Err(bad_data_error(format!(
                "the --or-load command printed more than {OUTPUT_MAX} bytes"
            )));
        }
        Ok(output)
    };
    let ending = async {
        let status = child.wait().await?;
        let failed = || load_error(&format!("the loader failed ({status})"));
        if status.success() {
            Ok(())
        } else {
            Err(failed().with_exit_code(child::exit_code_for_status(status)))
        }
    };
    let both = tokio::try_join!(biased; reading, ending);
    if both.is_err() {
        child.kill();
    }
    both.map(|(output, ())| output)
}

fn load_error(why: &str) -> Failure {
    Failure::new(Code::Internal, format!("{why}; nothing was stored"))
        .with_error_name("load_failed")
}
