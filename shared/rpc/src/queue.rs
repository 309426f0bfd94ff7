//! Job queues: a [`Producer`] pushes jobs, a [`Consumer`] processes them.
//!
//! ```no_run
//! # async fn example(client: dsync::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! use dsync::queue::{Consumer, ConsumerOptions, Failure, Job, Producer};
//!
//! let producer = Producer::new(&client, "mails")?;
//! producer.push(Job::new("to: ada").id("welcome-17")?.priority(5)).await?;
//!
//! let options = ConsumerOptions::new("mailer@host7").concurrency(8);
//! let consumer = Consumer::new(&client, "mails", options)?;
//! let stop = consumer.clone();
//! tokio::spawn(async move {
//!     tokio::signal::ctrl_c().await.ok();
//!     stop.shutdown();
//! });
//! consumer
//!     .run(|job| async move {
//!         let text = String::from_utf8(job.payload().to_vec());
//!         let text = text.map_err(|_| Failure::reject("not a text"))?;
//!         send(&text).await.map_err(|error| Failure::retry_in(Duration::from_secs(60), error))
//!     })
//!     .await?;
//! # Ok(()) }
//! # async fn send(_: &str) -> Result<(), String> { Ok(()) }
//! ```
//!
//! # Guarantees and limits
//! - A pushed job is delivered **at least once**: until a consumer acknowledges it, or it
//!   has failed so often that it moves to the dead letters. No job is lost if a consumer dies.
//! - A job is delivered to one consumer at a time, on a **lease** that its guard renews
//!   automatically. If a consumer is paused for longer than its lease, it may continue without
//!   knowing that another one has the job. Its result is then refused as stale, but its work may
//!   already have had effects. So make the work idempotent, or send the **token** of the
//!   [receipt](Delivered::receipt) to the resource, which must reject tokens smaller than the
//!   largest one it has seen, as with locks ([`FencingGuard`](crate::lock::FencingGuard)).
//! - If a push is repeated with the same id, it does not add a second job, until the dedup window
//!   of the queue has passed after the job was acknowledged (2 minutes by default). The client
//!   chooses the id before it sends anything, so it can safely retry after a lost answer.
//!
//! # Source
//! Visibility timeouts: Amazon SQS. Handler results that ack, retry or archive: asynq, River.

#[doc(hidden)]
pub mod abandoned;
mod acks;
mod batch;
mod call;
mod consumer;
mod dead_letters;
mod error;
#[doc(hidden)]
pub mod failed_jobs;
mod follow_up;
mod gather;
mod guard;
mod handle;
mod heartbeat;
#[doc(hidden)]
pub mod intake;
mod job;
mod places;
mod producer;
mod schedules;
mod source;
mod stop;
mod turns;
mod worker;

pub use crate::api::Durability;
pub use consumer::{Consumer, ConsumerOptions};
pub use dsync_core::public_api::queue::{
    Backoff, IfExists, JobDetails, JobEnd, JobId, JobLookup, JobResult, JobView, NewJob, Rate,
    Receipt, Settings, SqsSettings, State, Stats, Totals,
};
pub use dsync_core::public_api::queue::{Missed, Schedule, ScheduleStatus, ScheduleView, Timing};
pub use error::{PushAllError, QueueError};
pub use guard::{Delivered, JobGuard};
pub use handle::{Finished, Queue};
pub use job::Job;
pub use producer::{Producer, Pushed, Status};
pub use schedules::{Recurring, Schedules};
pub use stop::StopReason;
pub use worker::Failure;
