//! Formats encoded messages as text, for golden files that pin the wire format.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Formats bytes as hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap_or_default();
        text
    })
}

/// Parses hexadecimal digits.
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    let pairs = text.as_bytes().chunks(2).map(std::str::from_utf8);
    pairs.map(|pair| u8::from_str_radix(pair.ok()?, 16).ok()).collect()
}

/// Decodes the samples of a snapshot in `tests/recorded`, which has at least one of each variant.
pub fn recorded_samples<T: DeserializeOwned>(snapshot: &str) -> Vec<T> {
    let file =
        crate::source::root().join(format!("tests/recorded/snapshots/recorded__{snapshot}.snap"));
    let text = std::fs::read_to_string(file).expect("the snapshot exists");
    let (_, samples) = text.rsplit_once("---\n").expect("a snapshot has a header");
    let decode = |line: &str| postcard::from_bytes(&unhex(line.split_once(' ')?.1)?).ok();
    samples
        .lines()
        .map(|line| decode(line).unwrap_or_else(|| panic!("cannot decode {line}")))
        .collect()
}

/// Returns one line per sample. Asserts that the samples skip no variant, and that each survives a
/// round trip.
pub fn golden<T>(samples: &[T], variant: impl Fn(&T) -> &'static str) -> String
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    golden_with_gaps(samples, &[], variant)
}

/// Like [`golden`], for an enum that no longer encodes the variant numbers in `retired`.
pub fn golden_with_gaps<T>(
    samples: &[T],
    retired: &[u8],
    variant: impl Fn(&T) -> &'static str,
) -> String
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    let mut text = String::new();
    let mut seen: BTreeSet<u8> = retired.iter().copied().collect();
    for sample in samples {
        let bytes = postcard::to_stdvec(sample).unwrap_or_default();
        assert_eq!(postcard::from_bytes::<T>(&bytes).as_ref(), Ok(sample));
        seen.insert(bytes.first().copied().unwrap_or_default());
        writeln!(text, "{} {}", variant(sample), hex(&bytes)).unwrap_or_default();
    }
    let all: BTreeSet<u8> = (0..=seen.last().copied().unwrap_or_default()).collect();
    assert_eq!(seen, all, "a variant has no sample");
    text
}

/// Names the variant of a value; a new variant does not compile until it is named here, and
/// [`golden`] then asks for its sample.
#[macro_export]
macro_rules! variants {
    ($type:ident: $($variant:ident)+) => {
        |value: &$type| match value { $($type::$variant { .. } => stringify!($variant),)+ }
    };
}
