//! Moves a channel on all its nodes, for `grapevine seek` and the web admin.

use grapevine_broker::Target;
use grapevine_clock::wall_ns;
use grapevine_config::seek_target;
use grapevine_config::values::duration;
use jiff::Timestamp;

use crate::fan_out::Timeout;
use crate::servers::{Servers, escaped};
use crate::step::Step;

/// The answer of a node that has no message with an id.
const NO_MESSAGE: &str = "MESSAGE_NOT_FOUND";

/// Asks `nodes` what a move to the place `to` would do. `query` has all other parameters.
///
/// Only one node has the message with an id. The others go to the time of its publish.
pub async fn plan(servers: &Servers, nodes: &[String], query: &str, to: &str) -> Vec<Step> {
    let ask = async |nodes: &[String], to: &str| {
        let path = format!("/channel/seek?{query}&to={}", escaped(to));
        Step::at_each(servers.get_all(nodes, &path, Timeout::Full).await, &path, Some)
    };
    // All nodes go to the same time, also if their zones differ.
    let to = match seek_target(to, wall_ns()) {
        Some(Target::Time(at)) if duration(to).is_err() => time(at),
        _ => to.to_owned(),
    };
    let mut moves = ask(nodes, &to).await;
    let Some(found) = moves.iter().find_map(|it| it.preview.clone().ok()) else { return moves };
    let lacks =
        |it: &mut Step, reason| it.preview.as_ref().is_err_and(|error| error.reason == reason);
    // A node may have the topic without this channel.
    moves.retain_mut(|it| !lacks(it, "CHANNEL_NOT_FOUND"));
    let others = Vec::from_iter(moves.extract_if(.., |it| lacks(it, NO_MESSAGE)).map(|it| it.node));
    moves.extend(ask(&others, &time(found.timestamp)).await);
    moves
}

fn time(nanos: i64) -> String {
    Timestamp::from_nanosecond(nanos.into()).unwrap_or_default().to_string()
}
