//! Normalizes a script, so that scripts that differ only in their layout have the same text.

/// A normalized script: without comments, `;` and needless spaces, with single quotes, and with
/// commands in lower case.
#[derive(Debug, Default)]
pub(super) struct Words {
    pub(super) text: String,
    /// The pattern that the script passes to `KEYS`, which is left out of `text`.
    pub(super) pattern: Option<String>,
}

fn is_word_char(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// Returns whether `word` has the form of a Lua identifier.
pub(super) fn is_identifier(word: &str) -> bool {
    word.chars().all(is_word_char) && word.starts_with(|first: char| !first.is_ascii_digit())
}

/// Normalizes a script. Returns `None` if it uses syntax that no known script has.
pub(super) fn normalize(script: &[u8]) -> Option<Words> {
    let mut rest = std::str::from_utf8(script).ok()?;
    let mut words = Words::default();
    while let Some(first) = rest.chars().next() {
        let after = rest.get(first.len_utf8()..)?;
        rest = if let Some(comment) = rest.strip_prefix("--") {
            skip_comment(comment)?
        } else if first.is_ascii_whitespace() || first == ';' {
            after
        } else if matches!(first, '\'' | '"') {
            let (string, after) = after.split_once(first)?;
            words.push_string(string)?;
            after
        } else if is_word_char(first) {
            let (word, after) =
                rest.split_at(rest.find(|c| !is_word_char(c)).unwrap_or(rest.len()));
            if words.text.ends_with(is_word_char) {
                words.text.push(' ');
            }
            words.text.push_str(word);
            after
        } else {
            words.text.push(first);
            after
        };
    }
    Some(words)
}

fn skip_comment(comment: &str) -> Option<&str> {
    if comment.starts_with("[[") {
        return Some(comment.split_once("]]")?.1);
    }
    // A `--[=[` comment may also end in the middle of a line, so do not treat it as a line comment.
    if comment.starts_with("[=") {
        return None;
    }
    Some(comment.split_once(['\n', '\r']).map_or("", |(_, after)| after))
}

impl Words {
    fn push_string(&mut self, string: &str) -> Option<()> {
        if string.contains(['\\', '\'', '\n']) {
            return None;
        }
        let string = if self.text.ends_with("call(") {
            string.to_ascii_lowercase()
        } else if self.text.ends_with("call('keys',") {
            self.pattern = Some(string.to_owned());
            String::new()
        } else {
            string.to_owned()
        };
        self.text.extend(["'", &string, "'"]);
        Some(())
    }
}
