//! Lua's patterns. The original matcher can backtrack for hours without being interrupted.

use std::ops::Range;

use mlua::{Error, Result};

use super::limits::{DEPTH_MAX, Meter};

/// The maximum number of captures, as in Lua.
const CAPTURES_MAX: usize = 32;

/// What a pair of parentheses has captured.
#[derive(Debug, Clone)]
pub(super) enum Capture {
    /// The offset of an empty capture, `()`.
    Position(usize),
    /// The start of a capture that is not closed yet.
    Open(usize),
    /// A part of the text.
    Text(Range<usize>),
}

/// Searches one text for one pattern.
#[derive(Debug)]
pub(super) struct Matcher<'a> {
    meter: &'a Meter<'a>,
    text: &'a [u8],
    pattern: &'a [u8],
    pub(super) is_anchored: bool,
    /// The captures of the last match.
    pub(super) captures: Vec<Capture>,
}

impl<'a> Matcher<'a> {
    /// Unless `may_anchor` is set, a leading `^` is an ordinary character, as in `gmatch`.
    pub(super) fn new(
        meter: &'a Meter<'a>,
        text: &'a [u8],
        pattern: &'a [u8],
        may_anchor: bool,
    ) -> Self {
        // Patterns are C strings in Lua 5.1.
        let (pattern, _) = pattern.split_at(memchr::memchr(0, pattern).unwrap_or(pattern.len()));
        let rest = pattern.strip_prefix(b"^").filter(|_| may_anchor);
        let (pattern, is_anchored) = (rest.unwrap_or(pattern), rest.is_some());
        Self { meter, text, pattern, is_anchored, captures: Vec::new() }
    }

    /// Returns the first match that starts at or after `from`.
    pub(super) fn find(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        for start in from..=self.text.len() {
            self.captures.clear();
            if let Some(end) = self.match_at(start, self.pattern, 0)? {
                return Ok(Some(start..end));
            }
            if self.is_anchored {
                break;
            }
        }
        Ok(None)
    }

    /// Returns the end of a match of `pattern` that starts at `at`.
    fn match_at(
        &mut self,
        mut at: usize,
        mut pattern: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if depth > DEPTH_MAX {
            return Err(Error::runtime("pattern too complex"));
        }
        loop {
            self.meter.work(4)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(Error::runtime("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => self.frontier(at, rest)?,
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match self.split_item(pattern)? {
                    (item, [b'?', rest @ ..]) => {
                        if self.accepts(item, at)?
                            && let Some(end) = self.match_at(at + 1, rest, depth + 1)?
                        {
                            return Ok(Some(end));
                        }
                        (Some(at), rest)
                    }
                    (item, [b'*', rest @ ..]) => return self.longest(item, at, 0, rest, depth),
                    (item, [b'+', rest @ ..]) => return self.longest(item, at, 1, rest, depth),
                    (item, [b'-', rest @ ..]) => return self.shortest(item, at, rest, depth),
                    (item, rest) => (self.accepts(item, at)?.then_some(at + 1), rest),
                },
            };
            let Some(next) = next else { return Ok(None) };
            (at, pattern) = (next, rest);
        }
    }

    /// Splits off the first character, class or set.
    fn split_item<'p>(&self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8])> {
        let length = match pattern {
            [b'%'] => return Err(Error::runtime("malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            [b'[', rest @ ..] => {
                // The first member of a set may be a `]`.
                let mut end = if rest.starts_with(b"^") { 2 } else { 1 };
                loop {
                    self.meter.work(1)?;
                    end += match pattern.get(end) {
                        None => return Err(Error::runtime("malformed pattern (missing ']')")),
                        Some(b'%') => 2,
                        Some(_) => 1,
                    };
                    if pattern.get(end) == Some(&b']') {
                        break end + 1;
                    }
                }
            }
            _ => 1,
        };
        Ok(pattern.split_at(length))
    }

    fn accepts(&self, item: &[u8], at: usize) -> Result<bool> {
        self.meter.work(item.len())?;
        Ok(self.text.get(at).is_some_and(|byte| item_contains(item, *byte)))
    }

    fn longest(
        &mut self,
        item: &[u8],
        at: usize,
        least: usize,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut last = at;
        while self.accepts(item, last)? {
            last += 1;
        }
        for next in (at + least..=last).rev() {
            if let Some(end) = self.match_at(next, rest, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(
        &mut self,
        item: &[u8],
        mut at: usize,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        loop {
            let end = self.match_at(at, rest, depth + 1)?;
            if end.is_some() || !self.accepts(item, at)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(
        &mut self,
        capture: Capture,
        at: usize,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return Err(Error::runtime("too many captures"));
        }
        self.captures.push(capture);
        let end = self.match_at(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Result<Option<usize>> {
        let innermost = self.captures.iter_mut().enumerate().rev().find_map(|(index, capture)| {
            let Capture::Open(start) = *capture else { return None };
            *capture = Capture::Text(start..at);
            Some((index, start))
        });
        let (index, start) = innermost.ok_or_else(|| Error::runtime("invalid pattern capture"))?;
        let end = self.match_at(at, rest, depth + 1)?;
        if let (None, Some(capture)) = (end, self.captures.get_mut(index)) {
            *capture = Capture::Open(start);
        }
        Ok(end)
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1_usize;
        for (index, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.meter.work(1)?;
            if *byte == close {
                level -= 1;
                if level == 0 {
                    return Ok(Some(index + 1));
                }
            } else if *byte == open {
                level += 1;
            }
        }
        Ok(None)
    }

    fn frontier<'p>(&self, at: usize, pattern: &'p [u8]) -> Result<(Option<usize>, &'p [u8])> {
        if !pattern.starts_with(b"[") {
            return Err(Error::runtime("missing '[' after '%f' in pattern"));
        }
        let (set, rest) = self.split_item(pattern)?;
        let contains = |at: Option<usize>| {
            item_contains(set, at.and_then(|at| self.text.get(at)).copied().unwrap_or(0))
        };
        Ok(((!contains(at.checked_sub(1)) && contains(Some(at))).then_some(at), rest))
    }

    fn back_reference(&self, at: usize, digit: u8) -> Result<Option<usize>> {
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))) {
            Some(Capture::Text(range)) => {
                self.meter.work(range.len())?;
                let end = at + range.len();
                Ok((self.text.get(at..end) == self.text.get(range.clone())).then_some(end))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(Error::runtime("invalid capture index")),
        }
    }
}

fn item_contains(item: &[u8], byte: u8) -> bool {
    match item {
        [b'.'] => true,
        [b'%', class] => class_contains(*class, byte),
        [b'[', b'^', members @ .., b']'] => !set_contains(members, byte),
        [b'[', members @ .., b']'] => set_contains(members, byte),
        _ => item == [byte],
    }
}

fn set_contains(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (found, rest) = match members {
            [] => return false,
            [b'%', class, rest @ ..] => (class_contains(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if found {
            return true;
        }
        members = rest;
    }
}

fn class_contains(class: u8, byte: u8) -> bool {
    let found = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    found != class.is_ascii_uppercase()
}
