//! The Redis protocol on real nodes.
#![recursion_limit = "256"]

mod libraries;
