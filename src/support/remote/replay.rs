//! The place to which `grapevine seek` and the web admin move a channel.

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

/// Where a channel is moved to.
#[derive(Clone, Debug)]
pub struct Place {
    to: String,
    drops: bool,
}

impl Place {
    /// The place that a user has written. With `drops`, unfinished messages before it are dropped.
    pub fn new(to: &str, drops: bool) -> Self {
        match seek_target(to, wall_ns()) {
            // The time is in the user's zone, whatever zone the nodes are in.
            Some(Target::Time(at)) if duration(to).is_err() => Self { to: time(at), drops },
            Some(Target::Newest) => Self { to: to.to_owned(), drops: true },
            _ => Self { to: to.to_owned(), drops },
        }
    }

    pub(crate) const fn drops(&self) -> bool {
        self.drops
    }

    /// All parameters of a seek of the channel that `names` has.
    pub(crate) fn query(&self, names: &str) -> String {
        format!("{names}&drop={}&to={}", self.drops, escaped(&self.to))
    }

    /// Asks `nodes` what a move to this place would do to the channel that `names` has.
    ///
    /// Only one node has the message with an id. The others go to the time of its publish.
    pub(crate) async fn plan(&self, servers: &Servers, nodes: &[String], names: &str) -> Vec<Step> {
        let mut steps = self.ask(servers, nodes, names).await;
        let Some(found) = steps.iter().find_map(|it| it.preview.clone().ok()) else { return steps };

        // A node may have the topic without this channel.
        steps.retain(|step| !is_refused(step, "CHANNEL_NOT_FOUND"));

        let lacking = steps.extract_if(.., |step| is_refused(step, NO_MESSAGE));
        let lacking = Vec::from_iter(lacking.map(|step| step.node));
        let by_time = Self { to: time(found.timestamp), drops: self.drops };
        steps.extend(by_time.ask(servers, &lacking, names).await);
        steps
    }

    async fn ask(&self, servers: &Servers, nodes: &[String], names: &str) -> Vec<Step> {
        let path = format!("/channel/seek?{}", self.query(names));
        Step::at_each(servers.get_all(nodes, &path, Timeout::Full).await, &path, Some)
    }
}

fn is_refused(step: &Step, reason: &str) -> bool {
    step.preview.as_ref().is_err_and(|error| error.reason == reason)
}

fn time(nanos: i64) -> String {
    Timestamp::from_nanosecond(nanos.into()).unwrap_or_default().to_string()
}
