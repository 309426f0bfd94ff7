//! Whom a node refuses, and why. Many programs swallow such errors, so what keeps happening is a finding.

use std::collections::BTreeMap;

use crate::Code;
use crate::doctor::{Explanation, Problem};
use crate::logs::{mask, mask_tokens};
use crate::text::{abridged, duration};

/// The check of the doctor.
pub const REFUSED: &str = "DS-WORK-007";
/// Kinds of refusals that a node remembers, and that it reports.
const KEPT: usize = 64;
const REPORTED: usize = 5;
/// So many within seconds are no typing error; nor are a few that go on for a while.
const BURST: u64 = 20;
const FEW: u64 = 5;
const WHILE_MS: u64 = 10_000;
/// A finding ends when three refusals in a row have not come, but not sooner than this.
const QUIET_MS: u64 = 60_000;
/// After so long without one, counting begins anew.
const FORGOTTEN_MS: u64 = 20 * 60_000;
/// Maximum size of each text: strangers choose them.
const TEXT_MAX: usize = 240;

/// One refusal.
#[derive(Debug, Clone, Copy)]
pub struct Refused<'a> {
    /// `dsync`, `http`, `sqs` or `resp`; `connection` if it did not get that far.
    pub protocol: &'static str,
    pub code: Code,
    /// The command or route, without names and values.
    pub asked: &'a str,
    /// The lock or queue. Cache keys are left out, because they may be secret.
    pub name: Option<&'a str>,
    pub why: &'a str,
    /// What would let it in, if that is known.
    pub fix: Option<&'a str>,
}

#[derive(Debug, Default)]
struct Series {
    count: u64,
    first_ms: u64,
    last_ms: u64,
    /// Of the last one: who, why, and the fix.
    texts: [String; 3],
    name: Option<String>,
    has_other_names: bool,
}

impl Series {
    fn goes_on(&self, now: u64) -> bool {
        let span = self.last_ms - self.first_ms;
        (self.count >= BURST || self.count >= FEW && span >= WHILE_MS)
            && now.saturating_sub(self.last_ms) < QUIET_MS.max(3 * span / self.count)
    }
}

/// An error without the input that it quotes, which may be a value or a password. Of HTTP, one short word stays: that
/// is a parameter or a host.
fn without_input(why: &str, protocol: &str) -> String {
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

/// The refusals of a node.
#[derive(Debug, Default)]
pub struct RefusalLog {
    series: BTreeMap<(&'static str, &'static str, String), Series>,
    /// Since the start, by protocol and code.
    pub totals: BTreeMap<(&'static str, &'static str), u64>,
}

impl RefusalLog {
    /// Counts a refusal of `who`.
    pub fn note(&mut self, now: u64, who: &str, refused: Refused<'_>) {
        let Refused { protocol, code, asked, name, why, fix } = refused;
        *self.totals.entry((protocol, code.as_str())).or_default() += 1;
        self.series.retain(|_, series| series.last_ms + FORGOTTEN_MS > now);
        // Masked first: half a secret would not be recognised.
        let shown = |text: &str| abridged(&mask(text), TEXT_MAX);
        let key = (protocol, code.as_str(), shown(asked));
        if self.series.len() >= KEPT && !self.series.contains_key(&key) {
            let least = self.series.iter().min_by_key(|(_, one)| (one.goes_on(now), one.last_ms));
            if let Some(least) = least.map(|(key, _)| key.clone()) {
                self.series.remove(&least);
            }
        }
        let series = self.series.entry(key).or_default();
        // A flood that is over does not make the next single mistake a finding.
        if series.count == 0
            || series.count >= FEW && !series.goes_on(now) && now >= series.last_ms + QUIET_MS
        {
            *series = Series { first_ms: now, ..Series::default() };
        }
        (series.count, series.last_ms) = (series.count + 1, now.max(series.last_ms));
        let fix = abridged(&mask_tokens(fix.unwrap_or("correct that client")), TEXT_MAX);
        series.texts = [shown(who), shown(&without_input(why, protocol)), fix];
        let name = name.map(shown);
        series.has_other_names |= series.name.is_some() && series.name != name;
        series.name = name;
    }

    /// What keeps happening, the most frequent first.
    pub fn problems(&self, now: u64) -> Vec<Problem> {
        let mut lasting: Vec<_> = self.series.iter().filter(|(_, one)| one.goes_on(now)).collect();
        lasting.sort_by_key(|(_, series)| std::cmp::Reverse(series.count));
        let problems = lasting.into_iter().take(REPORTED).map(|((protocol, _, asked), series)| {
            let Series { count, first_ms, last_ms, texts: [who, why, fix], name, .. } = series;
            let others = if series.has_other_names { " and others" } else { "" };
            let name = name.as_ref().map(|name| format!(" for {name}{others}")).unwrap_or_default();
            let ago = duration(now.saturating_sub(*last_ms));
            let what =
                Explanation::new(format!("{asked}{name} from {who} keeps being refused: {why}"))
                    .detail(&format!("{count} times ({protocol}), last {ago} ago"));
            let since_ms = now.saturating_sub(*first_ms);
            Problem { since_ms, ..Problem::warning(REFUSED, what.fix(fix.as_str())) }
        });
        problems.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::without_input;

    #[test]
    fn a_host_is_shown_and_the_value_of_a_header_is_not() {
        assert_eq!(without_input("no 'web.local:80' here", "http"), "no 'web.local:80' here");
        assert_eq!(without_input("no 'X-Key:hunter9' here", "http"), "no '…' here");
    }
}
