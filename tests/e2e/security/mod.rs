//! Secrets, tokens, certificates and misbehaving clients.

mod abuse;
mod attacks;
mod authority;
mod closed;
pub(crate) mod cluster_tokens;
mod flood;
mod prefixes;
mod secrets;
mod tap;
mod well_behaved;
