//! `cache invalidate`.

use clap::Args;
use dsync::api::{CacheReply, CacheRequest};
use dsync::cache::{Selector, Tag};
use dsync_core::protocol::error::Cause;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::send_request;
use crate::view::{Cell, Table, View};
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, parse};

/// Delete keys for good: all with a prefix or a tag, or the whole cache
///
/// A key that is created meanwhile may remain. Keys are deleted one by one; the command goes
/// on as long as some are deleted within --timeout.
#[derive(Debug, Args, Parameters)]
#[command(
    before_help = "Example:\n  dsctl cache invalidate --prefix user/\n  dsctl cache invalidate --tag users"
)]
#[group(required = true, multiple = true)]
pub struct Invalidate {
    /// Keys that begin with this text
    #[arg(long, value_name = "TEXT", conflicts_with = "tag")]
    pub prefix: Option<String>,
    /// Keys that have this tag
    #[arg(long, value_name = "TAG", value_parser = parse::name)]
    tag: Option<Tag>,
    /// All keys; dsctl asks first if there is data among them
    #[arg(long, conflicts_with = "tag")]
    pub all: bool,
}

impl Invalidate {
    /// Builds the key selector from the parameters. Rejects an empty prefix, so that an unset
    /// variable in a script cannot delete every key.
    fn selector(self, spell: impl Fn(&str) -> String) -> Result<Selector> {
        let prefix = spell("prefix");
        let tag = spell("tag");
        let all = spell("all");
        match (self.prefix.as_deref(), self.tag, self.all) {
            (None, Some(tag), false) => Ok(Selector::Tag(tag)),
            (None, None, true) => Ok(Selector::Prefix(String::new())),
            (Some(""), None, false) => Err(Error::usage("an empty prefix matches every key")
                .hint(format!("use {all} if you mean that; nothing was deleted"))),
            (Some(text), None, false) => Ok(Selector::Prefix(text.to_owned())),
            (Some(text), None, true) => {
                Err(Error::usage(format!("{all} and {prefix} {text:?} contradict each other"))
                    .hint("use one of them; nothing was deleted"))
            }
            _ => Err(Error::usage(format!("give exactly one of {prefix}, {tag} and {all}"))
                .hint("nothing was deleted")),
        }
    }
}

impl Operation for Invalidate {
    const ROUTE: Route = Route::post("/v1/cache/invalidate");
    type Answer = CacheInvalidation;

    async fn run(self, backend: &dyn Backend) -> Result<CacheInvalidation> {
        let of = self.selector(|name| backend.spell(name))?;
        let read =
            |reply| if let CacheReply::Invalidated(count) = reply { Some(count) } else { None };
        let mut before = 0;
        let mut has_advanced = false;
        loop {
            let error = match send_request(
                backend,
                CacheRequest::Invalidate { of: of.clone() },
                read,
            )
            .await
            {
                Ok(deleted) => return Ok(CacheInvalidation::from_selector(of, deleted.reply)),
                Err(error) => error,
            };
            // A retry with the same request id resumes the deletion where the node stopped.
            match error.cause.as_deref() {
                Some(&Cause::PartlyInvalidated { deleted })
                    if deleted > before && !backend.is_paged() =>
                {
                    (before, has_advanced) = (deleted, true);
                }
                // The previous attempt deleted more keys, so the node may just be busy. Retry once.
                Some(_) | None if error.fault.retryable && has_advanced => has_advanced = false,
                Some(_) | None => return Err(error),
            }
            backend.renew_time();
        }
    }
}

/// How many keys were deleted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheInvalidation {
    /// The prefix that selected the keys; empty if all keys were selected.
    prefix: Option<String>,
    /// The tag that selected the keys.
    tag: Option<String>,
    /// Number of keys.
    deleted: u64,
}

impl CacheInvalidation {
    /// Builds the answer from the selector and the number of deleted keys.
    pub fn from_selector(selector: Selector, deleted: u64) -> Self {
        match selector {
            Selector::Prefix(prefix) => Self { prefix: Some(prefix), tag: None, deleted },
            Selector::Tag(tag) => Self { prefix: None, tag: Some(tag.into()), deleted },
        }
    }
}

impl Answer for CacheInvalidation {
    const KIND: &'static str = "CacheInvalidation";

    fn view(&self) -> View {
        let keys = match (&self.tag, self.prefix.as_deref()) {
            (Some(tag), _) => format!("tag {tag}"),
            (None, None | Some("")) => "all".to_owned(),
            (None, Some(prefix)) => format!("prefix {prefix}"),
        };
        let document = self.document();
        let table = Table::from_documents(document.records(), "KEYS,DELETED:deleted")
            .fill("KEYS", [Cell::text(keys)]);
        View::from(document).table(table).names([self.deleted.to_string()])
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::Code;

    use super::*;

    #[test]
    fn deleting_every_key_requires_the_all_flag() {
        let of = |prefix: Option<&str>, all| {
            let verb = Invalidate { prefix: prefix.map(str::to_owned), tag: None, all };
            verb.selector(str::to_owned).map_err(|error| error.fault.code)
        };
        let prefix = |text: &str| Ok(Selector::Prefix(text.to_owned()));
        assert_eq!(of(Some("user/"), false), prefix("user/"));
        assert_eq!(of(None, true), prefix(""));
        for (prefix, all) in
            [(Some(""), false), (Some(""), true), (Some("user/"), true), (None, false)]
        {
            assert_eq!(of(prefix, all), Err(Code::InvalidArgument), "{prefix:?} {all}");
        }
    }
}
