//! Checks of Dockerfiles that are possible without building them.

use std::collections::BTreeSet;

use dsync_core::problem::CheckId;

use super::{Check, DockerfileObservation};

/// All valid Dockerfile instructions.
const INSTRUCTION_NAMES: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];
/// Crates that need a system library to build; the crate that can provide its source instead; and
/// the Debian package of the library. Crates that always include the source (`libz-sys`,
/// `libgit2-sys`) are not listed.
const SYSTEM_LIBRARY_CRATES: [(&str, &str, &str); 3] = [
    ("openssl-sys", "openssl-src", "libssl-dev"),
    ("libudev-sys", "", "libudev-dev"),
    ("pq-sys", "pq-src", "libpq-dev"),
];

/// An instruction that copies from the build context.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copy {
    /// The line number of the instruction.
    pub line: usize,
    /// The source path in the build context.
    pub source: String,
}

/// An instruction: its first line, its name, and the rest.
struct Instruction {
    line: usize,
    name: String,
    rest: String,
}

/// Parses the instructions, joining continued lines. `Err`: the line of a continuation at the end
/// of the file.
fn parse_instructions(text: &str) -> Result<Vec<Instruction>, usize> {
    let mut all = Vec::new();
    let mut open: Option<(usize, String)> = None;
    let mut lines = (1..).zip(text.lines());
    while let Some((number, line)) = lines.next() {
        let bare = line.trim();
        if bare.starts_with('#') || (bare.is_empty() && open.is_none()) {
            continue;
        }
        let (begun, mut whole) = open.take().unwrap_or((number, String::new()));
        if let Some(part) = bare.strip_suffix('\\') {
            whole.push_str(part);
            whole.push(' ');
            open = Some((begun, whole));
            continue;
        }
        whole.push_str(bare);
        let (name, rest) = whole.split_once(char::is_whitespace).unwrap_or((&whole, ""));
        let name = name.to_uppercase();
        let rest = rest.trim().to_owned();
        if matches!(name.as_str(), "RUN" | "COPY" | "ADD") {
            for end in rest.split_whitespace().filter_map(heredoc_end_marker) {
                lines.by_ref().map(|(_, line)| line.trim()).find(|line| *line == end);
            }
        }
        all.push(Instruction { line: begun, name, rest });
    }
    match open {
        Some((line, _)) => Err(line),
        None => Ok(all),
    }
}

/// The end marker of a here-document: EOF for `<<EOF`, `<<-EOF` and `<<"EOF"`.
fn heredoc_end_marker(word: &str) -> Option<&str> {
    let end = word.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix("<<")?;
    let end = end.trim_start_matches('-').trim_matches(['"', '\'']);
    (!end.is_empty() && !end.contains('<')).then_some(end)
}

/// Returns the sources that the Dockerfile copies from the build context.
pub fn parse_copy_sources(text: &str) -> Vec<Copy> {
    let all = parse_instructions(text).unwrap_or_default();
    let copying = all.iter().filter(|one| matches!(one.name.as_str(), "COPY" | "ADD"));
    copying
        .filter(|one| !one.rest.contains("--from="))
        .flat_map(|one| {
            let words = one.rest.split_whitespace().filter(|word| !word.starts_with("--"));
            let mut words: Vec<&str> = words.collect();
            words.pop();
            let is_file = |word: &&str| !word.contains("://") && heredoc_end_marker(word).is_none();
            let sources = words.into_iter().filter(is_file);
            sources
                .map(|source| Copy { line: one.line, source: source.to_owned() })
                .collect::<Vec<_>>()
        })
        .collect()
}

/// The first instruction that needs `BuildKit`, with its line.
pub(super) fn find_buildkit_instruction(text: &str) -> Option<(usize, String)> {
    let asks = |one: &&Instruction| match one.name.as_str() {
        "RUN" => one.rest.starts_with("--") || one.rest.starts_with("<<"),
        "COPY" | "ADD" => {
            one.rest.contains("--link") || one.rest.contains("--chmod=") || one.rest.contains("<<")
        }
        _ => false,
    };
    let all = parse_instructions(text).ok()?;
    all.iter().find(asks).map(|one| (one.line, format!("{} {}", one.name, one.rest)))
}

pub(super) fn checks(service: &str, file: &DockerfileObservation) -> Vec<Check> {
    let path = &file.path;
    if !file.context {
        return vec![
            Check::fail(
                CheckId::BuildContexts,
                format!("the build context of {service} does not exist"),
            )
            .at(service)
            .with_evidence(path.clone())
            .with_fix(format!(
                "correct build: context: of {service}; it is relative to the compose file"
            )),
        ];
    }
    let Some(text) = &file.text else {
        return vec![
            Check::fail(
                CheckId::BuildContexts,
                format!("the Dockerfile of {service} does not exist"),
            )
            .at(service)
            .with_evidence(format!("there is no {path}"))
            .with_fix(format!(
                "correct build: dockerfile: of {service}; it is relative to its context"
            )),
        ];
    };
    let all = match parse_instructions(text) {
        Ok(all) => all,
        Err(line) => {
            return vec![
                Check::fail(
                    CheckId::Dockerfiles,
                    format!("{path} ends in the middle of an instruction"),
                )
                .at(service)
                .with_evidence(format!("{path}:{line}: the last line ends with \\"))
                .with_fix("remove the last \\"),
            ];
        }
    };
    let mut found = check_structure(service, path, &all);
    found.extend(check_copy_sources(service, file, text));
    let locked = all.iter().find(|one| one.name == "RUN" && one.rest.contains("--locked"));
    if let Some(one) = locked.filter(|_| file.locked.is_none()) {
        found.push(
            Check::fail(
                CheckId::BuildDependencies,
                format!("{path} builds with --locked, but there is no Cargo.lock"),
            )
            .at(service)
            .with_evidence(format!("{path}:{}: {}", one.line, one.rest))
            .with_fix("cargo generate-lockfile, and commit Cargo.lock"),
        );
    }
    found.extend(check_system_libraries(service, file, &all));
    found
}

/// Reports crates in Cargo.lock that need a system library which the Dockerfile does not install.
fn check_system_libraries(
    service: &str,
    file: &DockerfileObservation,
    all: &[Instruction],
) -> Vec<Check> {
    let runs = |what: &str| all.iter().any(|one| one.name == "RUN" && one.rest.contains(what));
    let none = BTreeSet::new();
    let locked = file.locked.as_ref().unwrap_or(&none);
    let missing = SYSTEM_LIBRARY_CRATES.iter().filter(|(package, source, library)| {
        runs("cargo ") && locked.contains(*package) && !locked.contains(*source) && !runs(library)
    });
    missing
        .map(|(package, _, library)| {
            let text = format!("{} builds {package} without installing its library", file.path);
            Check::warn(CheckId::BuildDependencies, text)
                .at(service)
                .with_evidence(format!(
                    "{package} is in Cargo.lock, but nothing installs {library}"
                ))
                .with_fix(format!("RUN apt-get install -y {library} pkg-config"))
        })
        .collect()
}

/// Names of the packages in a Cargo.lock.
pub fn parse_locked_packages(text: &str) -> BTreeSet<String> {
    let named = text.lines().filter_map(|line| line.strip_prefix("name = "));
    named.map(|name| name.trim_matches('"').to_owned()).collect()
}

/// Checks the structure: order, known instructions, existing stages.
fn check_structure(service: &str, path: &str, all: &[Instruction]) -> Vec<Check> {
    let mut found = Vec::new();
    let wrong = |line: usize, what: String, fix: String| {
        Check::fail(CheckId::Dockerfiles, format!("{path} is not valid"))
            .at(service)
            .with_evidence(format!("{path}:{line}: {what}"))
            .with_fix(fix)
    };
    let mut stages: BTreeSet<String> = BTreeSet::new();
    let mut begun = false;
    let mut count = 0;
    for one in all {
        if !INSTRUCTION_NAMES.contains(&one.name.as_str()) {
            let what = format!("{} is not an instruction", one.name);
            let fix = nearest_instruction(&one.name).map_or_else(
                || {
                    "see the Dockerfile reference; is a \\ missing at the end of the line before?"
                        .to_owned()
                },
                |near| format!("write {near}"),
            );
            found.push(wrong(one.line, what, fix));
            continue;
        }
        if !begun && !matches!(one.name.as_str(), "FROM" | "ARG") {
            found.push(wrong(
                one.line,
                format!("{} comes before FROM", one.name),
                "begin with FROM".to_owned(),
            ));
        }
        begun |= one.name == "FROM";
        if one.name == "FROM" {
            let words: Vec<&str> = one.rest.split_whitespace().collect();
            if words.is_empty() {
                found.push(wrong(
                    one.line,
                    "FROM names no image".to_owned(),
                    "FROM debian:bookworm-slim".to_owned(),
                ));
            }
            if let Some(at) = words.iter().position(|word| word.eq_ignore_ascii_case("as"))
                && let Some(name) = words.get(at + 1)
            {
                stages.insert(name.to_lowercase());
            }
            stages.insert(count.to_string());
            count += 1;
        }
        let from = one.rest.split_whitespace().find_map(|word| word.strip_prefix("--from="));
        if let Some(from) = from.filter(|_| one.name == "COPY") {
            // Treat a name with a variable as an image, because the variable's value is not known
            // here.
            let image = from.contains([':', '/', '.', '$']);
            if !image && !stages.contains(&from.to_lowercase()) {
                let known: Vec<String> = stages.iter().cloned().collect();
                let what = format!(
                    "there is no stage {from} above; existing stages: {}",
                    crate::format_list(&known)
                );
                found.push(wrong(one.line, what, format!("name the stage: FROM … AS {from}")));
            }
        }
    }
    if !begun && found.is_empty() {
        found.push(wrong(1, "there is no FROM".to_owned(), "begin with FROM".to_owned()));
    }
    found
}

/// The most similar instruction to a misspelled one.
fn nearest_instruction(name: &str) -> Option<&'static str> {
    let distance = |known: &str| {
        let mut row: Vec<usize> = (0..=known.len()).collect();
        for (i, a) in (1..).zip(name.chars()) {
            let mut before = row.first().copied().unwrap_or(0);
            if let Some(first) = row.first_mut() {
                *first = i;
            }
            for (j, b) in (1..).zip(known.chars()) {
                let left = row.get(j - 1).copied().unwrap_or(0);
                let Some(cell) = row.get_mut(j) else { continue };
                let best = (before + usize::from(a != b)).min(*cell + 1).min(left + 1);
                before = std::mem::replace(cell, best);
            }
        }
        row.last().copied().unwrap_or(usize::MAX)
    };
    INSTRUCTION_NAMES
        .into_iter()
        .min_by_key(|known| distance(known))
        .filter(|known| distance(known) <= 2)
}

fn check_copy_sources(service: &str, file: &DockerfileObservation, text: &str) -> Vec<Check> {
    let mut found = Vec::new();
    for Copy { line, source } in parse_copy_sources(text) {
        let Some((there, ignored)) = file.sources.get(&source) else { continue };
        let why = match (there, ignored) {
            (false, _) => format!("there is no {source} in the build context"),
            (true, true) => format!(".dockerignore excludes {source}"),
            (true, false) => continue,
        };
        let fix = if *there {
            format!("add !{source} to .dockerignore")
        } else {
            format!(
                "correct {source}; it is relative to the context, and is missing in a clone if \
                 git ignores it"
            )
        };
        found.push(
            Check::fail(
                CheckId::CopiedFiles,
                format!("{} copies a file that does not exist", file.path),
            )
            .at(service)
            .with_evidence(format!("{}:{line}: {why}", file.path))
            .with_fix(fix),
        );
    }
    found
}
