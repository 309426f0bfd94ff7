//! Tests of the image and the Compose stacks. Only `tests/run --docker` and `--long` run them.

mod compose;
mod recipes;
mod secrets;
