//! Converts between SQS message attributes and the headers of a job.
//!
//! Each attribute is stored in a header of the same name, so that other consumers can read it.
//! Binary values are encoded in base64. An additional header lists the types other than `String`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};

use super::error::{Kind, Result};

/// The prefix of the headers that are reserved for dsync.
const RESERVED: &str = "dsync-";
/// The job header that stores, as a JSON object, the type of each attribute that is not a `String`.
const TYPES_HEADER: &str = "dsync-sqs-types";
/// The job header that stores the `AWSTraceHeader` system attribute.
pub(super) const TRACE_HEADER: &str = "dsync-sqs-trace";
/// The job header that stores the `SentTimestamp` system attribute. A queue only knows a job's age,
/// and a timestamp computed from the age would differ between deliveries.
pub(super) const SENT_HEADER: &str = "dsync-sqs-sent";
const STRING: &str = "String";
/// Maximum number of attributes on a message that a client sends.
const ATTRIBUTES_MAX: usize = 10;
/// Maximum number of characters in the name of an attribute, and in its type.
const NAME_MAX: usize = 256;

pub(super) type MessageAttributes = BTreeMap<String, Attribute>;

/// The value of an attribute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Attribute {
    /// `String`, `Number` or `Binary`, perhaps followed by a dot and a label.
    data_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    string_value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_value: Option<String>,
}

impl Attribute {
    fn new(data_type: &str, value: &str) -> Self {
        let is_binary = data_type.starts_with("Binary");
        let value = || value.to_owned();
        Self {
            data_type: data_type.to_owned(),
            string_value: (!is_binary).then(value),
            binary_value: is_binary.then(value),
        }
    }

    fn is_binary(&self) -> bool {
        self.data_type.starts_with("Binary")
    }

    /// Returns the value as text, in the form used both in JSON and in the job header.
    pub(super) fn text(&self) -> &str {
        let value = if self.is_binary() { &self.binary_value } else { &self.string_value };
        value.as_deref().unwrap_or_default()
    }

    fn bytes(&self) -> Option<Vec<u8>> {
        if self.is_binary() {
            BASE64_STANDARD.decode(self.text()).ok()
        } else {
            Some(self.text().into())
        }
    }

    fn base_type(&self) -> &str {
        self.data_type.split('.').next().unwrap_or_default()
    }

    /// Returns whether an SDK can decode this attribute. Stored attributes get no other validation.
    fn has_valid_type_and_value(&self) -> bool {
        [STRING, "Number", "Binary"].contains(&self.base_type())
            && self.bytes().is_some_and(|bytes| !bytes.is_empty())
    }

    fn check(&self, name: &str) -> Result<()> {
        let is_allowed = |c: char| c.is_alphanumeric() || "_-.".contains(c);
        let is_of_amazon = |(first, _): (&str, _)| {
            ["aws", "amazon"].iter().any(|word| first.eq_ignore_ascii_case(word))
        };
        let flaw = if !(1..=NAME_MAX).contains(&name.chars().count())
            || !name.chars().all(is_allowed)
        {
            "its name must be 1 to 256 letters, digits, hyphens, underscores and dots"
        } else if name.starts_with('.') || name.ends_with('.') {
            "its name must not begin or end with a dot"
        } else if name.starts_with(RESERVED) || name.split_once('.').is_some_and(is_of_amazon) {
            "names that begin with AWS., Amazon. or dsync- are reserved"
        } else if !self.has_valid_type_and_value() {
            "its DataType must begin with String, Number or Binary, and it needs a value of that type that is not empty"
        } else if self.data_type.chars().count() > NAME_MAX {
            "its DataType has more than 256 characters"
        } else if self.base_type() == "Number" && !self.text().parse().is_ok_and(f64::is_finite) {
            "its value is not a number"
        } else if find_forbidden_character(self.text()).is_some() {
            "its value has a character that XML does not allow"
        } else {
            return Ok(());
        };
        let text = format!("the message attribute {name:?} is not valid: {flaw}");
        Err(Kind::InvalidParameter.with_message(text))
    }
}

/// Returns the first character that SQS forbids in a message. SQS follows the rules of XML.
pub(super) fn find_forbidden_character(text: &str) -> Option<char> {
    text.chars().find(|c| !matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..))
}

/// Returns the number of bytes that these attributes add to the size of a message.
pub(super) fn attributes_size(attributes: &MessageAttributes) -> usize {
    let size = |(name, one): (&String, &Attribute)| {
        name.len() + one.data_type.len() + one.bytes().map_or(0, |bytes| bytes.len())
    };
    attributes.iter().map(size).sum()
}

/// Validates message attributes, and converts them into job headers.
pub(super) fn attributes_to_headers(
    attributes: &MessageAttributes,
) -> Result<Vec<(String, String)>> {
    if attributes.len() > ATTRIBUTES_MAX {
        let count = attributes.len();
        let text =
            format!("the message has {count} attributes: at most {ATTRIBUTES_MAX} are allowed");
        return Err(Kind::InvalidParameter.with_message(text));
    }
    let mut headers = Vec::new();
    let mut types = serde_json::Map::new();
    for (name, attribute) in attributes {
        attribute.check(name)?;
        headers.push((name.clone(), attribute.text().to_owned()));
        if attribute.data_type != STRING {
            types.insert(name.clone(), attribute.data_type.as_str().into());
        }
    }
    if !types.is_empty() {
        headers.push((TYPES_HEADER.to_owned(), serde_json::Value::from(types).to_string()));
    }
    Ok(headers)
}

pub(super) fn find_header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

/// Converts job headers into message attributes.
pub(super) fn headers_to_attributes(headers: &[(String, String)]) -> MessageAttributes {
    let types =
        find_header(headers, TYPES_HEADER).and_then(|types| serde_json::from_str(types).ok());
    let types: BTreeMap<String, String> = types.unwrap_or_default();
    let own = headers.iter().filter(|(name, _)| !name.starts_with(RESERVED));
    own.map(|(name, value)| {
        let typed = types.get(name).map(|data_type| Attribute::new(data_type, value));
        // Other producers can write any header.
        let typed = typed.filter(Attribute::has_valid_type_and_value);
        (name.clone(), typed.unwrap_or_else(|| Attribute::new(STRING, value)))
    })
    .collect()
}

/// Converts a payload into a message body. A payload that is not UTF-8 is encoded in base64, and an
/// attribute that names the encoding is returned with it.
pub(super) fn payload_to_body(payload: Vec<u8>) -> (String, Option<(String, Attribute)>) {
    String::from_utf8(payload).map_or_else(
        |binary| {
            let how = ("dsync-encoding".to_owned(), Attribute::new(STRING, "base64"));
            (BASE64_STANDARD.encode(binary.as_bytes()), Some(how))
        },
        |text| (text, None),
    )
}

/// Returns whether `name` matches one of the `MessageAttributeNames` of a poll.
pub(super) fn is_wanted(name: &str, wanted: &[String]) -> bool {
    wanted.iter().any(|one| {
        let prefix = one.strip_suffix(".*").or_else(|| one.strip_suffix('*'));
        // Compare without case, because Celery sends `ALL`.
        one == name
            || one.eq_ignore_ascii_case("all")
            || prefix.is_some_and(|prefix| name.starts_with(prefix))
    })
}

fn md5_to_hex(hash: Md5) -> String {
    format!("{:032x}", u128::from_be_bytes(hash.finalize().into()))
}

pub(super) fn md5_of_body(body: &[u8]) -> String {
    md5_to_hex(Md5::new_with_prefix(body))
}

/// Computes the checksum that SDKs verify. It covers the name, type, transport type and value of
/// each attribute, sorted by name.
pub(super) fn md5_of_attributes(attributes: &MessageAttributes) -> String {
    fn hash_with_length(hash: &mut Md5, bytes: &[u8]) {
        hash.update(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
        hash.update(bytes);
    }
    let mut hash = Md5::new();
    for (name, attribute) in attributes {
        hash_with_length(&mut hash, name.as_bytes());
        hash_with_length(&mut hash, attribute.data_type.as_bytes());
        hash.update([1 + u8::from(attribute.is_binary())]);
        hash_with_length(&mut hash, &attribute.bytes().unwrap_or_default());
    }
    md5_to_hex(hash)
}
