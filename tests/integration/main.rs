//! Tests that run parts of dsync in their own process, with real files, sockets or a Redis.

mod engine_catch_up;
mod formats;
mod queue;
mod storage;
mod wire;
