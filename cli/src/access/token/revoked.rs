//! Checks whether every node refuses a revoked token.

use std::time::Duration;

use dsync::api::NodeInfo;
use dsync_core::Code;
use dsync_core::access::{Entry, TOKENS_FAILURE, TOKENS_LISTED};
use dsync_ops::cluster::survey::processes;
use dsync_ops::node::NodeReply;
use serde_json::json;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};

/// Time between two checks: nodes read their file every two seconds.
const BETWEEN: Duration = Duration::from_millis(400);

/// What the nodes say about a token.
#[derive(Debug, Default, PartialEq, Eq)]
struct TokenStatus {
    /// Nodes that refuse it.
    refuse: usize,
    /// Nodes that still accept it, each with a possible reason.
    accept: Vec<String>,
    /// Nodes that do not answer, or whose version cannot tell.
    silent: Vec<String>,
}

/// Asks until no node accepts the token, or the time of the command is over.
pub(crate) async fn check(token: &Entry, ctx: &Ctx) -> Result<()> {
    let name = &token.name;
    // On slow disks, the revocation itself may have used the whole timeout.
    ctx.renew_time();
    let mut nodes = Vec::new();
    let state = loop {
        update(&mut nodes, processes(ctx).await.unwrap_or_default());
        let state = standing(&nodes, &token.mark());
        if state.accept.is_empty() || ctx.left() < BETWEEN {
            break state;
        }
        tokio::time::sleep(BETWEEN).await;
    };
    let TokenStatus { refuse, accept, silent } = state;
    let all = refuse + accept.len() + silent.len();
    let unheard = if silent.is_empty() {
        String::new()
    } else {
        format!("; no answer from {}", silent.join(", "))
    };
    let tell = |text: String| ctx.out.done("TokenRevoked", json!({"name": name}), &text);
    if refuse + accept.len() == 0 {
        return tell(format!(
            "{name} revoked: nodes notice it within seconds; no node could be asked to confirm"
        ));
    }
    let counted = format!("{refuse} of {all} nodes already refuse it{unheard}");
    if accept.is_empty() {
        return tell(format!("{name} revoked: {counted}"));
    }
    let text = format!(
        "{name} was removed from the list, but {counted}; still accepted by {}",
        accept.join(", ")
    );
    Err(Failure::new(Code::Timeout, text).hint(
        "revocations propagate between nodes within seconds, but a node of an earlier version \
         reads only its TOKENS_FILE: mount the file's directory, or copy the updated file to that \
         node",
    ))
}

/// What a node has said holds until it says something else: the end of the time may cut the last question short.
fn update(nodes: &mut Vec<NodeReply<NodeInfo>>, replies: Vec<NodeReply<NodeInfo>>) {
    for reply in replies {
        match nodes.iter_mut().find(|old| old.known.same(&reply.known)) {
            Some(old) if reply.answer.is_ok() => *old = reply,
            Some(_) => {}
            None => nodes.push(reply),
        }
    }
}

fn standing(nodes: &[NodeReply<NodeInfo>], mark: &str) -> TokenStatus {
    let mut state = TokenStatus::default();
    for NodeReply { known, answer } in nodes {
        let label = known.label().to_owned();
        let setting = |key: &str| {
            let mut settings = answer.iter().flat_map(|info| &info.settings);
            settings.find(|one| one.key == key).map(|one| one.value.as_str())
        };
        // This node accepts clients without a token.
        if setting("CLUSTER_SECRET") == Some("") {
            continue;
        }
        match (setting("TOKENS_FILE"), setting(TOKENS_LISTED)) {
            (_, Some(marks)) if marks.split(' ').any(|one| one == mark) => {
                let file = setting(TOKENS_FAILURE).or_else(|| setting("TOKENS_FILE"));
                state.accept.push(format!("{label} ({})", file.unwrap_or_default()));
            }
            // A node without a list accepts no token from it.
            (_, Some(_)) | (Some(""), None) => state.refuse += 1,
            (None | Some(_), None) => state.silent.push(label),
        }
    }
    state
}

#[cfg(test)]
mod tests {
    use dsync::api::Setting;
    use dsync_core::Fault;

    use dsync_ops::cluster::sample;
    use dsync_ops::node::NodeRef;

    use super::*;

    fn said(node: &str, settings: Option<&[(&str, &str)]>) -> NodeReply<NodeInfo> {
        let known = NodeRef { node: Some(node.to_owned()), role: None, address: "h:1".to_owned() };
        let one = |(key, value): &(&str, &str)| Setting {
            key: (*key).to_owned(),
            value: (*value).to_owned(),
            source: "test".to_owned(),
        };
        let info = settings
            .map(|all| NodeInfo { settings: all.iter().map(one).collect(), ..sample::info(1) });
        NodeReply { known, answer: info.ok_or_else(|| Fault::unavailable("down")) }
    }

    #[test]
    fn a_node_that_accepts_it_and_then_is_silent_still_accepts_it() {
        let lists = |marks| said("a", Some(&[("TOKENS_FILE", "t"), (TOKENS_LISTED, marks)]));
        let mut nodes = vec![lists("writer:01")];
        update(&mut nodes, vec![said("a", None)]);
        assert_eq!(standing(&nodes, "writer:01").accept, ["a (t)"]);
        update(&mut nodes, vec![lists("")]);
        assert_eq!(
            standing(&nodes, "writer:01"),
            TokenStatus { refuse: 1, ..TokenStatus::default() }
        );
    }

    #[test]
    fn nodes_are_told_apart_by_what_their_lists_have() {
        let file = ("TOKENS_FILE", "t");
        let nodes = [
            said("new", Some(&[file, (TOKENS_LISTED, "reader:02")])),
            said("empty", Some(&[file, (TOKENS_LISTED, "")])),
            said("none", Some(&[("TOKENS_FILE", "")])),
            said("linked", Some(&[file, (TOKENS_LISTED, "reader:02 writer:01")])),
            said("broken", Some(&[file, (TOKENS_LISTED, "writer:01"), (TOKENS_FAILURE, "line 2")])),
            said("earlier", Some(&[file])),
            said("down", None),
            said("open", Some(&[("TOKENS_FILE", ""), ("CLUSTER_SECRET", "")])),
        ];
        let wanted = TokenStatus {
            refuse: 3,
            accept: vec!["linked (t)".to_owned(), "broken (line 2)".to_owned()],
            silent: vec!["earlier".to_owned(), "down".to_owned()],
        };
        assert_eq!(standing(&nodes, "writer:01"), wanted);
    }
}
