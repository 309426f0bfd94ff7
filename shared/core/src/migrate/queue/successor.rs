//! Encodes a job's successor in a snapshot, for `#[serde(with)]`. It keeps the layout of format 3,
//! and since format 7 an appendix of the snapshot holds its optional fields.

use std::sync::Arc;

use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

use super::submission::Submission;
use crate::compat::format::{Format, Introduced};
use crate::queue::NewJob;

/// The rule that a successor keeps its optional fields.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OptionalFields;

impl Introduced for OptionalFields {
    fn since(self) -> Format {
        Format(7)
    }
}

/// Returns what a successor kept of `job` before [`OptionalFields`].
pub(crate) fn without_optional_fields(job: NewJob) -> NewJob {
    Submission::from(job).into()
}

#[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
pub(crate) fn serialize<S: Serializer>(
    job: &Option<Arc<NewJob>>,
    to: S,
) -> Result<S::Ok, S::Error> {
    job.as_deref().cloned().map(Submission::from).serialize(to)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Arc<NewJob>>, D::Error> {
    Ok(Option::<Submission>::deserialize(from)?.map(|job| Arc::new(job.into())))
}
