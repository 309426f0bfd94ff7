//! `queue create` and `queue defaults`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Settings, SettingsChange};
use schemars::JsonSchema;
use serde::Serialize;

use super::job::backoff_from;
use super::service::{fetch_details, update_settings};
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
        self.new.update_defaults(backend, &[], true).await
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
        self.new.update_defaults(backend, &self.unset, false).await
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
    fn to_settings_change(&self, unset: &[DefaultArg], creates: bool) -> Result<SettingsChange> {
        let ms = |time: Option<_>| time.map(human::millis);
        let is_given = |which: &DefaultArg| match which {
            DefaultArg::Lease => self.lease.is_some(),
            DefaultArg::MaxAttempts => self.max_attempts.is_some(),
            DefaultArg::Backoff => self.backoff.is_some(),
            DefaultArg::Retention => self.retention.is_some(),
        };
        if unset.iter().any(is_given) {
            return Err(Error::usage("cannot set and unset the same default"));
        }
        let changes = |which| is_given(&which) || unset.contains(&which);
        Ok(SettingsChange {
            creates,
            lease_ms: changes(DefaultArg::Lease).then(|| ms(self.lease)),
            max_attempts: changes(DefaultArg::MaxAttempts).then_some(self.max_attempts),
            backoff: changes(DefaultArg::Backoff).then(|| self.backoff.map(backoff_from)),
            retention_ms: changes(DefaultArg::Retention).then(|| ms(self.retention)),
            ..SettingsChange::default()
        })
    }

    async fn update_defaults(
        self,
        backend: &dyn Backend,
        unset: &[DefaultArg],
        creates: bool,
    ) -> Result<QueueDefaults> {
        let found = fetch_details(backend, &self.queue).await?;
        let now = found.as_ref().and_then(|found| found.settings);
        let change = self.to_settings_change(unset, creates)?;
        let mut settings = now.unwrap_or_default();
        let changes = change.settings(now) != now;
        if changes {
            update_settings(backend, &self.queue, change).await?;
            let found =
                fetch_details(backend, &self.queue).await.map_err(Error::with_effect_done)?;
            settings = found.and_then(|found| found.settings).unwrap_or_default();
        }
        let created = changes && found.is_none();
        Ok(QueueDefaults {
            queue: self.queue.into(),
            created,
            defaults: DefaultFields::from_settings(&settings),
        })
    }
}

/// The defaults of a queue. A field is null if that default is not set.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct DefaultFields {
    /// Lease of a pop.
    lease_ms: Option<u64>,
    /// Maximum number of deliveries of a job; 0: no limit.
    max_attempts: Option<u32>,
    /// Delay before the first retry.
    backoff_ms: Option<u64>,
    /// How long the final state and the result of a job are kept.
    retention_ms: Option<u64>,
}

impl DefaultFields {
    pub(super) fn from_settings(settings: &Settings) -> Self {
        let Settings { lease_ms, max_attempts, backoff, retention_ms, .. } = *settings;
        Self { lease_ms, max_attempts, backoff_ms: backoff.map(|all| all.base_ms), retention_ms }
    }
}

/// Builds a table from the `defaults` field of the document.
pub(super) fn default_table(document: &Document) -> Table {
    let columns = "lease:defaults.lease_ms,max attempts:defaults.max_attempts,\
                   backoff:defaults.backoff_ms,retention:defaults.retention_ms";
    Table::from_documents(document.records(), columns)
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
        let fields = Table::from_documents(document.records(), columns)
            .with_columns_from(default_table(&document));
        View::from(document).with_vertical_table(fields).with_name_field("queue")
    }
}
