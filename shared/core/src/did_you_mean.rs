//! Finds similar names for "did you mean" suggestions.

/// Returns the name that `typed` is most likely a typo of. The maximum edit distance, ignoring
/// case, is 1 if `typed` has 3 to 7 characters, 2 if it is longer, and 0 if it is shorter.
pub fn closest_name<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let most = match typed.chars().count() {
        ..=2 => 0,
        3..=7 => 1,
        _ => 2,
    };
    // Names that differ only in digits or a short suffix are not typos: shards, builds and regions
    // are named that way on purpose.
    let letters = |name: &str| {
        let lettered =
            name.rsplit_once(|c: char| !c.is_alphanumeric()).filter(|(_, last)| last.len() <= 2);
        lettered.map_or(name, |(stem, _)| stem).replace(|c: char| c.is_ascii_digit(), "")
    };
    let others = names.into_iter().filter(|name| letters(name) != letters(typed));
    let distances = others
        .map(|name| (strsim::osa_distance(&typed.to_lowercase(), &name.to_lowercase()), name));
    distances.filter(|(distance, _)| *distance <= most).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_are_suggested_but_other_words_and_numbered_names_are_not() {
        let names = ["mails", "del", "shard-1", "invoices"];
        let found = ["mials", "Mails", "invocie", "invocies_", "decr", "shard-b", "mails"]
            .map(|typed| closest_name(typed, names));
        assert_eq!(found, [Some("mails"), Some("mails"), None, Some("invoices"), None, None, None]);
        assert_eq!(closest_name("orders-us", ["orders-eu"]), None);
    }
}
