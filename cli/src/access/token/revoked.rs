//! Checks whether every node refuses a revoked token.

use std::time::Duration;

use dsync::api::NodeInfo;
use dsync_core::Code;
use dsync_core::access::{Entry, TOKENS_FAILURE, TOKENS_LISTED};
use dsync_ops::cluster::survey::fetch_process_infos;
use dsync_ops::node::NodeReply;
use serde_json::json;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};

/// Interval between polls of the nodes, which reread their tokens file every two seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Which nodes still accept a token.
#[derive(Debug, Default, PartialEq, Eq)]
struct TokenStatus {
    /// The number of nodes that reject the token.
    refuse: usize,
    /// The nodes that still accept the token, each with a possible reason.
    accept: Vec<String>,
    /// The nodes that do not respond, or do not report their tokens.
    silent: Vec<String>,
}

/// Polls the nodes until none accepts the token, or the command times out.
pub(crate) async fn wait_until_token_refused(token: &Entry, ctx: &Ctx) -> Result<()> {
    let name = &token.name;
    // On slow disks, the revocation itself may have used the whole timeout.
    ctx.renew_time();
    let mut nodes = Vec::new();
    let state = loop {
        merge_replies(&mut nodes, fetch_process_infos(ctx).await.unwrap_or_default());
        let state = token_status(&nodes, &token.fingerprint());
        if state.accept.is_empty() || ctx.time_left() < POLL_INTERVAL {
            break state;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let TokenStatus { refuse, accept, silent } = state;
    let all = refuse + accept.len() + silent.len();
    let unheard = if silent.is_empty() {
        String::new()
    } else {
        format!("; no answer from {}", silent.join(", "))
    };
    let tell = |text: String| ctx.out.report_success("TokenRevoked", json!({"name": name}), &text);
    if refuse + accept.len() == 0 {
        let text = format!("{name} was removed from the list, but no node has confirmed that");
        return Err(Failure::new(Code::Timeout, text).hint(
            "the token works until a node reads the changed file: check with `dsctl token list`",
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
        "revocations propagate between nodes within seconds; if these nodes stay behind, run `dsctl \
         doctor cluster health`",
    ))
}

/// Merges new replies into `nodes`. An error does not replace an earlier reply, because the
/// command's timeout may cut the last request short.
fn merge_replies(nodes: &mut Vec<NodeReply<NodeInfo>>, replies: Vec<NodeReply<NodeInfo>>) {
    for reply in replies {
        match nodes.iter_mut().find(|old| old.known.is_same_node(&reply.known)) {
            Some(old) if reply.answer.is_ok() => *old = reply,
            Some(_) => {}
            None => nodes.push(reply),
        }
    }
}

fn token_status(nodes: &[NodeReply<NodeInfo>], mark: &str) -> TokenStatus {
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

    fn node_reply(node: &str, settings: Option<&[(&str, &str)]>) -> NodeReply<NodeInfo> {
        let known = NodeRef { node: Some(node.to_owned()), role: None, address: "h:1".to_owned() };
        let one = |(key, value): &(&str, &str)| Setting {
            key: (*key).to_owned(),
            value: (*value).to_owned(),
            source: "test".to_owned(),
        };
        let info = settings.map(|all| NodeInfo {
            settings: all.iter().map(one).collect(),
            ..sample::sample_node_info(1)
        });
        NodeReply { known, answer: info.ok_or_else(|| Fault::unavailable("down")) }
    }

    #[test]
    fn unresponsive_node_keeps_its_last_reported_token_status() {
        let lists = |marks| node_reply("a", Some(&[("TOKENS_FILE", "t"), (TOKENS_LISTED, marks)]));
        let mut nodes = vec![lists("writer:01")];
        merge_replies(&mut nodes, vec![node_reply("a", None)]);
        assert_eq!(token_status(&nodes, "writer:01").accept, ["a (t)"]);
        merge_replies(&mut nodes, vec![lists("")]);
        assert_eq!(
            token_status(&nodes, "writer:01"),
            TokenStatus { refuse: 1, ..TokenStatus::default() }
        );
    }

    #[test]
    fn nodes_are_classified_by_the_tokens_they_report() {
        let file = ("TOKENS_FILE", "t");
        let nodes = [
            node_reply("new", Some(&[file, (TOKENS_LISTED, "reader:02")])),
            node_reply("empty", Some(&[file, (TOKENS_LISTED, "")])),
            node_reply("none", Some(&[("TOKENS_FILE", "")])),
            node_reply("linked", Some(&[file, (TOKENS_LISTED, "reader:02 writer:01")])),
            node_reply(
                "broken",
                Some(&[file, (TOKENS_LISTED, "writer:01"), (TOKENS_FAILURE, "line 2")]),
            ),
            node_reply("unlisted", Some(&[file])),
            node_reply("down", None),
            node_reply("open", Some(&[("TOKENS_FILE", ""), ("CLUSTER_SECRET", "")])),
        ];
        let wanted = TokenStatus {
            refuse: 3,
            accept: vec!["linked (t)".to_owned(), "broken (line 2)".to_owned()],
            silent: vec!["unlisted".to_owned(), "down".to_owned()],
        };
        assert_eq!(token_status(&nodes, "writer:01"), wanted);
    }
}
