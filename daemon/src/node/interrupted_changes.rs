//! Reports cache changes that an outage interrupted as a failure of their whole request.
//!
//! Clients and gateways retry whole requests, and do not look into a successful reply. That is also
//! the only safe retry, because the id of a change depends on its position in the request.

use dsync::api::CacheReply;
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect, Fault};

/// Turns `reply` into a retryable error if one of its changes was interrupted. The retry gets the
/// stored results of the changes that were executed.
pub(super) fn fail_if_interrupted(reply: CacheReply) -> Result<CacheReply, CausedFault> {
    let CacheReply::Done(results) = &reply else { return Ok(reply) };
    let faults = || results.iter().filter_map(|result| result.as_ref().err());
    let Some(fault) = faults().find(|fault| is_interruption(fault)) else { return Ok(reply) };
    let without_effect = faults().filter(|fault| fault.effect == Effect::None).count();
    let effect = if without_effect == results.len() { Effect::None } else { Effect::Unknown };
    Err(CausedFault { effect, retryable: true, ..fault.clone().into() })
}

fn is_interruption(fault: &Fault) -> bool {
    matches!(fault.code, Code::Unavailable | Code::Timeout)
        && (fault.retryable || fault.effect == Effect::Unknown)
}

#[cfg(test)]
mod tests {
    use dsync::api::Changed;
    use dsync_core::cache::op::Outcome;

    use super::*;

    const SET: Result<Changed, Fault> = Ok(Changed { outcome: Outcome::Set, version: 1 });

    #[test]
    fn an_interrupted_request_has_no_effect_only_if_none_of_its_changes_has() {
        let refused = || Err(Fault::unavailable("no leader"));
        let unknown = || Err(Fault { retryable: false, ..Fault::unknown("no answer") });
        for (results, effect) in [
            (vec![refused(), refused()], Effect::None),
            (vec![SET, refused()], Effect::Unknown),
            (vec![refused(), unknown()], Effect::Unknown),
            (vec![unknown()], Effect::Unknown),
        ] {
            let fault = fail_if_interrupted(CacheReply::Done(results)).unwrap_err();
            assert_eq!((fault.effect, fault.retryable), (effect, true), "{fault}");
        }
    }

    #[test]
    fn a_full_cache_keeps_the_result_of_each_change() {
        let full = Fault { retryable: true, ..Fault::new(Code::LimitReached, "no room") };
        let reply = CacheReply::Done(vec![SET, Err(full)]);
        assert_eq!(fail_if_interrupted(reply.clone()), Ok(reply));
    }
}
