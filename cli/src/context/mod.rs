//! `dsctl context …`.

pub(crate) mod args;
pub(crate) mod view;

use std::path::Path;

use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::text::decode;
use serde_json::json;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::human;
use crate::settings::access::Access;
use crate::settings::context::{Context, Contexts};
use crate::settings::installed::Installed;
use crate::settings::read_env_var;

use self::args::{Context as Verb, ContextAdd};

/// Reads or changes the file of contexts.
pub(super) fn run(verb: Verb, ctx: &Ctx) -> Result<Exit> {
    if let Verb::Export { name } = verb {
        return export(name, ctx);
    }
    let file = ctx.settings.context_file()?;
    match verb {
        Verb::Export { .. } => {}
        Verb::Import { from, name } => import(ctx, from.as_deref(), name, file)?,
        Verb::List => ctx.out.show(&view::context_list_view(&Contexts::read(file)?))?,
        Verb::Show { name } => {
            let contexts = Contexts::read(file)?;
            let name = name.or_else(|| contexts.current.clone()).ok_or_else(|| {
                Failure::new(Code::NotFound, "no context is in use").hint(
                    "specify a context name, or select a context with `dsctl context use NAME`",
                )
            })?;
            let context = contexts.get(&name)?;
            let in_use = contexts.current.as_ref() == Some(&name);
            ctx.out.show(&view::context_view(&name, context, in_use))?;
        }
        Verb::Use { name } => {
            let contexts = Contexts::update_file(file, |contexts| {
                contexts.current = match name.as_str() {
                    "-" => None,
                    _ => contexts.get(&name).map(|_| Some(name))?,
                };
                Ok(contexts.clone())
            })?;
            show_current(ctx, &contexts)?;
        }
        Verb::Add(args) => add(ctx, args, file)?,
        Verb::Remove { name } => {
            Contexts::update_file(file, |contexts| {
                contexts.get(&name)?;
                contexts.contexts.remove(&name);
                if contexts.current.as_ref() == Some(&name) {
                    contexts.current = None;
                }
                Ok(())
            })?;
            let text = format!("context {name} removed");
            ctx.out.report_success("ContextRemoved", json!({"name": name}), &text)?;
        }
    }
    Ok(Exit::Done)
}

/// Prints a context with its access token. On a node without contexts, the context is made from the
/// node's secret, if the user may read it.
fn export(name: Option<String>, ctx: &Ctx) -> Result<Exit> {
    let file = ctx.settings.context_file.as_deref();
    let contexts = file.map(Contexts::read).transpose()?.unwrap_or_default();
    let named = name.is_some();
    let mut context = if let Some(name) = name.or_else(|| contexts.current.clone()) {
        let mut context = contexts.get(&name)?.clone();
        // A secret that is set in the environment takes precedence over a stored token, which may
        // be derived from an older secret.
        if let Some(access) = Access::from_node_variables(&read_env_var)?.filter(|_| !named) {
            context.access = Some(access);
        }
        Exported { name, context }
    } else {
        let context = Context { access: ctx.settings.access.clone(), ..Context::default() };
        Exported { name: "local".to_owned(), context }
    };
    if ctx.settings.has_default_endpoints
        && context.context.endpoints.is_empty()
        && context.context.node_files.is_empty()
    {
        context.context.endpoints = Installed::find().map_or_default(|it| it.join_addresses());
    }
    if context.context.access.is_none() && !named {
        return Err(Failure::new(
            Code::NotFound,
            "there is nothing to export: found no stored credentials and no cluster secret",
        )
        .hint(
            "run this as root on a node of a cluster that has a secret, or with \
             CLUSTER_SECRET_FILE set",
        ));
    }
    let text = serde_json::to_string(&context)
        .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    ctx.out.print_raw(&format!("{text}\n"))?;
    Ok(Exit::Done)
}

/// An exported context.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
struct Exported {
    name: String,
    #[serde(flatten)]
    context: Context,
}

/// Maximum length of an exported context.
const EXPORTED_MAX: usize = 64 * 1024;

fn import(ctx: &Ctx, from: Option<&str>, name: Option<String>, file: &Path) -> Result<()> {
    let hint = "import the output of `dsctl context export`";
    let source = match from.unwrap_or("-") {
        json if json.trim_start().starts_with('{') => super::input::Source::Text(json),
        file => super::input::Source::from_file_argument(file),
    };
    let bytes = super::input::bytes(&source, "context", EXPORTED_MAX, hint)?;
    let text = decode(&bytes).map_err(|why| super::input::bad_data_error(why.to_string()))?;
    let imported: Exported = serde_json::from_str(&text).map_err(|error| {
        super::input::bad_data_error(format!("the input is not an exported context: {error}"))
            .hint(hint)
    })?;
    let name = String::from(Name::parse("context", &name.unwrap_or(imported.name))?);
    let mut context = imported.context;
    // Drop node files that exist only on the exporting machine, because every command would fail to
    // read them.
    context.node_files.retain(|file| Path::new(file).exists());
    let view = Contexts::update_file(file, |contexts| {
        // Prefer the endpoints given here: a node does not know how this machine reaches it, and
        // the exported addresses may be unreachable from here.
        if context.endpoints.is_empty() || ctx.settings.endpoints_by_flag {
            context.endpoints.clone_from(&ctx.settings.named_endpoints);
        }
        if let Some(before) = contexts.contexts.get(&name).filter(|_| context.endpoints.is_empty())
        {
            context.endpoints.clone_from(&before.endpoints);
        }
        if let Some(note) = keep_displaced_context(contexts, &name, context.access.as_ref()) {
            ctx.out.note(&note);
        }
        let view = view::context_view(&name, &context, true);
        contexts.current = Some(name.clone());
        contexts.contexts.insert(name, context);
        Ok(view)
    })?;
    ctx.out.show(&view)
}

/// Copies the context `name` to a free name if its credentials are for another cluster than
/// `access`, because they may be the only ones for that cluster. Returns a note for the user.
pub(crate) fn keep_displaced_context(
    contexts: &mut Contexts,
    name: &str,
    access: Option<&Access>,
) -> Option<String> {
    let displaced = contexts.contexts.get(name)?.clone();
    let old = displaced.access.as_ref()?;
    // Consecutive steps of a secret rotation always have an authority in common.
    let is_same_cluster = |new: &Access| {
        new.cluster == old.cluster && new.authorities.iter().any(|it| old.authorities.contains(it))
    };
    if access.is_some_and(is_same_cluster) {
        return None;
    }
    let mut names = (1..=usize::MAX).map(|number| format!("{name}.{number}"));
    let free = names.find(|name| !contexts.contexts.contains_key(name))?;
    let note =
        format!("context {name} had the credentials of another cluster: they are kept as {free}");
    contexts.contexts.insert(free, displaced);
    Some(note)
}

fn add(ctx: &Ctx, args: ContextAdd, file: &Path) -> Result<()> {
    let name = String::from(Name::parse("context", &args.name)?);
    if name == "-" {
        return Err(Failure::usage(
            "a context cannot be called -: `context use -` deselects the current context",
        ));
    }
    let mut node_files = Vec::new();
    for path in args.node_file {
        let full = std::path::absolute(&path)
            .map_err(|error| Failure::usage(format!("node file {}: {error}", path.display())))?;
        node_files.push(full.to_string_lossy().into_owned());
    }
    crate::settings::env_file::read_all(&node_files)?;
    // If node files are given, ignore `DSCTL_ENDPOINTS`, which may point to another cluster.
    let by_variable = !node_files.is_empty() && !ctx.settings.endpoints_by_flag;
    let endpoints = if by_variable { Vec::new() } else { ctx.settings.named_endpoints.clone() };
    if endpoints.is_empty() && node_files.is_empty() {
        return Err(Failure::usage("a context needs --endpoints or --node-file")
            .hint(format!("dsctl context add {name} --endpoints 10.0.0.1:8001,10.0.0.2:8001")));
    }
    let timeout_ms = args.default_timeout.map(human::millis);
    let view = Contexts::update_file(file, |contexts| {
        let access = contexts.contexts.get(&name).and_then(|known| known.access.clone());
        // Clear the stored cluster id, so that it is learned again.
        let context = Context { endpoints, node_files, timeout_ms, access, locks: None };
        if args.use_it || contexts.contexts.is_empty() {
            contexts.current = Some(name.clone());
        }
        let in_use = contexts.current.as_ref() == Some(&name);
        let view = view::context_view(&name, &context, in_use);
        contexts.contexts.insert(name, context);
        Ok(view)
    })?;
    ctx.out.show(&view)
}

fn show_current(ctx: &Ctx, contexts: &Contexts) -> Result<()> {
    let Some(name) = &contexts.current else {
        return ctx.out.report_success("Context", json!({"name": null}), "no context is in use");
    };
    ctx.out.show(&view::context_view(name, contexts.get(name)?, true))
}
