//! The page for browsers: its files, which are in `daemon/page`, and the routes that were made for it.

mod files;
mod overview;
mod sampler;
mod whoami;
mod workers;

pub(super) use self::files::find_static_file;
pub(crate) use self::sampler::Sampler;
use super::route::Endpoint;

/// Returns the endpoints that exist for the web page.
pub(super) fn endpoints() -> [Endpoint; 4] {
    [whoami::endpoint(), overview::endpoint(), overview::history_endpoint(), workers::endpoint()]
}
