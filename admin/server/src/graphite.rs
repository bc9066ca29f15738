//! Graphite: rates for programs, and its pictures if `-proxy-graphite` is set.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use data_encoding::BASE64;
use grapevine_admin::pages::Graphs;
use grapevine_http::{ApiError, Query, json};
use grapevine_net::{Answer, HttpClient, HttpError, Limits, tls};
use grapevine_protocol::read_go_json;
use grapevine_remote::servers::escaped;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use tracing::warn;

use super::Admin;
use super::caller::Caller;
use super::flags::NsqadminOptions;

/// Maximum size of a picture or a list of metrics.
const BODY_BYTES_MAX: usize = 32 << 20;

/// A graphite server, which stores metrics of the past.
#[derive(Debug)]
pub(super) struct Graphite {
    /// The URL without a slash at the end and without credentials.
    url: String,
    /// The value of the header `Authorization`.
    credentials: Option<String>,
    client: HttpClient,
}

/// One target's series from `/render?format=json`. Each point has a value and its time.
#[derive(Debug, Deserialize)]
struct Series {
    datapoints: Vec<(Option<f64>, f64)>,
}

impl Graphite {
    /// `url` may have a name and a password. `None` if it is empty.
    ///
    /// # Errors
    ///
    /// TLS cannot be set up.
    pub(super) fn new(url: &str, limits: Limits) -> Result<Option<Self>, String> {
        let Some((scheme, rest)) = url.trim_end_matches('/').split_once("://") else {
            return Ok(None);
        };
        let (credentials, rest) = match rest.split_once('@') {
            Some((credentials, rest)) => (Some(basic(credentials)), rest),
            None => (None, rest),
        };
        let tls = match scheme {
            "https" => Some(tls::client(tls::Trusted::BySystem, None, tls::Versions::Both)?),
            _ => None,
        };
        let client = HttpClient::new(Limits { body_bytes_max: BODY_BYTES_MAX, ..limits }, tls)
            .without_probes();
        Ok(Some(Self { url: format!("{scheme}://{rest}"), credentials, client }))
    }

    /// The settings for graphs on the pages.
    pub(super) fn graphs(&self, options: &NsqadminOptions) -> Graphs {
        let is_proxied = options.proxy_graphite;
        Graphs {
            url: if is_proxied { options.base_path.clone() } else { self.url.clone() },
            is_proxied,
            prefix: options.statsd_prefix.clone(),
            counter_format: options.statsd_counter_format.clone(),
            gauge_format: options.statsd_gauge_format.clone(),
        }
    }

    async fn render(&self, query: &str, more: &[(&str, &str)]) -> Result<Answer, HttpError> {
        let mut headers = more.to_vec();
        if let Some(credentials) = &self.credentials {
            headers.push((AUTHORIZATION.as_str(), credentials));
        }
        self.client.get(&format!("{}/render?{query}", self.url), &headers).await
    }

    /// The rate of a counter per second, in the last complete interval.
    async fn rate(&self, target: &str, interval: Duration) -> Result<String, String> {
        let seconds = interval.as_secs().max(1);
        let query = format!(
            "format=json&from=-{}sec&target={}&until=-{seconds}sec",
            seconds * 2,
            escaped(target)
        );
        let answer = self.render(&query, &[]).await.map_err(|error| error.to_string())?;
        if answer.status != 200 {
            return Err(format!("HTTP status {}", answer.status));
        }
        let series: Vec<Series> = read_go_json(&answer.body).map_err(|error| error.to_string())?;
        let point = series.first().and_then(|series| series.datapoints.first());
        Ok(match point {
            Some((Some(sum), _)) if *sum >= 0.0 => format!("{:.2}", sum / seconds as f64),
            Some(_) | None => "N/A".to_owned(),
        })
    }
}

/// `name:password` of a URL as a header.
fn basic(credentials: &str) -> String {
    let plain: Vec<u8> = percent_decode_str(credentials).collect();
    let colon = if credentials.contains(':') { "" } else { ":" };
    format!("Basic {}", BASE64.encode(&[&plain, colon.as_bytes()].concat()))
}

/// `GET /api/graphite?metric=rate&target=`
pub(super) async fn rate(
    State(admin): State<Arc<Admin>>,
    query: Query,
) -> Result<Response, ApiError> {
    let metric = query.require("metric", "INVALID_ARG_METRIC")?;
    if metric != "rate" {
        return Err(ApiError::bad_request("INVALID_ARG_METRIC"));
    }
    let target = query.require("target", "INVALID_ARG_TARGET")?;
    let Some(graphite) = &admin.graphite else {
        warn!("there is no -graphite-url to ask for rates");
        return Err(ApiError::INTERNAL_ERROR);
    };
    match graphite.rate(target, admin.options.statsd_interval).await {
        Ok(rate) => Ok(json(&serde_json::json!({ "rate": rate }))),
        Err(error) => {
            warn!(%error, "graphite returned no rate");
            Err(ApiError::INTERNAL_ERROR)
        }
    }
}

/// `GET /render`: passes on graphite's answer to the same query.
pub(super) async fn proxy(
    State(admin): State<Arc<Admin>>,
    caller: Caller,
    uri: Uri,
) -> Result<Response, ApiError> {
    let graphite = admin.graphite.as_ref().ok_or(ApiError::NOT_FOUND)?;
    let from = caller.remote.rsplit_once(':').map_or("", |(ip, _)| ip);
    let more = [("X-Forwarded-For", from)];
    let bad_gateway = ApiError { status: StatusCode::BAD_GATEWAY, code: "GRAPHITE_UNREACHABLE" };
    let answer =
        graphite.render(uri.query().unwrap_or_default(), &more).await.map_err(|error| {
            warn!(%error, "graphite does not answer");
            bad_gateway
        })?;
    let mut response = Response::new(answer.body.into());
    *response.status_mut() = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
    let kind = answer.headers.get(CONTENT_TYPE).cloned();
    let kind = kind.unwrap_or(HeaderValue::from_static("application/octet-stream"));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, kind);
    // An open page asks for the same picture repeatedly.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("max-age=60"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_of_the_url_become_a_header() {
        let limits = Limits {
            connect_timeout: Duration::ZERO,
            request_timeout: Duration::ZERO,
            body_bytes_max: 0,
        };
        let graphite = Graphite::new("http://me:p%40ss@host:80/g/", limits).unwrap().unwrap();
        assert_eq!(graphite.url, "http://host:80/g");
        assert_eq!(graphite.credentials.as_deref(), Some("Basic bWU6cEBzcw=="));
        assert!(Graphite::new("", limits).unwrap().is_none());
    }
}
