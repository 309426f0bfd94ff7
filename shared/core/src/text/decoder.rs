//! Turns bytes into text. Every file, pipe and request body that holds text passes through here.
//!
//! Text is UTF-8, or UTF-16 with a byte order mark, as PowerShell writes it. Anything else is an
//! error, because a guess would silently change names, secrets and jobs.

use encoding_rs::{DecoderResult, Encoding, UTF_8};

/// Why a line is not text. The message never quotes the line, which may hold a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadLine {
    /// The bytes are not valid in the encoding of this name.
    #[error("the line is not {0}")]
    Malformed(&'static str),
    /// UTF-16 without a byte order mark is often valid UTF-8, with a NUL after each letter.
    #[error("the line contains a NUL byte, as binary data and UTF-16 without a byte order mark do")]
    Nul,
    /// Several lines that end in a bare CR would be read as one.
    #[error("the line contains a carriage return without a line feed")]
    CarriageReturn,
    /// The invisible mark would become part of the line's first word.
    #[error("the line begins with a byte order mark, as it does where two files were joined")]
    ByteOrderMark,
}

impl BadLine {
    /// Returns the advice on how to repair the input.
    pub const fn fix(self) -> &'static str {
        match self {
            Self::Malformed(_) | Self::Nul => "save the file as UTF-8",
            Self::CarriageReturn => "save the file with LF or CR LF line endings",
            Self::ByteOrderMark => "save each file as UTF-8 without BOM before joining them",
        }
    }
}

/// Why a whole input is not text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}; {}", cause.fix())]
pub struct NotText {
    /// The number of the first bad line, from 1.
    pub line: usize,
    /// What is wrong with that line.
    pub cause: BadLine,
}

/// Decodes a stream piece by piece. A character may span pieces.
#[derive(Debug)]
pub struct Decoder(encoding_rs::Decoder);

impl Default for Decoder {
    fn default() -> Self {
        // This decoder follows a byte order mark, and removes it.
        Self(UTF_8.new_decoder())
    }
}

impl Decoder {
    /// Decodes the next piece of the stream. Returns the text up to the first error, and that
    /// error. The decoder must not be used after an error, or after the last piece.
    pub fn decode(&mut self, bytes: &[u8], is_last: bool) -> (String, Option<BadLine>) {
        let room = self.0.max_utf8_buffer_length_without_replacement(bytes.len());
        let mut text = String::with_capacity(room.unwrap_or_default());
        let (result, _) = self.0.decode_to_string_without_replacement(bytes, &mut text, is_last);
        if let Some(at) = text.find('\0') {
            text.truncate(at);
            return (text, Some(BadLine::Nul));
        }
        let is_malformed = result != DecoderResult::InputEmpty;
        (text, is_malformed.then(|| BadLine::Malformed(self.0.encoding().name())))
    }
}

/// Decodes a whole input.
///
/// # Errors
/// Returns the first line that cannot be decoded.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    match Decoder::default().decode(bytes, true) {
        (text, None) => Ok(text),
        (text, Some(cause)) => Err(NotText { line: text.matches('\n').count() + 1, cause }),
    }
}

/// Decodes the content of a PEM file.
///
/// # Errors
/// Fails if the file is not text. Windows exports certificates and keys in binary formats by
/// default.
pub fn decode_pem(bytes: &[u8]) -> Result<Vec<u8>, String> {
    decode(bytes)
        .map(String::into_bytes)
        .map_err(|why| format!("{why}, or convert it to PEM if it is in DER or PKCS #12 format"))
}

/// Returns a line without its line ending.
///
/// # Errors
/// Fails if an invisible character would make the line mean something else than it shows.
pub fn line_content(line: &str) -> Result<&str, BadLine> {
    let line = line.trim_end_matches(['\r', '\n']);
    if line.contains('\r') {
        Err(BadLine::CarriageReturn)
    } else if line.starts_with('\u{feff}') {
        Err(BadLine::ByteOrderMark)
    } else {
        Ok(line)
    }
}

/// Returns whether a file begins with a byte order mark, which other programs may not expect.
pub fn has_byte_order_mark(bytes: &[u8]) -> bool {
    Encoding::for_bom(bytes).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_decode_to_the_same_text_in_pieces_of_any_size() {
        let text = "KEY=ü𝄞\u{fffd}\r\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
        let files: [Vec<u8>; 4] =
            [text.into(), marked.as_str().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)];
        for bytes in files {
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
            for size in 1..bytes.len() {
                let mut decoder = Decoder::default();
                let (pieces, errors): (String, Vec<_>) =
                    bytes.chunks(size).map(|piece| decoder.decode(piece, false)).unzip();
                assert_eq!((pieces.as_str(), errors.iter().flatten().next()), (text, None));
            }
        }
    }

    #[test]
    fn undecodable_input_is_an_error_that_names_its_line() {
        for (what, bytes, line, cause) in [
            ("Latin-1", &b"a\nK=\xfc\n"[..], 2, BadLine::Malformed("UTF-8")),
            ("half of a mark", b"\xef\xbb", 1, BadLine::Malformed("UTF-8")),
            ("a lone surrogate", b"\xff\xfe\n\0\x00\xd8a\0", 2, BadLine::Malformed("UTF-16LE")),
            ("truncated UTF-16", b"\xfe\xff\0a\0", 1, BadLine::Malformed("UTF-16BE")),
            ("UTF-16 without a mark", b"a\0\n\0", 1, BadLine::Nul),
            ("UTF-32", b"\xff\xfe\0\0a\0\0\0", 1, BadLine::Nul),
        ] {
            assert_eq!(decode(bytes), Err(NotText { line, cause }), "{what}");
        }
    }
}
