//! `doctor list` and `doctor explain`.

use std::future::ready;

use clap::Args;
use dsync_core::Code;
use dsync_core::problem::CheckId;
use dsync_doctor::{Category, Entry, catalog, entry};
use schemars::JsonSchema;
use serde::Serialize;

use crate::view::View;
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route};

/// List all checks
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl doctor list")]
pub struct List;

impl Operation for List {
    const ROUTE: Route = Route::get("/v1/doctor/list");
    type Answer = DoctorCheckList;

    fn run(self, _: &dyn Backend) -> impl Future<Output = Result<DoctorCheckList>> + Send {
        ready(Ok(DoctorCheckList { items: catalog().map(DoctorCheck::from_entry).collect() }))
    }
}

/// Explain a check: what it means, and what causes it
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl doctor explain DS-NET-002")]
pub struct Explain {
    /// The id of a check, such as DS-NET-002
    #[param(path)]
    id: String,
}

impl Operation for Explain {
    const ROUTE: Route = Route::get("/v1/doctor/explain/{name}");
    type Answer = DoctorCheck;

    fn run(self, _: &dyn Backend) -> impl Future<Output = Result<DoctorCheck>> + Send {
        ready(CheckId::parse(self.id.trim()).map(entry).map(DoctorCheck::from_entry).ok_or_else(
            || {
                Error::new(Code::NotFound, format!("there is no check {:?}", self.id))
                    .hint("`dsctl doctor list` lists all of them")
                    .http_hint("GET /v1/doctor/list lists all of them")
            },
        ))
    }
}

/// All checks of the doctor.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DoctorCheckList {
    /// In the order of a report.
    items: Vec<DoctorCheck>,
}

impl Answer for DoctorCheckList {
    const KIND: &'static str = "DoctorCheckList";
    const ITEM_KIND: Option<&'static str> = Some(DoctorCheck::KIND);

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("ID:id,ABOUT:category,CHECKS THAT:title")
            .with_name_field("id")
    }
}

/// One check of the doctor.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "DoctorCheckItem")]
pub struct DoctorCheck {
    /// Its name, which never changes: `DS-NET-002`.
    id: &'static str,
    /// What it is about: `network`, `raft`, `redis`, …
    #[schemars(with = "String")]
    category: Category,
    /// What it checks, in one line.
    title: &'static str,
    /// What a finding means, and what causes it.
    page: &'static str,
}

impl DoctorCheck {
    const fn from_entry(entry: &Entry) -> Self {
        Self {
            id: entry.id.as_str(),
            category: entry.category,
            title: entry.title,
            page: entry.page,
        }
    }
}

impl Answer for DoctorCheck {
    const KIND: &'static str = "DoctorCheck";

    fn view(&self) -> View {
        View::from(self.document())
            .note(format!("{}: {}", self.id, self.title))
            .note(String::new())
            .note(self.page)
            .with_name_field("id")
    }
}
