//! The lock service, used through the library and `dsctl`.

mod following;
mod idle_time;
mod levels;
mod library;
mod notes;
mod owners;
mod run;
