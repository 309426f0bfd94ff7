//! The format of members, views, tags and outcomes in Redis.

use std::sync::Arc;

use crate::cache::command::Selector;
use crate::cache::op::{Outcome, Tag};
use crate::cache::removal::{Removal, Scope};
use crate::cache::view::{Member, View};
use crate::protocol::name::Name;
use crate::redis::bytes::{Bytes, put_big_endian, put_length_prefix};
use crate::redis::reply::Read;

/// The first byte of a view: the version of its format.
const VIEW_FORMAT: u64 = 1;

fn put_text(into: &mut Vec<u8>, text: &str) {
    put_length_prefix(into, 2, text.len());
    into.extend(text.as_bytes());
}

pub(super) fn encode_member(member: &Member) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_member(&mut bytes, member);
    bytes
}

fn put_member(into: &mut Vec<u8>, member: &Member) {
    put_text(into, member.node.as_str());
    put_big_endian(into, 8, member.incarnation);
    put_text(into, &member.address);
    put_big_endian(into, 8, member.lease_ms);
    put_big_endian(into, 1, u64::from(member.writes_back));
}

fn read_member(bytes: &mut Bytes<'_>) -> Read<Member> {
    let node = Name::parse("NODE_ID", &bytes.text(2)?).map_err(|fault| fault.message)?;
    Ok(Member {
        node,
        incarnation: bytes.read_u64(8)?,
        address: bytes.text(2)?,
        lease_ms: bytes.read_u64(8)?,
        writes_back: bytes.read_u64(1)? == 1,
    })
}

/// Decodes a member from the format in which it is stored in Redis.
pub(super) fn decode_member(bytes: &[u8]) -> Read<Member> {
    read_member(&mut Bytes(bytes))
}

pub(super) fn encode_view(view: &View) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_big_endian(&mut bytes, 1, VIEW_FORMAT);
    put_big_endian(&mut bytes, 8, view.epoch);
    put_text(&mut bytes, &view.run);
    for list in [&view.members, &view.silent] {
        put_length_prefix(&mut bytes, 2, list.len());
        for member in list {
            put_member(&mut bytes, member);
        }
    }
    put_big_endian(&mut bytes, 1, u64::from(view.back));
    bytes
}

/// Decodes a view from the format in which it is stored in Redis. Empty input gives the default
/// view, with epoch 0.
pub(super) fn decode_view(bytes: &[u8]) -> Read<View> {
    if bytes.is_empty() {
        return Ok(View::default());
    }
    let mut bytes = Bytes(bytes);
    let form = bytes.read_u64(1)?;
    if form != VIEW_FORMAT {
        return Err(format!(
            "the cache view in Redis has format {form}: another version of dsd wrote it"
        ));
    }
    let epoch = bytes.read_u64(8)?;
    let run = bytes.text(2)?;
    let mut list = || {
        let count = bytes.read_u64(2)?;
        (0..count).map(|_| read_member(&mut bytes)).collect::<Read<_>>()
    };
    let (members, silent) = (list()?, list()?);
    Ok(View { epoch, run, members, silent, back: bytes.read_u64(1)? == 1 })
}

pub(super) fn encode_tags(tags: &[Tag]) -> Vec<u8> {
    let tags: Vec<&str> = tags.iter().map(Tag::as_str).collect();
    tags.join("\n").into_bytes()
}

/// Decodes a list of tags that are separated by line feeds.
pub(super) fn decode_tags(text: &str) -> Read<Arc<[Tag]>> {
    let tags = text.split('\n').filter(|tag| !tag.is_empty());
    tags.map(|tag| Name::parse("tag", tag).map_err(|fault| fault.message)).collect()
}

pub(super) fn encode_selector(of: &Selector) -> String {
    match of {
        Selector::Prefix(prefix) => format!("p{prefix}"),
        Selector::Tag(tag) => format!("t{tag}"),
    }
}

/// Encodes a removal without its version, which the script prepends.
pub(super) fn encode_removal(by: &Name, scope: &Scope) -> Vec<u8> {
    let mut lines = vec![by.to_string()];
    lines.extend(scope.any.iter().map(encode_selector));
    lines.extend(scope.outside.iter().map(|prefix| format!("o{prefix}")));
    lines.join("\n").into_bytes()
}

/// Parses a removal in the format in which the script stores it.
pub(super) fn parse_removal(id: u64, text: &str) -> Option<Removal> {
    let (up_to, lines) = text.split_once(' ')?;
    let mut lines = lines.split('\n');
    let mut scope = Scope::new(Vec::new(), None);
    let by = Name::parse("NODE_ID", lines.next()?).ok()?;
    for line in lines {
        match line.split_at_checked(1)? {
            ("p", prefix) => scope.any.push(Selector::Prefix(prefix.to_owned())),
            ("t", tag) => scope.any.push(Selector::Tag(Name::parse("tag", tag).ok()?)),
            ("o", prefix) => scope.outside = Some(prefix.to_owned()),
            _ => return None,
        }
    }
    Some(Removal { id, by, scope, up_to: up_to.parse().ok()? })
}

/// Reads the outcome of a write in the script's format.
pub(super) fn decode_outcome(text: &str) -> Read<Option<Outcome>> {
    let bad = || format!("the cache script returned an invalid outcome: {text:?}");
    let outcome = match text.split_at_checked(1).ok_or_else(bad)? {
        ("P", "") => return Ok(None),
        ("S", "") => Outcome::Set,
        ("D", "0") => Outcome::Deleted(false),
        ("D", "1") => Outcome::Deleted(true),
        ("N", sum) => Outcome::Number(sum.parse().map_err(|_| bad())?),
        ("U", "") => Outcome::Unmet(None),
        ("U", version) => Outcome::Unmet(Some(version.parse().map_err(|_| bad())?)),
        ("X", "") => Outcome::NotANumber,
        ("O", "") => Outcome::Overflow,
        ("F", token) => Outcome::StaleFence(token.parse().map_err(|_| bad())?),
        ("L", "") => Outcome::Superseded,
        ("R", "") => Outcome::BeingRemoved,
        ("Q", "") => Outcome::PinsFull,
        _ => return Err(bad()),
    };
    Ok(Some(outcome))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a_member(node: &str, writes_back: bool) -> Member {
        Member {
            node: Name::parse("node", node).unwrap(),
            incarnation: u64::MAX,
            address: "[::1]:7\nü".to_owned(),
            lease_ms: 2_000,
            writes_back,
        }
    }

    #[test]
    fn records_round_trip_and_malformed_input_is_rejected() {
        let members = vec![a_member("a b", true), a_member("ü", false)];
        let one = View {
            epoch: 7,
            run: "0f".to_owned(),
            members,
            silent: vec![a_member("c", true)],
            back: true,
        };
        let bytes = encode_view(&one);
        assert_eq!(decode_view(&bytes), Ok(one));
        assert_eq!(decode_view(&[]), Ok(View::default()));
        assert!(decode_view(&bytes[..bytes.len() - 1]).is_err() && decode_view(&[9]).is_err());
        assert_eq!(decode_member(&encode_member(&a_member("x", true))), Ok(a_member("x", true)));
        for bad in ["", "Z", "Nx", "D2", "S1", "ü"] {
            assert!(decode_outcome(bad).is_err(), "{bad}");
        }
        let min = decode_outcome(&format!("N{}", i64::MIN));
        assert_eq!(min, Ok(Some(Outcome::Number(i64::MIN))), "no double");
    }
}
