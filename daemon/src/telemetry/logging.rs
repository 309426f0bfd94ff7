//! Structured logging to stderr.

use std::any::Any;
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use dsync_core::config::{LogFormat, NodeConfig};
use prometheus_client::metrics::counter::Counter;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, fmt};

use super::escape::Escaping;
use super::log_queue::{Blocking, LogQueue};
use super::recent::Recent;

/// Libraries that are not logged unless `LOG_LEVEL` lists them.
const LIBRARIES: [&str; 2] = ["openraft", "tarpc"];

/// Target of admin actions, which are logged at every `LOG_LEVEL`.
pub const ADMIN: &str = "dsd::admin";

/// The lines on their way to stderr.
static QUEUE: LazyLock<LogQueue> = LazyLock::new(LogQueue::default);
/// Whether the thread that writes [`QUEUE`] to stderr has been started.
static HAS_WRITER: AtomicBool = AtomicBool::new(false);

/// Why logging could not be started.
#[derive(Debug, thiserror::Error)]
pub enum CannotLog {
    /// `LOG_LEVEL` is not valid.
    #[error("LOG_LEVEL={level:?} is not a filter ({why}); set LOG_LEVEL=info")]
    Filter {
        /// The configured level.
        level: String,
        /// The error of the parser.
        why: String,
    },
    /// A subscriber is already installed.
    #[error("logging was already set up in this process")]
    Twice,
    /// The system refused another thread.
    #[error("cannot start the thread that writes the log: {0}")]
    Thread(io::Error),
}

/// Starts to log to stderr as configured, and to keep the latest lines and warnings (the latter at
/// any `LOG_LEVEL`). Panics are logged as errors. Call this once per process, and [`flush_log`]
/// before the process exits.
///
/// # Errors
/// The level is not valid, logging was already started, or no thread can be started.
pub fn init(config: &NodeConfig) -> Result<Recent, CannotLog> {
    init_with_output_level(config, LevelFilter::TRACE)
}

/// Like [`init`], but writes only warnings and errors to stderr. Clients can still fetch the other
/// lines.
///
/// # Errors
/// Fails in the same cases as [`init`].
pub fn init_quiet(config: &NodeConfig) -> Result<Recent, CannotLog> {
    init_with_output_level(config, LevelFilter::WARN)
}

fn init_with_output_level(
    config: &NodeConfig,
    output_level: LevelFilter,
) -> Result<Recent, CannotLog> {
    let recent = Recent::default();
    subscriber(config, recent.clone(), || &*QUEUE, output_level)?
        .try_init()
        .map_err(|_| CannotLog::Twice)?;
    let format = config.log_format;
    std::thread::Builder::new()
        .name("log-output".to_owned())
        .spawn(move || {
            QUEUE.write_forever(Blocking(io::stderr()), |count| gap_notice(count, format))
        })
        .map_err(CannotLog::Thread)?;
    HAS_WRITER.store(true, Ordering::Release);
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map_or_default(ToString::to_string);
        let words = panic_message(panic.payload());
        tracing::error!(place, "panic: {words}");
        QUEUE.flush_after_panic();
    }));
    Ok(recent)
}

/// Writes a line to stderr that is not a log event. Once logging has started, the line follows
/// those that were logged before it, and this never blocks.
pub fn write_to_stderr(line: &str) {
    let line = format!("{line}\n");
    if HAS_WRITER.load(Ordering::Acquire) {
        QUEUE.push(line.as_bytes());
    } else {
        // If stderr is closed, the message is lost.
        io::Write::write_all(&mut io::stderr(), line.as_bytes()).unwrap_or_default();
    }
}

/// Waits until the log is written, for at most a few seconds.
pub fn flush_log() {
    if HAS_WRITER.load(Ordering::Acquire) {
        QUEUE.flush_before_exit();
    }
}

/// Returns the counter of the lines that never reached stderr.
pub(super) fn dropped_lines() -> Counter {
    QUEUE.dropped_total.clone()
}

/// Formats the warning that takes the place of `count` dropped lines. It is not a tracing event,
/// because that would be queued behind later lines, and could itself be dropped.
fn gap_notice(count: u64, format: LogFormat) -> String {
    const MESSAGE: &str = "log lines were dropped here, because stderr did not accept them in time";
    const TARGET: &str = module_path!();
    let mut time = String::new();
    SystemTime.format_time(&mut Writer::new(&mut time)).unwrap_or_default();
    let line = match format {
        LogFormat::Text => format!("{time}  WARN {TARGET}: {MESSAGE} dropped={count}"),
        LogFormat::Json => serde_json::json!({
            "timestamp": time,
            "level": "WARN",
            "message": MESSAGE,
            "dropped": count,
            "target": TARGET,
        })
        .to_string(),
    };
    line + "\n"
}

/// Returns the text of a panic.
pub(crate) fn panic_message(payload: &(dyn Any + Send)) -> &str {
    payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

/// Turns off library logs if `level` is a single level. Library messages are for developers, and we
/// log the important ones ourselves. A filter with targets is returned unchanged.
fn quiet_libraries(level: &str) -> String {
    if level.contains(['=', ',']) {
        return level.to_owned();
    }
    LIBRARIES.iter().fold(level.to_owned(), |filter, library| format!("{filter},{library}=off"))
}

/// Builds the subscriber that [`init`] installs, with any writer in place of stderr.
fn subscriber<W, M>(
    config: &NodeConfig,
    recent: Recent,
    writer: M,
    output_level: LevelFilter,
) -> Result<impl tracing::Subscriber + Send + Sync + use<W, M>, CannotLog>
where
    W: io::Write,
    M: Fn() -> W + Send + Sync + 'static,
{
    let filter: Targets = quiet_libraries(&config.log_level).parse().map_err(|error| {
        let why = format!("{error}");
        CannotLog::Filter { level: config.log_level.clone(), why }
    })?;
    let filter = filter.with_target(ADMIN, LevelFilter::INFO);
    let kept = Targets::new().with_default(LevelFilter::WARN);
    let kept = kept.with_targets(LIBRARIES.map(|library| (library, LevelFilter::OFF)));
    let format = config.log_format;
    let writer = move || Escaping::new(writer(), format);
    let lines = match format {
        LogFormat::Text => fmt::layer().with_ansi(false).with_writer(writer).boxed(),
        LogFormat::Json => fmt::layer()
            .json()
            .flatten_event(true)
            .with_current_span(true)
            .with_span_list(false)
            .with_writer(writer)
            .boxed(),
    };
    // The in-memory log buffer is filtered by `LOG_LEVEL` only, not by `output_level`.
    let lines = lines.with_filter(output_level).and_then(recent.lines().clone());
    Ok(tracing_subscriber::registry()
        .with(recent.with_filter(kept))
        .with(lines.with_filter(filter)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dsync::api::LogLevel;
    use dsync_core::config::{EnvFile, EnvLine, Inputs, resolve};
    use parking_lot::Mutex;
    use tokio::time::Instant;

    use super::*;
    use crate::telemetry::LogFilter;

    /// Runs `events` under a subscriber with these settings. Returns its output and its in-memory
    /// buffers.
    fn capture_logs(settings: &[(&str, &str)], events: impl FnOnce()) -> (String, Recent) {
        let base = [("NODE_ID", "n"), ("NODE_TYPE", "lock"), ("NODE_PORT", "1")];
        let lines = base
            .iter()
            .chain(settings)
            .map(|(key, value)| EnvLine { number: 1, key: (*key).into(), value: (*value).into() })
            .collect();
        let files = vec![EnvFile { name: "t".to_owned(), lines }];
        let config = resolve(Inputs { files, ..Inputs::default() }).unwrap().config;
        let out = Arc::new(Mutex::new(Vec::new()));
        let recent = Recent::default();
        let writer = {
            let out = Arc::clone(&out);
            move || Sink(Arc::clone(&out))
        };
        let subscriber = subscriber(&config, recent.clone(), writer, LevelFilter::TRACE).unwrap();
        tracing::subscriber::with_default(subscriber, events);
        let text = String::from_utf8(out.lock().clone()).unwrap();
        (text, recent)
    }

    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    const HOSTILE: &str = "x\n2026-01-01T00:00:00Z ERROR forged\r\u{1b}[31m\u{9b}m";

    #[test]
    fn a_hostile_name_cannot_forge_a_line() {
        let (text, recent) = capture_logs(&[], || {
            tracing::warn!(lock = HOSTILE, owner = ?HOSTILE, "refused {HOSTILE}");
        });
        assert_eq!(text.lines().count(), 1, "{text}");
        assert!(!text.trim_end().chars().any(char::is_control), "{text:?}");
        let kept = recent.warnings();
        assert_eq!(kept.len(), 1);
        assert!(kept[0].contains("WARN refused x\\n2026"), "{kept:?}");
        assert!(!kept[0].chars().any(char::is_control), "{kept:?}");
    }

    #[test]
    fn json_lines_stay_valid_with_control_characters_in_fields() {
        let (text, _) = capture_logs(&[("LOG_FORMAT", "json")], || {
            tracing::info!(lock = HOSTILE, term = 7, "refused");
        });
        assert_eq!(text.lines().count(), 1, "{text}");
        let event: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(event["lock"], HOSTILE);
        assert_eq!(event["term"], 7);
        assert_eq!(event["message"], "refused");
        assert_eq!(event["level"], "INFO");
        assert!(!text.trim_end().chars().any(char::is_control), "{text:?}");
    }

    #[test]
    fn the_notice_of_dropped_lines_has_the_fields_of_other_json_lines() {
        let (text, _) =
            capture_logs(&[("LOG_FORMAT", "json")], || tracing::warn!(dropped = 7, "any"));
        let fields = |line: &str| {
            let event: serde_json::Map<_, _> = serde_json::from_str(line).unwrap();
            event.keys().cloned().collect::<std::collections::BTreeSet<String>>()
        };
        assert_eq!(fields(&gap_notice(7, LogFormat::Json)), fields(&text));
    }

    #[test]
    fn log_level_filters_output_but_not_recent_warnings() {
        let (text, recent) = capture_logs(&[("LOG_LEVEL", "off")], || {
            tracing::error!("lost");
            tracing::info!("fine");
        });
        assert_eq!(text, "");
        assert_eq!(recent.warnings().len(), 1);
        let (text, _) = capture_logs(&[("LOG_LEVEL", "warn,dsd=debug")], || {
            tracing::debug!("ours");
            tracing::info!(target: "openraft", "theirs");
        });
        assert!(text.contains("ours") && !text.contains("theirs"), "{text}");
    }

    #[test]
    fn admin_actions_are_logged_at_every_level() {
        for level in ["off", "error", "warn,dsd=off"] {
            let (text, _) = capture_logs(&[("LOG_LEVEL", level)], || {
                tracing::error_span!(target: ADMIN, "node", id = "n").in_scope(|| {
                    tracing::info!("started");
                    tracing::info!(target: ADMIN, "somebody did it");
                });
            });
            assert!(
                text.contains("node{id=\"n\"}") && text.contains("somebody did it"),
                "{level}: {text}"
            );
            assert_eq!(text.lines().count(), 1, "{level}: {text}");
        }
    }

    #[test]
    fn library_logs_are_off_unless_the_filter_names_them() {
        let theirs = || tracing::error!(target: "openraft::raft::raft_inner", "failed to send");
        let burst = || {
            (0..60).for_each(|_| theirs());
            tracing::error!("raft has stopped");
        };
        let (text, recent) = capture_logs(&[("LOG_LEVEL", "debug")], burst);
        assert_eq!(text.lines().count(), 1, "{text}");
        assert!(recent.warnings()[0].contains("raft has stopped"));
        assert_eq!(recent.warnings().len(), 1, "a burst drives out no warning of ours");
        let (text, _) = capture_logs(&[("LOG_LEVEL", "info,openraft=error")], burst);
        assert_eq!(text.lines().count(), 61, "{text}");
    }

    #[test]
    fn each_node_of_a_process_has_its_own_warnings() {
        let recent = Recent::default();
        let [a, b] = ["a", "b"].map(|node| recent.register_node(node));
        let config = crate::app::dev::lock_node_config(0, &[], std::path::Path::new(""));
        let subscriber = subscriber(&config, recent, io::sink, LevelFilter::WARN).unwrap();
        tracing::subscriber::with_default(subscriber, || {
            tracing::error_span!("node", id = %"a").in_scope(|| tracing::warn!("slow disk"));
            tracing::warn!(node = "a", "slow engine");
            tracing::warn!("few files");
        });
        assert_eq!((a.warnings().len(), b.warnings().len()), (3, 1));
        assert!(b.warnings()[0].ends_with("few files"));
    }

    #[tokio::test]
    async fn logged_lines_are_buffered_for_the_node_that_logged_them() {
        let (_, recent) = capture_logs(&[("LOG_LEVEL", "warn")], || {
            tracing::warn!("of all");
            let node = tracing::error_span!("node", id = %"a");
            node.in_scope(|| {
                tracing::info!("below the level");
                tracing::warn!(event = %"x", term = 7, "refused {HOSTILE}");
            });
        });
        let all = LogFilter { after: 0, level: LogLevel::Trace, events_only: false, limit: 10 };
        let page = async |node| recent.lines().page(node, all, Instant::now()).await;
        let lines = page("a").await.lines;
        let of_a = &lines[1];
        assert_eq!((lines.len(), lines[0].message.as_str()), (2, "of all"));
        assert_eq!((of_a.level, of_a.event()), (LogLevel::Warn, Some("x")));
        assert_eq!(of_a.fields[1], ("term".to_owned(), "7".to_owned()));
        assert!(of_a.message.starts_with("refused x\\n2026"), "{of_a:?}");
        assert_eq!(page("b").await.lines.len(), 1);
    }

    #[test]
    fn last_fifty_warnings_are_kept_and_truncated() {
        let (_, recent) = capture_logs(&[("LOG_LEVEL", "off")], || {
            for number in 0..60 {
                tracing::warn!(number, long = "é".repeat(10_000), "warning");
            }
        });
        let kept = recent.warnings();
        assert_eq!(kept.len(), 50);
        assert!(kept[0].contains("number=10 ") && kept[49].contains("number=59 "));
        assert!(kept.iter().all(|line| line.chars().count() == 513));
    }
}
