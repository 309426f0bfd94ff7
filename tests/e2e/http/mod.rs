//! The HTTP and JSON API, which every node serves on its main port.

mod batches;
mod bursts;
mod cache;
mod cache_retries;
mod causes;
mod closed;
mod frozen;
mod generated;
mod input;
mod interrupted_recipes;
mod jobs;
mod keys;
mod late_copies;
mod limited;
mod lock_waits;
mod locks;
mod nodes;
mod page;
mod probes;
mod proxies;
mod python;
mod queues;
mod quick;
mod sqs;
mod stops;
mod stores;
mod traces;
mod verbs;

pub(crate) use self::verbs::find_openapi_route;
