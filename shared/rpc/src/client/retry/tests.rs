//! Tests which error a call returns when it gives up.

use dsync_core::protocol::error::Cause;

use super::*;
use crate::ClientConfig;
use crate::api::{CacheRequest, ReplyFields};
use crate::cache::Selector;
use crate::net::TcpNetwork;

#[tokio::test]
async fn final_timeout_keeps_the_error_cause_of_an_earlier_attempt() {
    let config =
        ClientConfig { endpoints: Vec::new(), connect_timeout: DAY, name: "test".to_owned() };
    let client = Client::new(config, Arc::new(TcpNetwork));
    let link = Link::new("node:1");
    let request = CacheRequest::Invalidate { of: Selector::Prefix(String::new()) };
    let mut call = CallInProgress::new(&client, &request, RequestHeader::default(), DAY);
    let progress = Cause::PartlyInvalidated { deleted: 7 };
    let answer = NodeAnswer {
        served_by: "node".to_owned(),
        address: "node:1".to_owned(),
        result: Err(CausedFault::unknown("the request timed out").because(progress.clone())),
        fields: ReplyFields::default(),
    };
    call.classify_answer::<CacheRequest>(&link, answer);
    call.record_missing_reply(&link, &CallError::TimedOut(ATTEMPT_TIME_MIN));
    assert_eq!(call.build_final_fault().cause(), Some(&progress));
}
