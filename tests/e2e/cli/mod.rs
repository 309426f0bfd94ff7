//! The `dsctl` command line: its input, output, exit codes and use in shell scripts.

mod connect;
mod dsctl;
mod endpoints;
mod groups;
mod input;
mod safe_defaults;
mod saved_files;
mod shell_doubts;
mod shell_ends;
mod shell_guardian;
mod shell_inner;
mod shell_leftovers;
mod shell_matrix;
mod shell_notes;
pub(crate) mod shell_owners;
mod shell_stops;
mod shell_strangers;
mod shell_terminal;
mod shells;
mod spellings;
mod streams;
mod top;
mod version;

mod basic {
    mod cache_cli;
    mod scripting;
    mod user_text;
}
