//! The results of a verb that changes several keys.

use dsync::cache::batch::ChangeResult;
use dsync::cache::{CacheError, LongKey as Key};
use dsync_core::Effect;
use dsync_core::cache::op::{Action, Condition, Outcome};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{change_keys, convert_change_error};
use crate::documents::Document;
use crate::view::{Cell, Severity, Table, View};
use crate::{Backend, Error, Long, Result, Verdict, batch};

/// The result for one key.
#[derive(Debug, Serialize, JsonSchema)]
pub struct KeyResult {
    /// The key.
    pub key: String,
    /// `set`, `deleted`, `missing`, `failed`, `unknown` or `not-tried`.
    pub result: &'static str,
    /// The new version of the key, if it was set.
    pub version: Option<Long>,
    /// Why the change failed.
    pub error: Option<String>,
}

impl KeyResult {
    /// Creates the result for a key that was deleted or did not exist.
    pub(super) fn from_deletion(key: &Key, existed: bool) -> Self {
        let result = if existed { "deleted" } else { "missing" };
        Self { key: key.to_string(), result, version: None, error: None }
    }

    /// Converts the outcome of one change into its result. Also returns the error if the change did
    /// not succeed.
    fn from_change(key: &Key, change: ChangeResult) -> (Self, Option<CacheError>) {
        let name = key.to_string();
        let why = match change {
            Ok((changed, _)) if matches!(changed.outcome, Outcome::Set) => {
                let version = Some(Long(changed.version));
                return (Self { key: name, result: "set", version, error: None }, None);
            }
            Ok((changed, _)) => {
                if let Outcome::Deleted(existed) = changed.outcome {
                    return (Self::from_deletion(key, existed), None);
                }
                CacheError::of(key, changed.outcome)
            }
            Err(why) => why,
        };
        let (result, error) = if let CacheError::NotTried { .. } = why {
            ("not-tried", None)
        } else if let CacheError::Unknown { .. } = why {
            ("unknown", Some(why.to_string()))
        } else {
            ("failed", Some(why.to_string()))
        };
        (Self { key: name, result, version: None, error }, Some(why))
    }

    fn severity(&self) -> Severity {
        match self.result {
            "set" | "deleted" => Severity::Good,
            "missing" => Severity::Plain,
            _ => Severity::Bad,
        }
    }
}

/// The results for several keys, in their order.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct KeyResults {
    items: Vec<KeyResult>,
    /// Number of keys whose result is `failed`, `unknown` or `not-tried`.
    failed: usize,
    #[serde(skip)]
    pub(super) verdict: Verdict,
}

impl From<Vec<KeyResult>> for KeyResults {
    fn from(items: Vec<KeyResult>) -> Self {
        let failed = items.iter().filter(|one| one.severity() == Severity::Bad).count();
        Self { items, failed, verdict: Verdict::Done }
    }
}

impl KeyResults {
    /// Applies the changes and collects the results. `done` is the word for a successful change in
    /// error messages, such as "deleted".
    pub(super) async fn apply_changes(
        backend: &dyn Backend,
        changes: Vec<(Key, Action)>,
        done: &str,
    ) -> Result<Self> {
        let keys: Vec<Key> = changes.iter().map(|(key, _)| key.clone()).collect();
        let results = keys.into_iter().zip(change_keys(backend, changes).await?);
        let (items, errors): (Vec<_>, Vec<_>) =
            results.map(|(key, change)| KeyResult::from_change(&key, change)).unzip();
        let failed = errors.iter().flatten().count();
        let all = items.len();
        let mut causes = errors.into_iter().flatten();
        let first = causes.find(|why| !matches!(why, CacheError::NotTried { .. }));
        let verdict = match first
            .map(|why| convert_change_error(why, Condition::Always, backend.request_id()))
        {
            None => Verdict::Done,
            Some(mut error) if failed == all => {
                if items.iter().any(|one| one.result == "unknown") {
                    error.fault.effect = Effect::Unknown;
                }
                Verdict::Failed(error)
            }
            Some(mut error) => {
                let why = &error.fault.message;
                error.fault.message = format!("{failed} of {all} keys were not {done}: {why}");
                error.is_partial = true;
                Verdict::Partly(error.with_effect_done())
            }
        };
        Ok(Self { items, failed, verdict })
    }

    /// Returns the error for the whole batch if a change failed.
    pub(super) fn batch_error(&self) -> Option<Error> {
        let (Verdict::Failed(error) | Verdict::Partly(error)) = &self.verdict else { return None };
        Some(batch::with_items(error.clone(), self.failed, &self.items))
    }

    pub(super) fn view(&self, document: Document) -> View {
        let items = || self.items.iter();
        let has_versions = items().any(|one| one.version.is_some());
        let columns = match (has_versions, items().any(|one| one.error.is_some())) {
            (false, false) => "KEY:key,RESULT",
            (true, false) => "KEY:key,RESULT,VERSION:version",
            (false, true) => "KEY:key,RESULT,ERROR:error",
            (true, true) => "KEY:key,RESULT,VERSION:version,ERROR:error",
        };
        let results = items().map(|one| Cell::State(one.result.to_owned(), one.severity()));
        let table = Table::from_documents(document.records(), columns).fill("RESULT", results);
        let done = items().filter(|one| one.severity() != Severity::Bad);
        View::from(document).table(table).names(done.map(|one| one.key.clone()))
    }
}
