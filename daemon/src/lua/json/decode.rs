//! `cjson.decode`.

use mlua::{Error, MultiValue, Result, Value};

use super::{Settings, Switch, is_too_deep};
use crate::lua::native::Call;

/// The letters that may follow a backslash, and the bytes that they stand for.
pub(super) const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 0x08),
    (b'f', 0x0c),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
];

pub(super) fn decode(call: &Call<'_>) -> Result<MultiValue> {
    if call.arguments.len() != 1 {
        return Err(call.bad_argument(1, "expected 1 argument"));
    }
    let text = call.bytes(1)?;
    let settings = call.meter.context.run().json;
    let mut decoder = Decoder { call, settings, length: text.len(), rest: &text, start: 0 };
    let first = decoder.token()?;
    let value = decoder.value(first, 0)?;
    decoder.expect(&Token::End, "the end")?;
    call.returns(value)
}

#[derive(Debug, PartialEq)]
enum Token {
    Punctuation(u8),
    Scalar(Value),
    /// Bad input, and what is wrong with it.
    Invalid(&'static str),
    End,
}

impl Token {
    /// Returns the name of the token in cjson's messages.
    fn name(&self) -> &'static str {
        match self {
            Self::Punctuation(b'{') => "T_OBJ_BEGIN",
            Self::Punctuation(b'}') => "T_OBJ_END",
            Self::Punctuation(b'[') => "T_ARR_BEGIN",
            Self::Punctuation(b']') => "T_ARR_END",
            Self::Punctuation(b':') => "T_COLON",
            Self::Punctuation(_) => "T_COMMA",
            Self::Scalar(Value::String(_)) => "T_STRING",
            Self::Scalar(Value::Number(_)) => "T_NUMBER",
            Self::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Self::Scalar(_) => "T_NULL",
            Self::Invalid(why) => why,
            Self::End => "T_END",
        }
    }
}

struct Decoder<'a> {
    call: &'a Call<'a>,
    settings: Settings,
    length: usize,
    rest: &'a [u8],
    /// The offset of the last token, or of the mistake in it.
    start: usize,
}

impl Decoder<'_> {
    fn unexpected(&self, expected: &str, found: &Token) -> Error {
        let (found, position) = (found.name(), self.start + 1);
        Error::runtime(format!("Expected {expected} but found {found} at character {position}"))
    }

    fn expect(&mut self, expected: &Token, name: &str) -> Result<()> {
        let token = self.token()?;
        if token == *expected { Ok(()) } else { Err(self.unexpected(name, &token)) }
    }

    fn value(&mut self, first: Token, depth: usize) -> Result<Value> {
        match first {
            Token::Scalar(value) => Ok(value),
            Token::Punctuation(b'[') => self.table(b']', depth + 1),
            Token::Punctuation(b'{') => self.table(b'}', depth + 1),
            Token::Punctuation(_) | Token::Invalid(_) | Token::End => {
                Err(self.unexpected("value", &first))
            }
        }
    }

    fn table(&mut self, close: u8, depth: usize) -> Result<Value> {
        if is_too_deep(depth, self.settings.decode_depth) {
            let position = self.start + 1;
            return Err(Error::runtime(format!(
                "Found too many nested data structures ({depth}) at character {position}"
            )));
        }
        let table = self.call.lua.create_table()?;
        let mut token = self.token()?;
        if token == Token::Punctuation(close) {
            return Ok(Value::Table(table));
        }
        for index in 1.. {
            if close == b']' {
                table.raw_seti(index, self.value(token, depth)?)?;
            } else if let Token::Scalar(name @ Value::String(_)) = token {
                self.expect(&Token::Punctuation(b':'), "colon")?;
                let first = self.token()?;
                table.raw_set(name, self.value(first, depth)?)?;
            } else {
                return Err(self.unexpected("object key string", &token));
            }
            let separator = self.token()?;
            if separator == Token::Punctuation(close) {
                break;
            } else if separator != Token::Punctuation(b',') {
                let expected =
                    if close == b']' { "comma or array end" } else { "comma or object end" };
                return Err(self.unexpected(expected, &separator));
            }
            token = self.token()?;
        }
        Ok(Value::Table(table))
    }

    fn token(&mut self) -> Result<Token> {
        self.call.meter.value()?;
        while let [b' ' | b'\t' | b'\n' | b'\r', rest @ ..] = self.rest {
            self.call.meter.work(1)?;
            self.rest = rest;
        }
        self.start = self.length - self.rest.len();
        let (token, rest) = match self.rest {
            [] | [0, ..] => return Ok(Token::End),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), rest @ ..] => {
                (Token::Punctuation(*byte), rest)
            }
            [b't', b'r', b'u', b'e', rest @ ..] => (Token::Scalar(Value::Boolean(true)), rest),
            [b'f', b'a', b'l', b's', b'e', rest @ ..] => {
                (Token::Scalar(Value::Boolean(false)), rest)
            }
            [b'n', b'u', b'l', b'l', rest @ ..] => (Token::Scalar(Value::NULL), rest),
            [b'"', rest @ ..] => {
                self.rest = rest;
                return self.string();
            }
            [first, ..] => return self.number(*first),
        };
        self.rest = rest;
        Ok(token)
    }

    /// Like cjson, accepts all that C's `strtod` does, unless the script has turned that off.
    fn number(&mut self, first: u8) -> Result<Token> {
        let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let (word, rest) = self.rest.split_at(self.rest.iter().take_while(is_part).count());
        let unsigned = word.strip_prefix(b"-").unwrap_or(word);
        let is_standard = unsigned.first().is_some_and(u8::is_ascii_digit)
            && !matches!(unsigned, [b'0', b'0'..=b'9' | b'x' | b'X', ..]);
        let is_allowed =
            is_standard || (self.settings.decode_invalid == Switch::On && first != b'.');
        let number = match str::from_utf8(word).map(str::parse) {
            Ok(Ok(number)) => Some(number),
            _ => self.call.lua.coerce_number(self.call.string(word)?)?,
        };
        self.call.meter.work(word.len())?;
        self.rest = rest;
        Ok(match number {
            Some(number) if is_allowed => Token::Scalar(Value::Number(number)),
            _ if first == b'-' || first.is_ascii_digit() => Token::Invalid("invalid number"),
            _ => Token::Invalid("invalid token"),
        })
    }

    fn string(&mut self) -> Result<Token> {
        let mut text = Vec::new();
        let why = loop {
            let length = memchr::memchr3(b'"', b'\\', 0, self.rest).unwrap_or(self.rest.len());
            let (plain, rest) = self.rest.split_at(length);
            self.call.meter.append(&mut text, plain)?;
            self.rest = rest;
            self.rest = match rest {
                [b'"', rest @ ..] => {
                    self.rest = rest;
                    return self.call.string(&text).map(Token::Scalar);
                }
                [b'\\', b'u', ..] => {
                    let Some((character, rest)) = unicode_escape(rest) else {
                        break "invalid unicode escape code";
                    };
                    text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    rest
                }
                [b'\\', rest @ ..] => {
                    let escape = ESCAPES.iter().find(|(letter, _)| rest.first() == Some(letter));
                    let Some((_, byte)) = escape else { break "invalid escape code" };
                    text.push(*byte);
                    rest.split_at(1).1
                }
                _ => break "unexpected end of string",
            };
        };
        self.start = self.length - self.rest.len();
        Ok(Token::Invalid(why))
    }
}

/// Reads one `\uXXXX`, or two if they form a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<(char, &[u8])> {
    fn unit(text: &[u8]) -> Option<(u32, &[u8])> {
        let (digits, rest) = text.strip_prefix(b"\\u")?.split_at_checked(4)?;
        let add = |sum: u32, digit: &u8| Some(sum * 16 + char::from(*digit).to_digit(16)?);
        Some((digits.iter().try_fold(0, add)?, rest))
    }
    let (high, rest) = unit(text)?;
    if !(0xd800..0xdc00).contains(&high) {
        return Some((char::from_u32(high)?, rest));
    }
    let (low, rest) = unit(rest).filter(|(low, _)| (0xdc00..0xe000).contains(low))?;
    Some((char::from_u32(0x1_0000 + ((high - 0xd800) << 10) + (low - 0xdc00))?, rest))
}
