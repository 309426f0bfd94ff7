//! Checks that the program in this folder uses every public name of the crate `dsync`.
//!
//! Public names are found by scanning the sources for `pub` and `#[doc(hidden)]`. A name counts as
//! used if it appears as a word anywhere in the program.

use std::collections::BTreeSet;

use dsync_harness::source::{Source, sources};

const CLIENT: &str = "shared/rpc/src/";
const CORE: &str = "shared/core/src/";
/// The file that lists the core items which the client library re-exports.
const FROM_CORE: &str = "shared/core/src/public_api.rs";
const PROGRAM: &str = "tests/architecture/public_api/";

#[test]
fn every_public_name_is_used_by_the_api_program() {
    let sources = sources();
    let is_program = |source: &&Source| {
        source.path.starts_with(PROGRAM) && !source.path.ends_with("complete.rs")
    };
    let program = sources.iter().filter(is_program).flat_map(|source| words(&source.code));
    let used: BTreeSet<&str> = program.collect();
    let promised = public_names(&sources);
    assert!(promised.len() > 500, "names are found: {}", promised.len());
    let unused: Vec<&String> = promised
        .iter()
        .filter(|name| !used.contains(name.rsplit(' ').next().unwrap_or_default()))
        .collect();
    assert!(unused.is_empty(), "promised, and not used in {PROGRAM}: {unused:#?}");
}

#[test]
fn the_public_api_is_usable_without_hidden_modules_or_dsync_core() {
    let sources = sources();
    let root = &find_source(&sources, "shared/rpc/src/lib.rs").product;
    let (shown, hidden) = public_modules(root);
    for Source { path, code, .. } in &sources {
        if path.starts_with(PROGRAM) && !path.ends_with("complete.rs")
            || path.starts_with("examples/")
        {
            assert!(!code.contains("dsync_core"), "{path} names dsync_core");
            for module in &hidden {
                let named = format!("dsync::{module}::");
                assert!(!code.contains(&named), "{path} names {named}, which is hidden");
            }
        }
        let promises = shown.iter().any(|module| *path == format!("{CLIENT}{module}.rs"));
        if promises || path == "shared/rpc/src/lib.rs" {
            for (from, _) in reexports(code).filter(|(from, _)| from.starts_with("dsync_core")) {
                let why = "so that it is checked with the promise";
                assert!(
                    from.starts_with("dsync_core::public_api"),
                    "{path}: {from}: list it in {FROM_CORE}, {why}"
                );
            }
        }
    }
}

fn find_source<'a>(sources: &'a [Source], path: &str) -> &'a Source {
    sources.iter().find(|source| source.path == path).unwrap_or_else(|| panic!("no {path}"))
}

/// Returns the public modules that a file declares, split into documented and hidden ones.
fn public_modules(code: &str) -> (Vec<&str>, Vec<&str>) {
    let mut before = "";
    let (mut shown, mut hidden) = (Vec::new(), Vec::new());
    for line in code.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if let Some(name) = line.strip_prefix("pub mod ").and_then(|rest| rest.strip_suffix(';')) {
            if before == "#[doc(hidden)]" { hidden.push(name) } else { shown.push(name) }
        }
        before = line;
    }
    (shown, hidden)
}

/// Returns every public type and function by name, and every public member as `TYPE NAME`.
fn public_names(sources: &[Source]) -> BTreeSet<String> {
    let root = find_source(sources, "shared/rpc/src/lib.rs");
    let shown = public_modules(&root.product).0.into_iter();
    let mut files = vec![("", root), ("", find_source(sources, FROM_CORE))];
    files.extend(shown.map(|name| (name, find_source(sources, &format!("{CLIENT}{name}.rs")))));
    let mut all = BTreeSet::new();
    for (module, Source { path, product, .. }) in files {
        let folder = if path == FROM_CORE { CORE } else { CLIENT };
        for (from, name) in reexports(product).filter(|(_, name)| *name != "*") {
            let (name, given) = name.split_once(" as ").unwrap_or((name, name));
            all.insert(given.to_owned());
            let place = match from.strip_prefix("crate::") {
                Some(path) => path.replace("::", "/"),
                None => format!("{module}/{}", from.replace("::", "/")),
            };
            let place = format!("{folder}{}", place.trim_start_matches('/'));
            collect_members(sources, &place, name, &mut all);
        }
        for name in product.lines().filter_map(defined_item) {
            all.insert(name.to_owned());
            collect_members(sources, path, name, &mut all);
        }
    }
    all
}

/// Returns the module and the name (possibly `A as B`) of each documented item that a file
/// re-exports.
fn reexports(code: &str) -> impl Iterator<Item = (&str, &str)> {
    let parts = || code.split("pub use ");
    let shown = parts().zip(parts().skip(1));
    let shown = shown.filter(|(before, _)| !before.trim_end().ends_with("#[doc(hidden)]"));
    let statements = shown.filter_map(|(_, rest)| rest.split(';').next());
    statements.flat_map(|statement| {
        let (from, names) = statement.rsplit_once("::").unwrap_or_default();
        // This assumes that a list in braces contains only names, not paths.
        let (from, names) = statement.split_once("::{").unwrap_or((from, names));
        let names = names.trim_end_matches('}').split(',').map(str::trim);
        let names = names.filter(|name| !name.is_empty());
        names.map(move |name| (from, name))
    })
}

/// Returns the name of the public item whose definition starts on this line.
fn defined_item(line: &str) -> Option<&str> {
    let kinds = ["struct ", "enum ", "trait ", "type ", "const ", "fn ", "async fn "];
    let rest = line.strip_prefix("pub ")?;
    words(kinds.iter().find_map(|kind| rest.strip_prefix(kind))?).next()
}

/// Adds to `all` the fields, variants and methods of the type `name`, which is defined in or below
/// `place`.
fn collect_members(sources: &[Source], place: &str, name: &str, all: &mut BTreeSet<String>) {
    let area = place.splitn(5, '/').take(4).collect::<Vec<_>>().join("/");
    let area = area.trim_end_matches(".rs");
    for Source { path, product, .. } in
        sources.iter().filter(|source| source.path.starts_with(area))
    {
        let mut at = 0;
        for line in product.split_inclusive('\n') {
            let rest = product.get(at..).unwrap_or_default();
            at += line.len();
            let found = if defined_item(line) == Some(name) && path.starts_with(place) {
                member_names(item_body(rest), line.contains("enum "), line.contains("trait "))
            } else if inherent_impl_type(line) == Some(name) {
                public_methods(item_body(rest))
            } else {
                continue;
            };
            all.extend(found.into_iter().map(|part| format!("{name} {part}")));
        }
    }
}

/// Returns the type whose inherent `impl` block starts on this line.
fn inherent_impl_type(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|rest| !rest.contains(" for "))?;
    let of = if rest.starts_with('<') { rest.split_once("> ")?.1 } else { rest };
    words(of).next()
}

/// Returns the first item in `code`, up to its closing brace.
fn item_body(code: &str) -> &str {
    let mut depth = 0;
    for (at, c) in code.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 1 => return code.get(..at).unwrap_or_default(),
            '}' => depth -= 1,
            ';' if depth == 0 => return "",
            _ => {}
        }
    }
    code
}

/// Returns the public fields of a struct, the non-unit variants of an enum with their fields, or
/// the functions of a trait.
fn member_names(body: &str, is_enum: bool, is_trait: bool) -> Vec<&str> {
    let lines = || body.lines().map(str::trim).filter(|line| !line.starts_with("#[record("));
    let shown = lines().zip(lines().skip(1)).filter(|(before, _)| *before != "#[doc(hidden)]");
    let lines = shown.map(|(_, line)| line).filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| match line.strip_prefix("pub ") {
            _ if is_trait => line.trim_start_matches("async ").strip_prefix("fn "),
            Some(field) => Some(field),
            None => (is_enum && !is_unit_variant(line)).then_some(line),
        })
        .filter_map(|line| words(line).next())
        .collect()
}

/// A variant without fields has no types to check.
fn is_unit_variant(line: &str) -> bool {
    line.ends_with(',') && !line.contains(['(', '{', ':'])
}

fn public_methods(body: &str) -> Vec<&str> {
    let mut before = "";
    let mut found = Vec::new();
    for line in body.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let line_before = std::mem::replace(&mut before, line);
        let Some(rest) = line.strip_prefix("pub ") else { continue };
        let rest = rest.trim_start_matches("const ").trim_start_matches("async ");
        if line_before != "#[doc(hidden)]" {
            found.extend(words(rest.trim_start_matches("fn ")).next());
        }
    }
    found
}

/// Splits code into identifiers.
fn words(code: &str) -> impl Iterator<Item = &str> {
    let letter = |c: char| c.is_alphanumeric() || c == '_';
    code.split(move |c| !letter(c)).filter(|word| !word.is_empty())
}
