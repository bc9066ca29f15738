//! Moves a channel on all its nodes, for `grapevine seek` and the web admin.

use grapevine_protocol::documents::SeekDocument;
use jiff::Timestamp;

use super::servers::{Servers, Unanswered, escaped};

/// The answer of a node that has no message with an id.
const NO_MESSAGE: &str = "MESSAGE_NOT_FOUND";

/// The move of a channel at one node, not yet made.
pub(super) struct Move {
    pub(super) node: String,
    /// A POST to this path makes the move.
    pub(super) path: String,
    /// What the move would do, or why the node refuses it.
    pub(super) preview: Result<SeekDocument, Unanswered>,
}

/// Asks `nodes` what a move to the place `to` would do. `query` has all other parameters.
///
/// Only one node has the message with an id. The others go to the time of its publish.
pub(super) async fn plan(servers: &Servers, nodes: &[String], query: &str, to: &str) -> Vec<Move> {
    let ask = async |nodes: &[String], to: &str| {
        let path = format!("/channel/seek?{query}&to={}", escaped(to));
        let previews = servers.get_all(nodes, &path, |_| {}).await;
        let moves = nodes.iter().cloned().zip(previews);
        Vec::from_iter(moves.map(|(node, preview)| Move { node, path: path.clone(), preview }))
    };
    let mut moves = ask(nodes, to).await;
    let Some(found) = moves.iter().find_map(|it| it.preview.clone().ok()) else { return moves };
    let lacks =
        |it: &mut Move, reason| it.preview.as_ref().is_err_and(|error| error.reason == reason);
    // A node may have the topic without this channel.
    moves.retain_mut(|it| !lacks(it, "CHANNEL_NOT_FOUND"));
    let others = Vec::from_iter(moves.extract_if(.., |it| lacks(it, NO_MESSAGE)).map(|it| it.node));
    let time = Timestamp::from_nanosecond(found.timestamp.into()).unwrap_or_default();
    moves.extend(ask(&others, &time.to_string()).await);
    moves
}
