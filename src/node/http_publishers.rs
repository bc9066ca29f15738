//! The clients that have lately published over HTTP. They have no connection that `/stats` could
//! list, so the admin learns of them from here.

use std::time::Duration;

use dashmap::DashMap;
use grapevine_admin::health::HttpPublisher;
use grapevine_http::Remote;
use grapevine_protocol::{Moment, TopicName};
use http::header::USER_AGENT;
use http::request::Parts;

/// How long a client is listed after its last publish.
const LISTED_FOR: Duration = Duration::from_secs(3600);

/// Most clients of one topic. A further one replaces the one that has been idle the longest.
const CLIENTS_MAX: usize = 100;

/// Most bytes of a user agent that are kept.
const USER_AGENT_BYTES_MAX: usize = 100;

/// The client that has sent a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender<'a> {
    host: &'a str,
    user_agent: &'a str,
}

impl<'a> Sender<'a> {
    pub(crate) fn of(request: &'a Parts) -> Self {
        let address = request.extensions.get::<Remote>().map_or("", |remote| &remote.0);
        // Each connection of a client has another port.
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);

        // `to_str` accepts only ASCII, so the text can be cut anywhere.
        let user_agent = request.headers.get(USER_AGENT).and_then(|value| value.to_str().ok());
        let user_agent = user_agent.unwrap_or_default();
        Self { host, user_agent: user_agent.get(..USER_AGENT_BYTES_MAX).unwrap_or(user_agent) }
    }
}

#[derive(Debug)]
struct Client {
    publisher: HttpPublisher,
    last_publish: Moment,
}

/// The clients of each topic.
#[derive(Debug, Default)]
pub(crate) struct HttpPublishers(DashMap<TopicName, Vec<Client>>);

impl HttpPublishers {
    /// Counts messages that were acknowledged.
    pub(crate) fn note(&self, now: Moment, topic: &TopicName, sender: Sender<'_>, messages: usize) {
        let mut clients = self.0.entry(topic.clone()).or_default();
        let known = clients.iter_mut().find(|Client { publisher, .. }| {
            publisher.host == sender.host && publisher.user_agent == sender.user_agent
        });
        if let Some(client) = known {
            client.publisher.messages += messages as u64;
            client.last_publish = now;
            return;
        }

        if clients.len() == CLIENTS_MAX {
            clients.sort_by_key(|client| client.last_publish);
            clients.remove(0);
        }
        let publisher = HttpPublisher {
            host: sender.host.to_owned(),
            user_agent: sender.user_agent.to_owned(),
            messages: messages as u64,
        };
        clients.push(Client { publisher, last_publish: now });
    }

    pub(crate) fn of_topic(&self, topic: &TopicName) -> Vec<HttpPublisher> {
        let Some(clients) = self.0.get(topic) else { return Vec::new() };
        clients.iter().map(|client| client.publisher.clone()).collect()
    }

    pub(crate) fn forget_idle(&self, now: Moment) {
        self.0.retain(|_, clients| {
            clients.retain(|client| now.since(client.last_publish) < LISTED_FOR);
            !clients.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_keeps_the_clients_that_have_published_last() {
        let all = HttpPublishers::default();
        let topic = TopicName::new("t").unwrap();
        let at = |second: usize| Moment::default() + Duration::from_secs(second as u64);
        let publish = |second, host: &str| {
            all.note(at(second), &topic, Sender { host, user_agent: "curl" }, 2);
        };
        for second in 0..=CLIENTS_MAX {
            publish(second, &second.to_string());
            publish(second, "steady");
        }
        let listed = all.of_topic(&topic);
        assert_eq!(listed.len(), CLIENTS_MAX);
        assert!(listed.iter().any(|it| it.host == "steady" && it.messages == 202));
        assert!(listed.iter().all(|it| it.host != "0"));

        all.forget_idle(at(CLIENTS_MAX - 1) + LISTED_FOR);
        assert_eq!(all.of_topic(&topic).len(), 2);
    }
}
