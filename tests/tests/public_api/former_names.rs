//! Checks that types renamed after a release are still available under their former names.

use std::any::TypeId;

use dsync::message::{self, admin, lock, queue};
use dsync::{cache, secure};

#[track_caller]
fn assert_same_type<Former: 'static, Current: 'static>() {
    assert_eq!(TypeId::of::<Former>(), TypeId::of::<Current>());
}

#[test]
fn former_names_are_aliases() {
    assert_same_type::<admin::RedisSeen, admin::RedisObservation>();
    assert_same_type::<admin::Surroundings, admin::NodeEnvironment>();
    assert_same_type::<cache::Sum, cache::IncrementResult>();
    assert_same_type::<lock::Holding, lock::GrantStatus>();
    assert_same_type::<lock::Want, lock::LockSpec>();
    assert_same_type::<message::Hail, message::ClientHello>();
    assert_same_type::<message::Head, message::RequestHeader>();
    assert_same_type::<message::cache::Got, message::cache::GetResult>();
    assert_same_type::<queue::Seen, queue::QueryResult>();
    assert_same_type::<secure::Trouble, secure::TlsError>();
}
