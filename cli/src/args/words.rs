//! Splits a command line into subcommands, flags and other arguments without validating it.

use std::ffi::OsString;

use clap::{Arg, Command};

/// A possibly invalid command line, split into subcommands, flags and other arguments.
#[derive(Debug)]
pub(crate) struct Words<'a> {
    /// The names of the subcommands.
    pub(crate) path: Vec<&'a str>,
    /// The innermost subcommand, or the root command if there is none.
    pub(crate) command: &'a Command,
    /// The recognized flags: the definition, the word as typed, and the value if it is a separate
    /// word.
    pub(crate) flags: Vec<(&'a Arg, &'a OsString, Option<&'a OsString>)>,
    /// Positional arguments and unrecognized words before `--`.
    pub(crate) others: Vec<&'a OsString>,
    /// The words after `--`, or `None` if there is no `--`.
    pub(crate) rest: Option<&'a [OsString]>,
}

impl<'a> Words<'a> {
    pub(crate) fn parse(root: &'a Command, raw: &'a [OsString]) -> Self {
        let mut words = Self {
            path: Vec::new(),
            command: root,
            flags: Vec::new(),
            others: Vec::new(),
            rest: None,
        };
        let mut left = raw.get(1..).unwrap_or_default().iter();
        while let Some(word) = left.next() {
            let text = word.to_string_lossy();
            let mut known = words.command.get_arguments().chain(root.get_arguments());
            if text == "--" {
                words.rest = Some(left.as_slice());
                break;
            } else if let Some(flag) = known.find(|arg| matches_flag(arg, &text)) {
                let has_next = flag.get_action().takes_values() && !text.contains('=');
                words.flags.push((flag, word, has_next.then(|| left.next()).flatten()));
            } else if let Some(sub) =
                words.command.find_subcommand(word).filter(|_| words.others.is_empty())
            {
                words.path.push(sub.get_name());
                words.command = sub;
            } else {
                words.others.push(word);
            }
        }
        words
    }

    /// Returns the full command name, such as `dsctl lock run`.
    pub(crate) fn name(&self) -> String {
        [&["dsctl"], self.path.as_slice()].concat().join(" ")
    }
}

fn matches_flag(arg: &Arg, word: &str) -> bool {
    match word.strip_prefix("--") {
        Some(long) => arg.get_long().is_some_and(|name| long.split('=').next() == Some(name)),
        None => arg.get_short().is_some_and(|short| word == format!("-{short}")),
    }
}

/// Returns the placeholder that `--help` shows for the value of `arg`, such as `FILE`.
pub(crate) fn value_name(arg: &Arg) -> String {
    let named = arg.get_value_names().and_then(|names| names.first());
    named.map_or_else(|| arg.get_id().as_str().to_uppercase(), ToString::to_string)
}
