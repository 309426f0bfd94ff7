//! `SORT`, whose patterns name further keys.

use super::{Answer, Arguments, is_keyword, leading};
use crate::cache::collection::{Change, Collection, Score};
use crate::cache::keyspace::Keyspace;
use crate::cache::op::Bytes;
use crate::resp::number::{is_out_of_range, parse_integer_argument, parse_lenient_float};
use crate::resp::reply::Reply;
use crate::resp::table::{Command, ONE};

pub(super) const ROWS: &[Command] = &[
    Command::write("sort", -2, ONE, |keyspace, words| sort(keyspace, words, true)),
    Command::read("sort_ro", -2, ONE, |keyspace, words| sort(keyspace, words, false)),
];

#[derive(Default)]
struct Options<'a> {
    is_descending: bool,
    is_alphabetic: bool,
    limit: Option<(i64, i64)>,
    by: Option<&'a [u8]>,
    get: Vec<&'a [u8]>,
    store: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(mut words: Arguments<'a>, may_store: bool) -> Result<Self, Reply> {
        let mut all = Self::default();
        while let [word, rest @ ..] = words {
            let is = |keyword| is_keyword(word, keyword);
            words = match rest {
                [offset, count, rest @ ..] if is("limit") => {
                    all.limit =
                        Some((parse_integer_argument(offset)?, parse_integer_argument(count)?));
                    rest
                }
                [name, rest @ ..] if is("by") || is("get") || (is("store") && may_store) => {
                    all.by = is("by").then_some(*name).or(all.by);
                    all.store = is("store").then_some(*name).or(all.store);
                    all.get.extend(is("get").then_some(*name));
                    rest
                }
                _ if is("asc") || is("desc") => {
                    all.is_descending = is("desc");
                    rest
                }
                _ if is("alpha") => {
                    all.is_alphabetic = true;
                    rest
                }
                _ => return Err(Reply::syntax_error()),
            };
        }
        Ok(all)
    }
}

/// Returns the key after `STORE`, whose position the table cannot state.
pub(in crate::resp) fn target(arguments: Arguments<'_>) -> Option<&[u8]> {
    Options::parse(arguments.get(1..)?, true).ok()?.store
}

/// Returns the value that a pattern such as `weight_*` or `user:*->age` names for an element.
fn look_up(
    keyspace: &mut Keyspace<'_>,
    pattern: &[u8],
    element: &Bytes,
) -> Result<Option<Bytes>, Reply> {
    keyspace.spend(2)?;
    if pattern == b"#" {
        return Ok(Some(element.clone()));
    }
    let mut parts = pattern.splitn(2, |byte| *byte == b'*');
    let (Some(before), Some(after)) = (parts.next(), parts.next()) else { return Ok(None) };
    keyspace.spend_bytes(pattern.len() + element.as_slice().len())?;
    let arrow = after.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < after.len());
    let (after, field) = after.split_at(arrow.unwrap_or(after.len()));
    let key = keyspace.key(&[before, element.as_slice(), after].concat())?;
    Ok(match field.get(2..) {
        Some(field) => keyspace.hash(&key).ok().and_then(|hash| hash.get(field).cloned()),
        None => keyspace.string(&key).unwrap_or_default(),
    })
}

/// What an element is sorted by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    Text(Option<Bytes>),
    Number(Score),
}

fn weigh(
    keyspace: &mut Keyspace<'_>,
    options: &Options<'_>,
    element: &Bytes,
) -> Result<Weight, Reply> {
    let value = look_up(keyspace, options.by.unwrap_or(b"#"), element)?;
    if options.is_alphabetic {
        return Ok(Weight::Text(value));
    }
    let text = value.unwrap_or_default();
    parse_lenient_float(text.as_slice())
        .filter(|number| !is_out_of_range(text.as_slice(), *number))
        .and_then(Score::new)
        .map(Weight::Number)
        .ok_or_else(|| Reply::error("One or more scores can't be converted into double"))
}

fn sort(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, may_store: bool) -> Answer {
    let ([name], options) = leading(arguments)?;
    let mut options = Options::parse(options, may_store)?;
    let key = keyspace.key(name)?;
    let target = options.store.map(|name| keyspace.key(name)).transpose()?;
    let collection = keyspace.collection(&key)?;
    keyspace.spend(collection.as_deref().map_or(0, |it| 2 * it.len()))?;
    let mut elements: Vec<Bytes> = match collection.as_deref() {
        None => Vec::new(),
        Some(Collection::List(list)) => list.iter_from(0).cloned().collect(),
        Some(Collection::Set(set)) => set.iter().cloned().collect(),
        Some(Collection::SortedSet(set)) => {
            set.iter_from(0).map(|(member, _)| member.clone()).collect()
        }
        Some(Collection::Hash(_)) => return Err(Reply::wrong_type()),
    };
    let is_unsorted = |options: &Options<'_>| options.by.is_some_and(|by| !by.contains(&b'*'));
    let is_set = collection.as_deref().and_then(Collection::as_set).is_some();
    if is_unsorted(&options) && is_set {
        // Redis sorts a set anyway if the result is stored or goes to a script.
        (options.by, options.is_alphabetic) = (None, true);
    }
    if !is_unsorted(&options) {
        let weighed = elements.into_iter().map(|it| Ok((weigh(keyspace, &options, &it)?, it)));
        let mut weighed = weighed.collect::<Result<Vec<_>, Reply>>()?;
        weighed.sort_unstable();
        elements = weighed.into_iter().map(|(_, element)| element).collect();
    }
    if options.is_descending {
        elements.reverse();
    }
    let (offset, count) = options.limit.unwrap_or((0, -1));
    let page = elements
        .iter()
        .skip(offset.try_into().unwrap_or(0))
        .take(count.try_into().unwrap_or(usize::MAX));
    if options.get.is_empty() {
        options.get.push(b"#");
    }
    let mut values = Vec::new();
    for element in page {
        for pattern in &options.get {
            values.push(look_up(keyspace, pattern, element)?);
        }
    }
    let Some(target) = target else {
        return Ok(Reply::Array(values.into_iter().map(Reply::value).collect()));
    };
    let count = Reply::count(values.len());
    keyspace.delete(&target);
    let items = values.into_iter().map(Option::unwrap_or_default).collect();
    keyspace.edit(&target, Change::Insert { at: 0, items }).and(Ok(count))
}
