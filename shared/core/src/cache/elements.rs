//! Pages of the elements of a collection, which `cache inspect` shows.
//!
//! Unlike a Redis command, a page has a bounded size, and does not count as a use of the key.

use serde::{Deserialize, Serialize};

use super::collection::{Collection, Kind, Score};
use super::op::Bytes;

/// Number of elements in a page.
pub const PAGE_ELEMENTS: usize = 50;
/// Maximum number of bytes that a page has of one field, member or value.
pub const EXCERPT_BYTES: usize = 4_096;

/// The beginning of a string.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Excerpt {
    /// The first bytes.
    pub bytes: Bytes,
    /// Whether the string is longer than `bytes`.
    pub is_truncated: bool,
}

impl From<&Bytes> for Excerpt {
    fn from(whole: &Bytes) -> Self {
        let begin = whole.as_slice().get(..EXCERPT_BYTES);
        let begin = begin.filter(|begin| begin.len() < whole.as_slice().len());
        Self {
            bytes: begin.map_or_else(|| whole.clone(), Bytes::from),
            is_truncated: begin.is_some(),
        }
    }
}

/// An element of a collection of any type.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Element {
    /// The position in a list or a sorted set.
    pub index: Option<u64>,
    /// The field of a hash.
    pub field: Option<Excerpt>,
    /// The value of the field, the member of a set, or the item of a list.
    pub value: Excerpt,
    /// The score in a sorted set.
    pub score: Option<Score>,
}

impl Element {
    fn new(value: &Bytes) -> Self {
        Self { index: None, field: None, value: value.into(), score: None }
    }

    fn of_hash((field, value): (&Bytes, &Bytes)) -> Self {
        Self { field: Some(field.into()), ..Self::new(value) }
    }
}

/// What a key holds.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Contents {
    /// The key does not exist.
    Missing,
    /// A string.
    String,
    /// A collection.
    Collection(Page),
}

/// Some elements of a collection.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Page {
    /// The type of the collection.
    pub kind: Kind,
    /// Number of elements in the whole collection.
    pub length: usize,
    /// Size of the elements of the whole collection.
    pub bytes: u64,
    /// The elements on this page.
    pub elements: Vec<Element>,
    /// The cursor of the next page, if there is one.
    pub next: Option<u64>,
}

impl Page {
    /// Returns the page at `cursor`, which is 0 for the first one. The cursor of a list or a sorted
    /// set is a position, and that of a hash or a set is the cursor of a scan.
    pub fn of(collection: &Collection, cursor: u64) -> Self {
        let length = collection.len();
        let start = usize::try_from(cursor).unwrap_or(usize::MAX).min(length);
        let after = start + PAGE_ELEMENTS;
        let next_index = u64::try_from(after).ok().filter(|_| after < length).unwrap_or(0);
        let indexes = (cursor..=u64::MAX).take(PAGE_ELEMENTS).map(Some);
        // A scan would lose the order that Redis clients see in small hashes and sets.
        let is_whole = cursor == 0 && length <= PAGE_ELEMENTS;
        let (next, elements) = match collection {
            Collection::Hash(hash) if is_whole => (0, hash.iter().map(Element::of_hash).collect()),
            Collection::Set(set) if is_whole => (0, set.iter().map(Element::new).collect()),
            Collection::Hash(hash) => {
                let (next, fields) = hash.scan(cursor, PAGE_ELEMENTS);
                (next, fields.into_iter().map(Element::of_hash).collect())
            }
            Collection::Set(set) => {
                let (next, members) = set.scan(cursor, PAGE_ELEMENTS);
                (next, members.into_iter().map(Element::new).collect())
            }
            Collection::SortedSet(set) => {
                let element = |(index, (member, score))| Element {
                    index,
                    score: Some(score),
                    ..Element::new(member)
                };
                (next_index, indexes.zip(set.iter_from(start)).map(element).collect())
            }
            Collection::List(list) => {
                let element = |(index, item)| Element { index, ..Element::new(item) };
                (next_index, indexes.zip(list.iter_from(start)).map(element).collect())
            }
        };
        let (kind, bytes) = (collection.kind(), collection.data_bytes());
        Self { kind, length, bytes, elements, next: (next != 0).then_some(next) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::command::{Query, QueryResult};
    use crate::cache::eviction::Policy;
    use crate::cache::testing::{Cache, key};
    use crate::resp::reply::Reply;

    fn contents(cache: &Cache, name: &str, cursor: u64) -> Contents {
        let query = Query::Elements { key: key(name), cursor };
        let found = cache.machine.execute_query(cache.input.now_ms, &query);
        let QueryResult::Elements(contents) = found else { panic!("{found:?}") };
        contents
    }

    fn page(cache: &Cache, name: &str, cursor: u64) -> Option<Page> {
        if let Contents::Collection(page) = contents(cache, name, cursor) {
            Some(page)
        } else {
            None
        }
    }

    fn number(element: &Element) -> usize {
        std::str::from_utf8(element.value.bytes.as_slice()).unwrap().parse().unwrap()
    }

    #[test]
    fn pages_have_each_element_once() {
        for length in [1, PAGE_ELEMENTS, PAGE_ELEMENTS + 1, 3 * PAGE_ELEMENTS] {
            let mut cache = Cache::new(Policy::Evict, 0);
            for n in 0..length {
                cache.run(&format!("hset hash f{n} {n}"));
                cache.run(&format!("sadd set {n}"));
                cache.run(&format!("zadd zset {n} {n}"));
                cache.run(&format!("rpush list {n}"));
            }
            for name in ["hash", "set", "zset", "list"] {
                let first = page(&cache, name, 0);
                let next = |last: &Page| page(&cache, name, last.next?);
                let pages: Vec<_> = std::iter::successors(first, next).collect();
                assert_eq!(pages.len(), length.div_ceil(PAGE_ELEMENTS), "{name}");
                assert_eq!((pages[0].kind.as_str(), pages[0].length), (name, length));
                let all = pages.iter().flat_map(|page| &page.elements);
                let mut numbers: Vec<_> = all.clone().map(number).collect();
                if matches!(name, "zset" | "list") {
                    assert!(all.map(|it| it.index.unwrap()).eq((0..).take(length)), "{name}");
                } else if length > PAGE_ELEMENTS {
                    numbers.sort_unstable();
                }
                assert_eq!(numbers, (0..length).collect::<Vec<_>>(), "{name}");
                let past = page(&cache, name, u64::MAX).unwrap();
                assert_eq!((past.elements, past.next), (Vec::new(), None), "{name}");
            }
        }
    }

    #[test]
    fn long_strings_are_truncated() {
        let mut cache = Cache::new(Policy::Evict, 0);
        cache.run(&format!("hset h {} {}", "f".repeat(EXCERPT_BYTES), "v".repeat(9_000)));
        let Page { bytes, elements, .. } = page(&cache, "h", 0).unwrap();
        let shape = |it: &Excerpt| (it.bytes.as_slice().len(), it.is_truncated);
        assert_eq!(shape(elements[0].field.as_ref().unwrap()), (EXCERPT_BYTES, false));
        assert_eq!((shape(&elements[0].value), bytes), ((EXCERPT_BYTES, true), 13_096));
    }

    #[test]
    fn strings_and_expired_collections_have_no_page() {
        let mut cache = Cache::new(Policy::Evict, 0);
        for line in ["set text 1", "sadd brief 1", "pexpire brief 10"] {
            cache.run(line);
        }
        cache.wait(10);
        let found = ["text", "brief", "none"].map(|name| contents(&cache, name, 0));
        assert_eq!(found, [Contents::String, Contents::Missing, Contents::Missing]);
    }

    #[test]
    fn memory_usage_is_what_a_key_counts_against_the_limit() {
        let mut cache = Cache::new(Policy::Evict, 0);
        for (line, name) in [("set text value", "text"), ("rpush list a b c", "list")] {
            let before = cache.machine.usage(0).size.bytes;
            cache.run(line);
            let added = Reply::count(cache.machine.usage(0).size.bytes - before);
            assert_eq!(cache.run(&format!("memory usage {name}")), added);
            assert_eq!(cache.run(&format!("MEMORY USAGE {name} SAMPLES 0")), added);
        }
        assert_eq!(cache.run("memory usage none"), Reply::Nil);
        assert_eq!(cache.run("memory usage"), Reply::arity_error("memory|usage"));
        assert_eq!(cache.run("memory usage text samples"), Reply::syntax_error());
        assert_eq!(cache.run("memory usage text samples -1"), Reply::syntax_error());
        assert_eq!(cache.run("memory doctor"), Reply::unknown_subcommand("MEMORY", b"doctor"));
    }
}
