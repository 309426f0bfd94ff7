//! The patterns of `KEYS` and `SCAN`: `*`, `?`, `[a-z]`, `[^a]` and `\`.

/// Returns the literal prefix with which all keys that match `pattern` begin.
pub fn literal_prefix(mut pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    loop {
        match pattern {
            [] | [b'*' | b'?' | b'[', ..] => return prefix,
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                prefix.push(*byte);
                pattern = rest;
            }
        }
    }
}

/// Returns whether `text` matches `pattern`. Only the last `*` is backtracked, so no pattern takes
/// exponential time.
pub fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    let mut star: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            (pattern, star) = (rest, Some((rest, text)));
            continue;
        }
        let Some((byte, after)) = text.split_first() else { return pattern.is_empty() };
        if let Some(rest) = match_element(pattern, *byte) {
            (pattern, text) = (rest, after);
        } else if let Some((rest, [_, later @ ..])) = star {
            (pattern, text, star) = (rest, later, Some((rest, later)));
        } else {
            return false;
        }
    }
}

/// Returns the rest of the pattern if its first element matches `byte`.
fn match_element(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', set @ ..] => match_class(set, byte, false),
        [b'[', set @ ..] => match_class(set, byte, true),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

fn match_class(mut set: &[u8], byte: u8, wanted: bool) -> Option<&[u8]> {
    let mut is_in = false;
    loop {
        let (from, to, rest) = match set {
            [] => return (is_in == wanted).then_some(set),
            [b']', rest @ ..] => return (is_in == wanted).then_some(rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_in |= (*from..=*to).contains(&byte);
        set = rest;
    }
}
