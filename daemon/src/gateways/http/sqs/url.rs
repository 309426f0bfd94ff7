//! The URLs, names and ARNs of queues.

use dsync_core::protocol::name::Name;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;

use super::error::{Kind, Result};

/// A placeholder account id. dsync has no accounts, but some clients require twelve digits.
pub(super) const ACCOUNT: &str = "000000000000";
/// The characters that are escaped in a queue URL. They include `/`, because some clients use the
/// last path segment as the queue name.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The `QueueUrl` parameter of an SQS request.
#[derive(Debug, Deserialize)]
pub(super) struct QueueUrl(String);

impl QueueUrl {
    /// Returns the queue name from `SCHEME://HOST/ACCOUNT/NAME` or from a bare name. The host and
    /// account are ignored.
    pub(super) fn queue(&self) -> Result<Name> {
        let Some((_, address)) = self.0.split_once("://") else { return name(&self.0) };
        let path = address.split_once('/').map_or("", |(_, path)| path).trim_matches('/');
        let last = path.split_once('/').map_or(path, |(_, rest)| rest);
        let text = percent_decode_str(last).decode_utf8().map_err(|_| {
            Kind::InvalidParameter.with_message("the name in QueueUrl is not UTF-8")
        })?;
        name(&text)
    }
}

/// Parses a queue name, and rejects the names of FIFO queues.
pub(super) fn name(text: &str) -> Result<Name> {
    if text.rsplit_once('.').is_some_and(|(_, ending)| ending == "fifo") {
        return Err(Kind::Unsupported.with_message(
            "dsync has no FIFO queues. To deliver each MessageGroupId in order, one at a time, use a \
             name without .fifo and `dsctl queue limit QUEUE --max-per-group 1`",
        ));
    }
    Ok(Name::parse("queue", text)?)
}

/// Returns the URL of `queue` on `host`.
pub(super) fn format_queue_url(queue: &Name, is_secure: bool, host: &str) -> String {
    let scheme = if is_secure { "https" } else { "http" };
    format!("{scheme}://{host}/{ACCOUNT}/{}", utf8_percent_encode(queue.as_str(), ESCAPED))
}

pub(super) fn arn(queue: &Name) -> String {
    format!("arn:aws:sqs:us-east-1:{ACCOUNT}:{queue}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(url: &str) -> Result<String> {
        QueueUrl(url.to_owned()).queue().map(String::from)
    }

    #[test]
    fn queue_names_round_trip_through_their_urls() {
        for text in ["mails", "web/mails", "50%", "ü?#", "a.b-c_d", "/x/"] {
            assert_eq!(
                queue(&format_queue_url(&name(text).unwrap(), false, "[::1]:9001")).as_deref(),
                Ok(text)
            );
        }
    }

    #[test]
    fn queue_url_accepts_bare_names_and_any_host_or_account() {
        for url in
            ["mails", "http://h/mails", "https://h:1/your-account/mails", "http://h/0/mails/"]
        {
            assert_eq!(queue(url).as_deref(), Ok("mails"), "{url}");
        }
        assert_eq!(queue("http://h/0/web/mails").as_deref(), Ok("web/mails"));
        assert_eq!(queue("http://h/0/a.fifo").unwrap_err().kind, Kind::Unsupported);
        for url in ["", "http://h", "http://h/", "http://h/0/%ff"] {
            assert_eq!(queue(url).unwrap_err().kind, Kind::InvalidParameter, "{url}");
        }
    }
}
