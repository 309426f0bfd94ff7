//! Helpers for text from and for users: decoding, deceptive characters, numbers and formatting.

mod decoder;

pub use decoder::{
    BadLine, Decoder, NotText, decode, decode_pem, has_byte_order_mark, line_content,
};

/// Parses a decimal number such as `2`, `1.5` or `.5`, and multiplies it by `factor`. Uses
/// integers, because floating point would round large values. Returns `None` on overflow too.
pub fn scale_decimal(number: &str, factor: u64) -> Option<u64> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    let digits = || whole.bytes().chain(decimals.bytes());
    if digits().next().is_none() || !digits().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let scaled = |digit: u8| u128::from(digit - b'0') * u128::from(factor);
    let tenths = decimals.bytes().rev().fold(0, |lower, digit| scaled(digit) + lower / 10);
    let whole = whole
        .bytes()
        .try_fold(0_u128, |higher, digit| higher.checked_mul(10)?.checked_add(scaled(digit)))?;
    u64::try_from(whole.checked_add((tenths + 5) / 10)?).ok()
}

/// True for invisible characters that move or hide others: control characters, line ends and
/// direction marks. They can make one text look like another. Characters that join letters, as in
/// Persian and in emoji, are allowed.
pub fn is_deceptive(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{061c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}

/// Shortens `text` to at most `most` bytes by replacing its middle with an ellipsis. Some languages
/// name the cause at the beginning of a traceback, and others at the end.
pub fn abridged(text: &str, most: usize) -> String {
    abridged_keeping_prefix(text, 0, most)
}

/// Like [`abridged`], but keeps at least the first `kept` bytes, which must leave room for the mark.
pub(crate) fn abridged_keeping_prefix(text: &str, kept: usize, most: usize) -> String {
    const MARK: &str = " … ";
    if text.len() <= most {
        return text.to_owned();
    }
    let half = most.saturating_sub(MARK.len()) / 2;
    let head = half.max(kept);
    let tail = half.saturating_sub(kept.saturating_sub(half));
    let head = (0..=head).rev().find_map(|end| text.get(..end));
    let tail = (text.len() - tail..=text.len()).find_map(|begin| text.get(begin..));
    [head, Some(MARK), tail].into_iter().flatten().collect()
}

/// Formats a duration given in milliseconds: `12ms`, `4.6s`, `30s`, `2m5s`, `1h30m`, `3d4h`.
pub fn duration(ms: u64) -> String {
    if ms < 1_000 {
        return format!("{ms}ms");
    }
    if ms < 9_950 {
        let tenths = (ms + 50) / 100;
        return match tenths % 10 {
            0 => format!("{}s", tenths / 10),
            rest => format!("{}.{rest}s", tenths / 10),
        };
    }
    let seconds = ms / 1_000 + u64::from(ms % 1_000 >= 500);
    let two = |big: u64, big_unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{big}{big_unit}"),
        some => format!("{big}{big_unit}{some}{small_unit}"),
    };
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => two(seconds / 60, "m", seconds % 60, "s"),
        3_600..86_400 => two(seconds / 3_600, "h", seconds % 3_600 / 60, "m"),
        _ => two(seconds / 86_400, "d", seconds % 86_400 / 3_600, "h"),
    }
}

/// Formats a size in whole units: "900 B", "12 KiB", "340 MiB".
pub fn bytes(count: u64) -> String {
    match count {
        ..10_240 => format!("{count} B"),
        10_240..10_485_760 => format!("{} KiB", count >> 10),
        _ => format!("{} MiB", count >> 20),
    }
}

/// Formats a count with a singular or plural noun: "1 job", "2 jobs".
pub fn count_with_noun(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Quotes `text` as a single shell word, for commands that users will copy and paste.
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@+,".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    // Backticks delimit the commands in a message, so a name must not contain one.
    format!("'{}'", text.replace('\'', r"'\''").replace('`', r#"'"$(printf '\140')"'"#))
}

/// Formats a `dsctl` command in backticks for use in a message. `names` are shell-quoted, so they
/// may contain arbitrary user input.
pub fn dsctl_command(verb: &str, names: &[&str], flags: &str) -> String {
    let words = names.iter().map(|name| shell_word(name)).collect::<Vec<_>>().join(" ");
    let has_dash = names.iter().any(|name| name.starts_with('-'));
    let parts = if has_dash { [verb, flags, "--", &words] } else { [verb, &words, flags, ""] };
    let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    format!("`dsctl {}`", parts.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abridged_text_keeps_both_ends_and_whole_characters() {
        assert_eq!(abridged("short", 5), "short");
        assert_eq!(abridged(&format!("x{}yz", "é".repeat(50)), 16), "xéé … éyz");
    }

    #[test]
    fn control_and_direction_characters_are_deceptive_but_joiners_are_not() {
        assert!("\u{1b}\n\u{2028}\u{202e}\u{2066}\u{200b}".chars().all(is_deceptive));
        assert!(!"ü می\u{200c}خواهم 👩\u{200d}🚀".chars().any(is_deceptive));
    }
}
