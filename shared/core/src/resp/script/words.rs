//! Reduces a script to its words, so that texts which differ only in their layout are the same.

/// A script without comments, `;` and needless spaces, with one kind of quotes and with commands in lower case.
#[derive(Debug, Default)]
pub(super) struct Words {
    pub(super) text: String,
    /// The pattern that it gives to `KEYS`, which is left out of the text.
    pub(super) pattern: Option<String>,
}

fn is_of_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// Returns whether `word` has the form of a Lua identifier.
pub(super) fn is_identifier(word: &str) -> bool {
    word.chars().all(is_of_word) && word.starts_with(|first: char| !first.is_ascii_digit())
}

/// `None`: it has a form that no known script has.
pub(super) fn of(script: &[u8]) -> Option<Words> {
    let mut rest = std::str::from_utf8(script).ok()?;
    let mut words = Words::default();
    while let Some(first) = rest.chars().next() {
        let after = rest.get(first.len_utf8()..)?;
        rest = if let Some(comment) = rest.strip_prefix("--") {
            after_comment(comment)?
        } else if first.is_ascii_whitespace() || first == ';' {
            after
        } else if matches!(first, '\'' | '"') {
            let (string, after) = after.split_once(first)?;
            words.string(string)?;
            after
        } else if is_of_word(first) {
            let (word, after) = rest.split_at(rest.find(|c| !is_of_word(c)).unwrap_or(rest.len()));
            if words.text.ends_with(is_of_word) {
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

fn after_comment(comment: &str) -> Option<&str> {
    if comment.starts_with("[[") {
        return Some(comment.split_once("]]")?.1);
    }
    // Such a comment may end within a line, too.
    if comment.starts_with("[=") {
        return None;
    }
    Some(comment.split_once(['\n', '\r']).map_or("", |(_, after)| after))
}

impl Words {
    fn string(&mut self, string: &str) -> Option<()> {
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
