//! Types that were renamed after a release: the former names still mean the same types.

use std::any::TypeId;

use dsync::message::{self, admin, lock, queue};
use dsync::{cache, secure};

#[track_caller]
fn same<Former: 'static, Current: 'static>() {
    assert_eq!(TypeId::of::<Former>(), TypeId::of::<Current>());
}

#[test]
fn former_names_are_aliases() {
    same::<admin::RedisSeen, admin::RedisObservation>();
    same::<admin::Surroundings, admin::NodeEnvironment>();
    same::<cache::Sum, cache::IncrementResult>();
    same::<lock::Holding, lock::GrantStatus>();
    same::<lock::Want, lock::LockSpec>();
    same::<message::Hail, message::ClientHello>();
    same::<message::Head, message::RequestHeader>();
    same::<message::cache::Got, message::cache::GetResult>();
    same::<queue::Seen, queue::QueryResult>();
    same::<secure::Trouble, secure::TlsError>();
}
