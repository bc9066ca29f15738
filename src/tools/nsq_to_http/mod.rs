//! `nsq_to_http`: sends each message of a topic as an HTTP request.

mod request;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Parser;
use grapevine_config::values::{duration, integer};
use grapevine_net::url::REDIRECTIONS_MAX;
use grapevine_net::{HttpPool, Limits, tls};
use grapevine_protocol::{ChannelName, TopicName, VERSION};
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, StatusCode};

use super::command_line::{NsqTool, Sources, run_or_fail};
use super::forward::{Blame, Failure, Forwarder, Mode, Sink, run, status_every};
use request::{Endpoint, redirected, without_password};

const NAME: &str = "nsq_to_http";
const CONTENT_TYPE_DEFAULT: &str = "application/octet-stream";

/// How much of an answer is read to keep its connection.
const ANSWER_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of requests at the same time. Each has a connection.
const AT_ONCE_MAX: i64 = 10_000;

#[derive(Debug, Parser)]
#[command(name = NAME)]
pub struct ToHttpFlags {
    /// nsq topic
    #[arg(long, value_name = "string", default_value = "")]
    topic: String,
    /// nsq channel
    #[arg(long, value_name = "string", default_value = NAME)]
    channel: String,
    #[command(flatten)]
    sources: Sources,
    /// HTTP address to make a POST request to. data will be in the body (may be given multiple
    /// times)
    #[arg(long)]
    post: Vec<String>,
    /// HTTP address to make a GET request to. '%s' will be replaced with data (may be given
    /// multiple times)
    #[arg(long)]
    get: Vec<String>,
    /// Custom header for HTTP requests, 'Name: value' (may be given multiple times)
    #[arg(long)]
    header: Vec<String>,
    /// the Content-Type used for POST requests
    #[arg(long, value_name = "string", default_value = CONTENT_TYPE_DEFAULT)]
    content_type: String,
    /// the upstream request mode options: round-robin, hostpool, epsilon-greedy; any other: every
    /// message goes to all addresses
    #[arg(long, value_name = "string", default_value = "hostpool")]
    mode: String,
    /// number of concurrent publishers
    #[arg(long, value_name = "int", default_value = "100", value_parser = integer)]
    n: i64,
    /// % of messages to publish (float b/w 0 -> 1)
    #[arg(long, value_name = "float", default_value = "1")]
    sample: f64,
    /// the # of requests between logging status (per handler), 0 disables
    #[arg(long, value_name = "int", default_value = "250", value_parser = integer)]
    status_every: i64,
    /// timeout for HTTP connect
    #[arg(long, value_name = "duration", default_value = "2s", value_parser = duration)]
    http_client_connect_timeout: Duration,
    /// timeout for HTTP request
    #[arg(long, value_name = "duration", default_value = "20s", value_parser = duration)]
    http_client_request_timeout: Duration,
}

impl NsqTool for ToHttpFlags {
    fn check(&mut self, _rest: Vec<String>) -> Result<(), String> {
        if self.topic.is_empty() || self.channel.is_empty() {
            return Err("--topic and --channel are required".to_owned());
        }
        if self.content_type != CONTENT_TYPE_DEFAULT {
            if self.post.is_empty() {
                return Err("--content-type only used with --post".to_owned());
            }
            if self.content_type.is_empty() {
                return Err("--content-type requires a value when used".to_owned());
            }
        }
        self.sources.check()?;
        match (self.get.is_empty(), self.post.is_empty()) {
            (true, true) => return Err("--get or --post required".to_owned()),
            (false, false) => return Err("use --get or --post not both".to_owned()),
            _ => {}
        }
        if !(0.0..=1.0).contains(&self.sample) {
            return Err("ERROR: --sample must be between 0.0 and 1.0".to_owned());
        }
        if !(1..=AT_ONCE_MAX).contains(&self.n) {
            return Err(format!("--n must be between 1 and {AT_ONCE_MAX}"));
        }
        status_every(self.status_every).map(drop)
    }

    fn run(self) -> ExitCode {
        run_or_fail(forward(self))
    }
}

/// Forwards messages until a signal.
async fn forward(flags: ToHttpFlags) -> Result<(), String> {
    let topic = TopicName::new(&flags.topic).map_err(|_| "--topic is invalid")?;
    let channel = ChannelName::new(&flags.channel).map_err(|_| "--channel is invalid")?;
    let subscription = flags.sources.subscription(topic, channel, NAME);
    let endpoints = Arc::new(Endpoints::new(&flags)?);
    let addresses = flags.post.iter().chain(&flags.get);
    let names: Vec<_> = addresses.map(|address| without_password(address)).collect();
    let mode = Mode::named(&flags.mode, Mode::All);
    let every = status_every(flags.status_every)?;
    let forwarder = Arc::new(Forwarder::new(&names, mode, every, &subscription.options));
    let at_once = usize::try_from(flags.n).unwrap_or(1);
    run(vec![subscription], at_once, move |message| {
        let forwarder = Arc::clone(&forwarder);
        let endpoints = Arc::clone(&endpoints);
        async move {
            if flags.sample < 1.0 && rand::random::<f64>() > flags.sample {
                return message.finish();
            }
            let body = message.body().clone();
            forwarder.forward(message, &body, &*endpoints).await;
        }
    })
    .await
}

/// HTTP addresses that messages go to.
#[derive(Debug)]
struct Endpoints {
    all: Vec<Endpoint>,
    headers: HeaderMap,
    pool: HttpPool,
}

impl Endpoints {
    fn new(flags: &ToHttpFlags) -> Result<Self, String> {
        let mut headers = HeaderMap::new();
        let agent = format!("{NAME} v{VERSION}");
        headers.insert(USER_AGENT, HeaderValue::try_from(agent).map_err(|it| it.to_string())?);
        if !flags.post.is_empty() {
            let kind = HeaderValue::try_from(&flags.content_type);
            headers.insert(CONTENT_TYPE, kind.map_err(|_| "--content-type is no header's value")?);
        }
        for (name, value) in &request::headers(&flags.header)? {
            headers.insert(name, value.clone()); // also replaces a default header
        }
        let posts = flags.post.iter().map(|address| Endpoint::post(address));
        let gets = flags.get.iter().map(|address| Endpoint::get(address));
        let all = posts.chain(gets).collect::<Result<_, _>>()?;
        let limits = Limits {
            connect_timeout: flags.http_client_connect_timeout,
            request_timeout: flags.http_client_request_timeout,
            body_bytes_max: ANSWER_BYTES_MAX,
        };
        let tls = tls::client(tls::Trusted::BySystem, None, tls::Versions::Both)?;
        let kept_max = usize::try_from(flags.n).unwrap_or(1);
        Ok(Self { all, headers, pool: HttpPool::new(limits, Some(tls), kept_max) })
    }
}

impl Sink for Endpoints {
    async fn send(&self, destination: usize, body: &Bytes) -> Result<(), Failure> {
        let endpoint = &self.all[destination];
        let request = endpoint.request(body, &self.headers);
        let mut request = request.map_err(|why| Failure { why, blame: Blame::Message })?;
        for _ in 0..=REDIRECTIONS_MAX {
            let answer = self.pool.send(request.clone()).await;
            let answer = answer
                .map_err(|error| Failure { why: error.to_string(), blame: Blame::Destination })?;
            if endpoint.is_success(answer.status()) {
                return Ok(());
            }
            match redirected(&request, &answer) {
                Some(next) => request = next,
                None => return Err(refusal(answer.status())),
            }
        }
        let why = format!("stopped after {REDIRECTIONS_MAX} redirects");
        Err(Failure { why, blame: Blame::Destination })
    }
}

/// Converts a status other than success to a failure.
fn refusal(status: StatusCode) -> Failure {
    let blame = match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS => {
            Blame::Destination
        }
        _ if status.is_client_error() => Blame::Either,
        _ => Blame::Destination,
    };
    Failure { why: format!("got status code {}", status.as_u16()), blame }
}
