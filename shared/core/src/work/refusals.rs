//! Tracks the requests that a node refuses. Many clients swallow such errors, so repeated refusals
//! are reported as a finding.

use std::collections::BTreeMap;

use crate::Code;
use crate::logs::{mask, mask_tokens};
use crate::problem::{CheckId, Explanation, Problem};
use crate::text::{abridged, duration};

/// The id of the doctor check that reports repeated refusals.
pub const REFUSED: CheckId = CheckId::ClientsRefused;
/// Maximum number of distinct kinds of refusal that a node tracks.
const TRACKED_MAX: usize = 64;
/// Maximum number of kinds of refusal that a node reports.
const REPORTED_MAX: usize = 5;
/// Refusals of one kind are reported once there are `BURST_COUNT` of them, or `SUSTAINED_COUNT`
/// that span at least `SUSTAINED_MS`. Anything less could be a typing mistake.
const BURST_COUNT: u64 = 20;
const SUSTAINED_COUNT: u64 = 5;
const SUSTAINED_MS: u64 = 10_000;
/// Minimum time without a refusal before a finding clears. That time must also reach about three
/// times the average interval between refusals.
const QUIET_MS: u64 = 60_000;
/// How long a series of refusals is kept after its most recent refusal.
const EXPIRY_MS: u64 = 20 * 60_000;
/// Maximum size of each stored string, since untrusted clients control the content.
const TEXT_MAX: usize = 240;

/// A request that the node refused.
#[derive(Debug, Clone, Copy)]
pub struct Refused<'a> {
    /// The protocol of the request: `dsync`, `http`, `sqs` or `resp`. The value `connection` means
    /// that the connection itself was refused.
    pub protocol: &'static str,
    pub code: Code,
    /// The command or route, without names and values.
    pub asked: &'a str,
    /// The lock or queue. Cache keys are left out, because they may be secret.
    pub name: Option<&'a str>,
    pub why: &'a str,
    /// The change that would get the request accepted, if known.
    pub fix: Option<&'a str>,
}

#[derive(Debug, Default)]
struct Series {
    count: u64,
    first_ms: u64,
    last_ms: u64,
    /// The client, the reason and the fix of the most recent refusal.
    texts: [String; 3],
    name: Option<String>,
    has_other_names: bool,
}

impl Series {
    fn is_recurring(&self, now: u64) -> bool {
        let span = self.last_ms - self.first_ms;
        (self.count >= BURST_COUNT || self.count >= SUSTAINED_COUNT && span >= SUSTAINED_MS)
            && self.is_recent(now, QUIET_MS)
    }

    /// Returns whether the last refusal is younger than `least_ms`, or than three usual intervals.
    fn is_recent(&self, now: u64, least_ms: u64) -> bool {
        let span = self.last_ms - self.first_ms;
        now.saturating_sub(self.last_ms) < least_ms.max(3 * span / self.count)
    }
}

/// Removes quoted input from an error message, because it may be a value or a password. For HTTP, a
/// single short word is kept, because it is a parameter name or a host.
fn redact_quoted_input(why: &str, protocol: &str) -> String {
    const WORD_MAX: usize = 32;
    let opens = |(at, _): &(usize, &str)| {
        !why.get(..*at).is_some_and(|it| it.ends_with(char::is_alphabetic))
    };
    let Some((at, quote)) = why.match_indices(['"', '\'']).find(opens) else {
        return why.to_owned();
    };
    let (before, rest) = why.split_at(at + 1);
    let (input, after) = rest.rsplit_once(quote).unwrap_or((rest, ""));
    let name = input.trim_end_matches(|c: char| c.is_ascii_digit()).trim_end_matches(':');
    let is_word = protocol == "http"
        && input.len() <= WORD_MAX
        && name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    if is_word { why.to_owned() } else { format!("{before}…{quote}{after}") }
}

/// Counts the requests that a node has refused.
#[derive(Debug, Default)]
pub struct RefusalLog {
    series: BTreeMap<(&'static str, &'static str, String), Series>,
    /// The number of refusals since the node started, by protocol and error code.
    pub totals: BTreeMap<(&'static str, &'static str), u64>,
}

impl RefusalLog {
    /// Records a refused request from the client `who`.
    pub fn record(&mut self, now: u64, who: &str, refused: Refused<'_>) {
        let Refused { protocol, code, asked, name, why, fix } = refused;
        *self.totals.entry((protocol, code.as_str())).or_default() += 1;
        self.series.retain(|_, series| series.last_ms + EXPIRY_MS > now);
        // Mask before truncating, because a truncated secret would not be recognised.
        let shown = |text: &str| abridged(&mask(text), TEXT_MAX);
        let key = (protocol, code.as_str(), shown(asked));
        if self.series.len() >= TRACKED_MAX && !self.series.contains_key(&key) {
            let least =
                self.series.iter().min_by_key(|(_, one)| (one.is_recurring(now), one.last_ms));
            if let Some(least) = least.map(|(key, _)| key.clone()) {
                self.series.remove(&least);
            }
        }
        let series = self.series.entry(key).or_default();
        // Reset a series that has ended. Otherwise a single new refusal would revive the finding.
        if series.count == 0
            || series.count >= SUSTAINED_COUNT
                && !series.is_recurring(now)
                && now >= series.last_ms + QUIET_MS
        {
            *series = Series { first_ms: now, ..Series::default() };
        }
        (series.count, series.last_ms) = (series.count + 1, now.max(series.last_ms));
        let fix = abridged(
            &mask_tokens(fix.unwrap_or("fix the client that sends these requests")),
            TEXT_MAX,
        );
        series.texts = [shown(who), shown(&redact_quoted_input(why, protocol)), fix];
        let name = name.map(shown);
        series.has_other_names |= series.name.is_some() && series.name != name;
        series.name = name;
    }

    /// Returns warnings for the refusals that keep recurring, most frequent first.
    pub fn problems(&self, now: u64) -> Vec<Problem> {
        let mut lasting: Vec<_> =
            self.series.iter().filter(|(_, one)| one.is_recurring(now)).collect();
        lasting.sort_by_key(|(_, series)| std::cmp::Reverse(series.count));
        let problems =
            lasting.into_iter().take(REPORTED_MAX).map(|((protocol, _, asked), series)| {
                let Series { count, first_ms, last_ms, texts: [who, why, fix], name, .. } = series;
                let others = if series.has_other_names { " and others" } else { "" };
                let name = name.as_ref().map_or_default(|name| format!(" for {name}{others}"));
                let ago = duration(now.saturating_sub(*last_ms));
                // An operator who has just fixed the cause must not conclude that the fix failed.
                let verb = if series.is_recent(now, SUSTAINED_MS) {
                    "keeps being refused"
                } else {
                    "was refused until a moment ago"
                };
                let what = Explanation::new(format!("{asked}{name} from {who} {verb}: {why}"))
                    .detail(&format!("{count} times ({protocol}), last {ago} ago"));
                let since_ms = now.saturating_sub(*first_ms);
                Problem { since_ms, ..Problem::warning(REFUSED, what.fix(fix.as_str())) }
            });
        problems.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::redact_quoted_input;

    #[test]
    fn redaction_keeps_host_names_and_hides_header_values() {
        assert_eq!(redact_quoted_input("no 'web.local:80' here", "http"), "no 'web.local:80' here");
        assert_eq!(redact_quoted_input("no 'X-Key:hunter9' here", "http"), "no '…' here");
    }
}
