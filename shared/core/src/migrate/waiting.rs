//! What a node says while its data waits for the other nodes of an upgrade.

use crate::compat::format::Format;

/// Explains why a Raft member with data of `format` does not serve. `outdated` has the addresses of
/// the peers that run an older version.
pub fn waiting_message(format: Format, outdated: &[String]) -> String {
    let fix = match outdated {
        [] => "start the other nodes".to_owned(),
        [one] => format!("upgrade the node at {one}, which runs an older version"),
        several => {
            format!("upgrade the nodes at {}, which run an older version", several.join(", "))
        }
    };
    format!(
        "the data has format {format}, and is upgraded once a majority of the nodes runs this \
         version: {fix}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_names_each_outdated_peer_and_blames_none_that_is_down() {
        let both = ["a:1".to_owned(), "b:2".to_owned()];
        assert!(waiting_message(Format(6), &both).contains("upgrade the nodes at a:1, b:2"));
        assert!(waiting_message(Format(6), &[]).ends_with(": start the other nodes"));
    }
}
