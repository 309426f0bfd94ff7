//! The program of this folder uses every promised name: the sources are read as `pub` and `#[doc(hidden)]`
//! have them. A name counts as used when its word stands anywhere in the program.
#![expect(clippy::panic, reason = "a test fails by panicking")]

use std::collections::BTreeSet;

use dsync_tests::source::{Source, sources};

const CLIENT: &str = "shared/rpc/src/";
const CORE: &str = "shared/core/src/";
/// What the client library takes from the core.
const FROM_CORE: &str = "shared/core/src/public_api.rs";
const PROGRAM: &str = "tests/tests/public_api/";

#[test]
fn every_promised_name_is_used() {
    let sources = sources();
    let is_program = |source: &&Source| {
        source.path.starts_with(PROGRAM) && !source.path.ends_with("complete.rs")
    };
    let program = sources.iter().filter(is_program).flat_map(|source| words(&source.code));
    let used: BTreeSet<&str> = program.collect();
    let promised = promised(&sources);
    assert!(promised.len() > 500, "names are found: {}", promised.len());
    let unused: Vec<&String> = promised
        .iter()
        .filter(|name| !used.contains(name.rsplit(' ').next().unwrap_or_default()))
        .collect();
    assert!(unused.is_empty(), "promised, and not used in {PROGRAM}: {unused:#?}");
}

#[test]
fn nobody_needs_what_is_hidden() {
    let sources = sources();
    let root = &source(&sources, "shared/rpc/src/lib.rs").product;
    let (shown, hidden) = modules(root);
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
            for (from, _) in uses(code).filter(|(from, _)| from.starts_with("dsync_core")) {
                let why = "so that it is checked with the promise";
                assert!(
                    from.starts_with("dsync_core::public_api"),
                    "{path}: {from}: list it in {FROM_CORE}, {why}"
                );
            }
        }
    }
}

fn source<'a>(sources: &'a [Source], path: &str) -> &'a Source {
    sources.iter().find(|source| source.path == path).unwrap_or_else(|| panic!("no {path}"))
}

/// The public modules that a file declares: those shown, and those hidden.
fn modules(code: &str) -> (Vec<&str>, Vec<&str>) {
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

/// Each promised name as `TYPE NAME`, and each type and function itself.
fn promised(sources: &[Source]) -> BTreeSet<String> {
    let root = source(sources, "shared/rpc/src/lib.rs");
    let shown = modules(&root.product).0.into_iter();
    let mut files = vec![("", root), ("", source(sources, FROM_CORE))];
    files.extend(shown.map(|name| (name, source(sources, &format!("{CLIENT}{name}.rs")))));
    let mut all = BTreeSet::new();
    for (module, Source { path, product, .. }) in files {
        let folder = if path == FROM_CORE { CORE } else { CLIENT };
        for (from, name) in uses(product).filter(|(_, name)| *name != "*") {
            let (name, given) = name.split_once(" as ").unwrap_or((name, name));
            all.insert(given.to_owned());
            let place = match from.strip_prefix("crate::") {
                Some(path) => path.replace("::", "/"),
                None => format!("{module}/{}", from.replace("::", "/")),
            };
            let place = format!("{folder}{}", place.trim_start_matches('/'));
            members(sources, &place, name, &mut all);
        }
        for name in product.lines().filter_map(defined) {
            all.insert(name.to_owned());
            members(sources, path, name, &mut all);
        }
    }
    all
}

/// What a file hands on: module and name (`A as B`), once for each name.
fn uses(code: &str) -> impl Iterator<Item = (&str, &str)> {
    let statements = code.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next());
    statements.flat_map(|statement| {
        let (from, names) = statement.rsplit_once("::").unwrap_or_default();
        // A list in braces has no paths in it.
        let (from, names) = statement.split_once("::{").unwrap_or((from, names));
        let names = names.trim_end_matches('}').split(',').map(str::trim);
        let names = names.filter(|name| !name.is_empty());
        names.map(move |name| (from, name))
    })
}

/// The name of the public item that begins on this line.
fn defined(line: &str) -> Option<&str> {
    let kinds = ["struct ", "enum ", "trait ", "type ", "const ", "fn ", "async fn "];
    let rest = line.strip_prefix("pub ")?;
    words(kinds.iter().find_map(|kind| rest.strip_prefix(kind))?).next()
}

/// Fields, variants and methods of a type that is defined in that place or below it.
fn members(sources: &[Source], place: &str, name: &str, all: &mut BTreeSet<String>) {
    let area = place.splitn(5, '/').take(4).collect::<Vec<_>>().join("/");
    let area = area.trim_end_matches(".rs");
    for Source { path, product, .. } in
        sources.iter().filter(|source| source.path.starts_with(area))
    {
        let mut at = 0;
        for line in product.split_inclusive('\n') {
            let rest = product.get(at..).unwrap_or_default();
            at += line.len();
            let found = if defined(line) == Some(name) && path.starts_with(place) {
                parts(body(rest), line.contains("enum "), line.contains("trait "))
            } else if implemented(line) == Some(name) {
                methods(body(rest))
            } else {
                continue;
            };
            all.extend(found.into_iter().map(|part| format!("{name} {part}")));
        }
    }
}

/// The type whose own methods begin on this line.
fn implemented(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|rest| !rest.contains(" for "))?;
    let of = if rest.starts_with('<') { rest.split_once("> ")?.1 } else { rest };
    words(of).next()
}

/// The item that a text begins with, up to its last brace.
fn body(code: &str) -> &str {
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

/// Public fields, variants that have fields, those fields, and functions of a trait.
fn parts(body: &str, is_enum: bool, is_trait: bool) -> Vec<&str> {
    let lines = || body.lines().map(str::trim);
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

/// A variant without fields has no types to check, and `tests/suites/api` detects its removal.
fn is_unit_variant(line: &str) -> bool {
    line.ends_with(',') && !line.contains(['(', '{', ':'])
}

fn methods(body: &str) -> Vec<&str> {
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

/// The identifiers of a text.
fn words(code: &str) -> impl Iterator<Item = &str> {
    let letter = |c: char| c.is_alphanumeric() || c == '_';
    code.split(move |c| !letter(c)).filter(|word| !word.is_empty())
}
