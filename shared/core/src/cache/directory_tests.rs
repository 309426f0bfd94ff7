//! A case that the model does not cover: an entry that is about to be removed.

use super::directory::{Entry, HomeEffect, HomeRequest, Request, Sequences};
use super::item::{Item, Right, Session};

const SESSION: Session = Session { epoch: 1, generation: 1 };

type Effects = Vec<HomeEffect<&'static str, u8, u8>>;

fn shared_line_request(id: u64) -> Request<&'static str, u8> {
    Request { id, by: Some(("a", SESSION)), want: HomeRequest::Line(Right::Shared) }
}

#[test]
fn requests_queued_behind_a_clear_are_still_served() {
    let live = |_: &&'static str| Some(SESSION);
    let mut entry = Entry::default();
    let mut numbers = Sequences::new(1);
    let item = Item { version: 1, value: Some(7) };
    drop::<Effects>(entry.on_request(&mut numbers, &live, shared_line_request(1)));
    drop::<Effects>(entry.on_store_read(&mut numbers, &live, &item));
    let clear = |id| Request { id, by: None, want: HomeRequest::Clear };
    let todo: Effects = entry.on_request(&mut numbers, &live, clear(2));
    assert!(matches!(todo.as_slice(), [HomeEffect::Revoke { id: 1, .. }]), "{todo:?}");
    let todo: Effects = entry.on_request(&mut numbers, &live, shared_line_request(3));
    assert!(todo.is_empty() && entry.queued_request_count() == Some(1));
    let todo: Effects = entry.on_revocation_ack(&"a", 1, false);
    let cleared = [HomeEffect::Cleared { request: 2 }, HomeEffect::Read { request: 3 }];
    assert_eq!(todo, cleared, "whoever came meanwhile is served");
    drop::<Effects>(entry.on_store_read_failed(&mut numbers, &live));
    assert!(entry.is_empty());
    let todo: Effects = entry.on_request(&mut numbers, &live, clear(4));
    assert_eq!(todo, [HomeEffect::Cleared { request: 4 }]);
    assert!(entry.is_empty() && entry.queued_request_count().is_none(), "it can be forgotten");
}
