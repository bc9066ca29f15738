//! The lookups of a standalone gateway. They are asked side by side, and one that hangs is left out
//! until it answers again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use grapevine_client::Lookup;
use grapevine_net::task::Tasks;
use grapevine_net::{Answer, Credentials, HttpClient, HttpError, MemberAddresses};
use grapevine_protocol::read_go_json;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::answer_times::AnswerTimes;
use super::reachability::Reachability;

/// How long a request waits for a lookup that is not known to be slow.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);

/// What a request does if no lookup answers in time.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum IfLate {
    /// It goes on without an answer.
    GoOn,
    /// It waits for the first answer, up to `-http-client-request-timeout`.
    Wait,
}

/// Clones share their state.
#[derive(Clone)]
pub(super) struct Lookups {
    all: Arc<[Lookup]>,
    http: Arc<HttpClient>,
    /// By lookup and route, because `/nodes` of a large cluster takes longer than `/channels`.
    times: AnswerTimes,
    reachability: Arc<Reachability>,
}

impl Lookups {
    pub(super) fn new(all: Vec<Lookup>, http: HttpClient) -> Self {
        let reachability = Arc::new(Reachability::of("a lookup"));
        Self {
            all: all.into(),
            http: Arc::new(http),
            times: AnswerTimes::new(LOOKUP_TIMEOUT),
            reachability,
        }
    }

    pub(super) fn all(&self) -> &[Lookup] {
        &self.all
    }

    /// The same lookups, which get a caller's secret if they ask for one. `requires_tls`: as for
    /// [`HttpClient::requiring_tls`].
    pub(super) fn on_behalf(&self, credentials: Credentials, requires_tls: bool) -> Self {
        let http =
            HttpClient::clone(&self.http).with_credentials(credentials).requiring_tls(requires_tls);
        Self { http: Arc::new(http), ..self.clone() }
    }

    /// The documents of the lookups that answer.
    pub(super) async fn ask<T: DeserializeOwned>(&self, path: &str, if_late: IfLate) -> Vec<T> {
        self.answers(path, if_late).await.iter().filter_map(document).collect()
    }

    /// The members that each of the lookups knows.
    pub(super) async fn members(&self) -> Vec<MemberAddresses> {
        let answers = self.answers(MemberAddresses::PATH, IfLate::Wait).await;
        let members = |answer: &Answer| match answer.status {
            404 => Some(MemberAddresses::default()),
            _ => document(answer),
        };
        answers.iter().filter_map(members).collect()
    }

    async fn answers(&self, path: &str, if_late: IfLate) -> Vec<Answer> {
        let mut asking = Tasks::default();
        for lookup in self.all() {
            asking.spawn(self.clone().get_in_time(lookup.base().to_owned(), path.to_owned()));
        }
        let mut answers = Vec::from_iter(asking.join_all().await.into_iter().flatten());
        if answers.is_empty() && if_late == IfLate::Wait {
            answers.extend(self.first_answer(path).await);
        }
        answers
    }

    /// Sends a POST to all lookups. Once one has answered, late ones go on in the background.
    pub(super) async fn tell(&self, path: &str) {
        let mut telling = Tasks::default();
        for lookup in self.all() {
            let Self { http, reachability, .. } = self.clone();
            let base = lookup.base().to_owned();
            let url = format!("{base}{path}");
            telling.spawn(async move {
                let answer = http.post(&url, &[], Bytes::new()).await;
                // A change may need TLS, and so can fail at a lookup that answers queries.
                answer.inspect_err(|error| reachability.failed(&base, error)).is_ok()
            });
        }
        while let Some(Ok(false)) = telling.join_next().await {}
        let _ =
            timeout(LOOKUP_TIMEOUT, async { while telling.join_next().await.is_some() {} }).await;
        telling.detach_all();
    }

    async fn get_in_time(self, base: String, path: String) -> Option<Answer> {
        let route = format!("{base}{}", path.split('?').next().unwrap_or_default());
        let time_limit = self.times.time_limit(&route)?;
        let began = Instant::now();
        let Ok(answer) = timeout(time_limit, self.clone().get(base.clone(), path.clone())).await
        else {
            self.reachability.failed(&base, &HttpError::Timeout(time_limit));
            self.times.clone().missed(&route, move || {
                let answer = self.clone().get(base.clone(), path.clone());
                async move { answer.await.is_some() }
            });
            return None;
        };
        if answer.is_some() {
            self.times.answered(&route, began.elapsed());
        }
        answer
    }

    async fn first_answer(&self, path: &str) -> Option<Answer> {
        let mut asking = Tasks::default();
        for lookup in self.all() {
            asking.spawn(self.clone().get(lookup.base().to_owned(), path.to_owned()));
        }
        loop {
            if let Ok(Some(answer)) = asking.join_next().await? {
                return Some(answer);
            }
        }
    }

    /// `None`: the lookup does not answer, or has a fault of its own, as during its start.
    async fn get(self, base: String, path: String) -> Option<Answer> {
        let cause = match self.http.get(&format!("{base}{path}"), &[]).await {
            Ok(answer) if answer.status < 500 => return Some(answer),
            Ok(answer) => format!("HTTP status {}", answer.status),
            Err(error) => error.to_string(),
        };
        self.reachability.failed(&base, &cause);
        None
    }
}

fn document<T: DeserializeOwned>(answer: &Answer) -> Option<T> {
    (answer.status == 200).then(|| read_go_json(&answer.body).ok())?
}
