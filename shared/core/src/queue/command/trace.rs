//! The W3C trace context, which a push carries from its producer to the job's consumer.
//!
//! The context is not part of the request: a retry usually has a new span. So it travels beside the
//! jobs, and becomes two job headers only after the request's fingerprint has been taken.

use serde::{Deserialize, Serialize};

use super::{Command, NewJob, Push};
use crate::queue::{BATCH_BYTES_MAX, HEADERS_MAX};

/// The HTTP header and the job header that identify the producer's span.
pub const TRACEPARENT_HEADER: &str = "traceparent";
/// The HTTP header and the job header with the data of tracing vendors.
pub const TRACESTATE_HEADER: &str = "tracestate";

/// The `tracestate` length that the standard requires systems to propagate. Longer values are
/// dropped.
const STATE_BYTES_MAX: usize = 512;

/// A valid trace context.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceContext {
    parent: String,
    /// The value of `tracestate`, or empty if there is none.
    state: String,
}

impl TraceContext {
    /// Returns `None` if `parent` is not valid, in which case the standard says to ignore both.
    pub fn parse(parent: &str, state: &str) -> Option<Self> {
        let is_hex = |field: &str, length| {
            field.len() == length && field.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
        };
        let is_id =
            |field: &str, length| is_hex(field, length) && field.bytes().any(|it| it != b'0');
        let mut fields = parent.split('-');
        let (version, trace, span, flags) =
            (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
        // Later versions may have more fields, and are passed on as version 00.
        let is_known = version != "ff" && (version != "00" || fields.next().is_none());
        let is_valid = is_known
            && is_hex(version, 2)
            && is_id(trace, 32)
            && is_id(span, 16)
            && is_hex(flags, 2);
        let state = if state.len() <= STATE_BYTES_MAX { state } else { "" };
        is_valid
            .then(|| Self { parent: format!("00-{trace}-{span}-{flags}"), state: state.to_owned() })
    }

    fn headers(self) -> Vec<(String, String)> {
        let all = [(TRACEPARENT_HEADER, self.parent), (TRACESTATE_HEADER, self.state)];
        let present = all.into_iter().filter(|(_, value)| !value.is_empty());
        present.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// Returns whether a job header belongs to a trace context.
pub fn is_trace_header(name: &str) -> bool {
    name == TRACEPARENT_HEADER || name == TRACESTATE_HEADER
}

fn size_of_headers(headers: &[(String, String)]) -> usize {
    headers.iter().map(|(name, value)| name.len() + value.len()).sum()
}

impl Push {
    /// Adds the context to each job that has none of its own. A trace must not get a push refused,
    /// so it is left out where it would exceed a size limit.
    fn move_trace_into_headers(&mut self) {
        let Some(added) = self.trace.take().map(|trace| trace.headers()) else { return };
        let size = |job: &NewJob| job.payload.len() + size_of_headers(&job.headers);
        let mut total: usize = self.jobs.iter().map(size).sum();
        let more = size_of_headers(&added);
        for NewJob { headers, .. } in &mut self.jobs {
            let fits =
                size_of_headers(headers) + more <= HEADERS_MAX && total + more <= BATCH_BYTES_MAX;
            if fits && !headers.iter().any(|(name, _)| is_trace_header(name)) {
                headers.extend_from_slice(&added);
                total += more;
            }
        }
    }
}

impl Command {
    /// Attaches the producer's trace context to a push. Other commands are unchanged.
    #[doc(hidden)]
    pub fn set_trace(&mut self, trace: &TraceContext) {
        if let Self::Push(push) = self {
            push.trace = Some(Box::new(trace.clone()));
        }
    }

    /// Turns the trace context of a push into headers of its jobs. Call this after
    /// [`Command::once`], and before a store gets the command.
    #[doc(hidden)]
    pub fn move_trace_into_headers(&mut self) {
        if let Self::Once { command, .. } = self {
            command.move_trace_into_headers();
        } else if let Self::Push(push) = self {
            push.move_trace_into_headers();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::name::Name;

    const TRACE: &str = "0123456789abcdef0123456789abcdef";

    fn traced_push(jobs: Vec<NewJob>, span: u64) -> Command {
        let mut command = Command::push(jobs);
        let trace = TraceContext::parse(&format!("00-{TRACE}-{span:016x}-01"), "a=b").unwrap();
        command.set_trace(&trace);
        command
    }

    fn header_counts(mut command: Command) -> Vec<usize> {
        command.move_trace_into_headers();
        assert_eq!(crate::queue::check::check(&command), Ok(()));
        let Command::Push(push) = command else { panic!("not a push") };
        push.jobs.iter().map(|one| one.headers.len()).collect()
    }

    #[test]
    fn invalid_traceparent_is_ignored() {
        let is_valid = |parent: &str| TraceContext::parse(parent, "").is_some();
        assert!(is_valid(&format!("01-{TRACE}-00000000000000a1-01-more")));
        for bad in [
            "00-T-00000000000000a1-01-more",
            "ff-T-00000000000000a1-01",
            "00-T-0000000000000000-01",
            "00-T-00000000000000A1-01",
            "00-T-a1-01",
            "",
        ] {
            assert!(!is_valid(&bad.replace('T', TRACE)), "{bad}");
        }
    }

    #[test]
    fn trace_context_does_not_change_the_request_key() {
        let key = |command: Command| {
            let Command::Once { key, .. } = command.once(&Name::parse("queue", "q").unwrap(), 7)
            else {
                panic!("a push has a key")
            };
            key
        };
        let job = || vec![NewJob::numbered(1)];
        assert_eq!(key(traced_push(job(), 1)), key(traced_push(job(), 2)));
        assert_eq!(key(traced_push(job(), 1)), key(Command::push(job())));
    }

    #[test]
    fn trace_headers_are_skipped_if_already_present_or_over_a_size_limit() {
        let with_header = |number, name: &str, bytes| NewJob {
            headers: vec![(name.to_owned(), "x".repeat(bytes))],
            ..NewJob::numbered(number)
        };
        let jobs = vec![
            NewJob::numbered(1),
            with_header(2, TRACEPARENT_HEADER, 55),
            with_header(3, "a", HEADERS_MAX - 1),
        ];
        assert_eq!(header_counts(traced_push(jobs, 1)), [2, 1, 1]);
        let large = |number| NewJob {
            payload: vec![0; BATCH_BYTES_MAX / 2 - 50],
            ..NewJob::numbered(number)
        };
        assert_eq!(header_counts(traced_push(vec![large(1), large(2)], 1)), [2, 0]);
    }
}
