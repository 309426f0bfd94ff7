//! `queue create` and `queue defaults`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync_core::name::Name;
use dsync_core::queue::{Command, Settings};
use schemars::JsonSchema;
use serde::Serialize;

use super::job::backoff_from;
use super::service::{details, execute};
use crate::documents::Document;
use crate::parameters::word_parameters;
use crate::view::{Table, View};
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, human, parse};

/// Create a queue, so that it exists while it is empty
///
/// If it exists, only the defaults that are given change.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue create mails --lease 5m --max-attempts 10")]
pub struct Create {
    #[command(flatten)]
    new: NewDefaults,
}

impl Operation for Create {
    const ROUTE: Route = Route::post("/v1/queue/create/{name}");
    type Answer = QueueDefaults;

    async fn run(self, backend: &dyn Backend) -> Result<QueueDefaults> {
        self.new.set(backend, &[], true).await
    }
}

/// Show or set what a queue fills in if a push or a pop leaves it out
///
/// Defaults that are not given stay unchanged. Jobs that are in the queue keep their attempts and
/// their backoff.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue defaults mails --lease 5m --unset backoff")]
pub struct Defaults {
    #[command(flatten)]
    new: NewDefaults,
    /// Remove this default; may be repeated
    #[arg(long, value_enum, value_name = "DEFAULT")]
    unset: Vec<DefaultArg>,
}

impl Operation for Defaults {
    const ROUTE: Route = Route::post("/v1/queue/defaults/{name}");
    type Answer = QueueDefaults;

    async fn run(self, backend: &dyn Backend) -> Result<QueueDefaults> {
        self.new.set(backend, &self.unset, false).await
    }
}

/// The defaults of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum DefaultArg {
    Lease,
    #[value(alias = "max_attempts")]
    MaxAttempts,
    Backoff,
    Retention,
}

word_parameters!(DefaultArg);

/// A queue, and the defaults that it gets.
#[derive(Debug, Args, Parameters)]
struct NewDefaults {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    queue: Name,
    /// Lease of a pop, 100ms to 24h
    #[arg(long, value_name = "DURATION", value_parser = parse::lease, allow_hyphen_values = true)]
    lease: Option<Duration>,
    /// Maximum number of deliveries of a job; 0: no limit
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..), allow_negative_numbers = true)]
    max_attempts: Option<u32>,
    /// Delay before the first retry, doubled for each further one; 0: none
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    backoff: Option<Duration>,
    /// How long the end and the result of a job are kept, at most 30d; 0: not at all
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    retention: Option<Duration>,
}

impl NewDefaults {
    /// The defaults that are given, and the current ones for the others.
    fn merged(&self, now: Settings, unset: &[DefaultArg]) -> Result<Settings> {
        fn one<T>(given: Option<T>, now: Option<T>, is_unset: bool) -> Result<Option<T>> {
            match (given, is_unset) {
                (Some(_), true) => Err(Error::usage("a default is both given and unset")),
                (None, true) => Ok(None),
                (given, false) => Ok(given.or(now)),
            }
        }
        let (ms, is) = (|time: Option<_>| time.map(human::millis), |which| unset.contains(&which));
        Ok(Settings {
            lease_ms: one(ms(self.lease), now.lease_ms, is(DefaultArg::Lease))?,
            max_attempts: one(self.max_attempts, now.max_attempts, is(DefaultArg::MaxAttempts))?,
            backoff: one(self.backoff.map(backoff_from), now.backoff, is(DefaultArg::Backoff))?,
            retention_ms: one(ms(self.retention), now.retention_ms, is(DefaultArg::Retention))?,
            ..now
        })
    }

    async fn set(
        self,
        backend: &dyn Backend,
        unset: &[DefaultArg],
        creates: bool,
    ) -> Result<QueueDefaults> {
        let found = details(backend, &self.queue).await?;
        let now = found.as_ref().and_then(|found| found.settings);
        let mut settings = self.merged(now.unwrap_or_default(), unset)?;
        // Only a queue with settings stays while it is empty.
        let changes = settings != now.unwrap_or_default() || creates && now.is_none();
        if changes {
            execute(backend, &self.queue, Command::Configure { settings }).await?.set()?;
            if backend.has_chosen_id() {
                // A queue that knows the request id has changed nothing.
                let found = details(backend, &self.queue).await.map_err(Error::done)?;
                settings = found.and_then(|found| found.settings).unwrap_or_default();
            }
        } else if found.is_none() {
            backend.note(&format!("there is no queue {}", self.queue));
        }
        let created = changes && found.is_none();
        Ok(QueueDefaults {
            queue: self.queue.into(),
            created,
            defaults: DefaultFields::of(&settings),
        })
    }
}

/// What a queue fills in; null: it has no such default.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct DefaultFields {
    /// Lease of a pop.
    lease_ms: Option<u64>,
    /// Maximum number of deliveries of a job; 0: no limit.
    max_attempts: Option<u32>,
    /// Delay before the first retry.
    backoff_ms: Option<u64>,
    /// How long the end and the result of a job are kept.
    retention_ms: Option<u64>,
}

impl DefaultFields {
    pub(super) fn of(settings: &Settings) -> Self {
        let Settings { lease_ms, max_attempts, backoff, retention_ms, .. } = *settings;
        Self { lease_ms, max_attempts, backoff_ms: backoff.map(|all| all.base_ms), retention_ms }
    }
}

/// The columns of the field `defaults`.
pub(super) fn default_table(document: &Document) -> Table {
    let columns = "lease:defaults.lease_ms,max attempts:defaults.max_attempts,\
                   backoff:defaults.backoff_ms,retention:defaults.retention_ms";
    Table::of(document.records(), columns)
}

/// The defaults that a queue has now.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueDefaults {
    /// Name of the queue.
    queue: String,
    /// The queue did not exist before.
    created: bool,
    defaults: DefaultFields,
}

impl Answer for QueueDefaults {
    const KIND: &'static str = "QueueDefaults";

    fn view(&self) -> View {
        let document = self.document();
        let columns = if self.created { "queue:queue,created:created" } else { "queue:queue" };
        let fields = Table::of(document.records(), columns).beside(default_table(&document));
        View::from(document).upright(fields).named("queue")
    }
}
