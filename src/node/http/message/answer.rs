//! `POST /message/finish`, `/message/requeue` and `/message/touch`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use grapevine_gossip::NodeId;
use grapevine_http::{ApiError, Outcome, Query, read_body, v1_json_text};
use grapevine_net::task::Tasks;
use grapevine_protocol::documents::MemberState;
use grapevine_protocol::{go_json, read_go_json};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::{
    COUNT_MAX, Caller, FINISH_PATH, FORBIDDEN, NODE_UNREACHABLE, REQUEUE_PATH, receipt_parameters,
    time,
};
use crate::Node;
use crate::gateway::directory::Peer;
use crate::gateway::http_consumer::{AnswerError, Verdict};
use crate::gateway::receipt::Receipt;
use crate::http::publish::{self, BODY_TOO_BIG};

const INVALID_RECEIPT: ApiError = ApiError::bad_request("INVALID_RECEIPT");
const NOT_IN_FLIGHT: ApiError = ApiError::not_found("NOT_IN_FLIGHT");
const TIMEOUT_TOO_LONG: ApiError = ApiError::bad_request("TIMEOUT_TOO_LONG");
const INVALID_DELAY: ApiError = ApiError::bad_request("INVALID_ARG_DELAY");
const INVALID_TIMEOUT: ApiError = ApiError::bad_request("INVALID_ARG_TIMEOUT");

/// The errors with which a single receipt is refused.
const REFUSALS: [ApiError; 6] =
    [INVALID_RECEIPT, NOT_IN_FLIGHT, FORBIDDEN, INVALID_DELAY, INVALID_TIMEOUT, TIMEOUT_TOO_LONG];

/// Longest body: far more than [`COUNT_MAX`] receipts need.
const BODY_BYTES_MAX: usize = 64 * 1024;

#[derive(Default, Deserialize, Serialize)]
struct Answered {
    /// The first refusal, if nothing was done.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    message: String,
    done: usize,
    refused: Vec<Refused>,
    /// A node of release 0.2.0 that has passed a touch with a `timeout` on fails without this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    knows_timeout: bool,
}

#[derive(Deserialize, Serialize)]
struct Refused {
    receipt: String,
    message: String,
}

/// The answer of a node that has refused a whole request.
#[derive(Deserialize)]
struct RefusedRequest {
    message: String,
}

impl Answered {
    fn refuse(&mut self, receipt: &str, error: &ApiError) {
        self.refused.push(Refused { receipt: receipt.to_owned(), message: error.code.to_owned() });
    }

    fn into_response(mut self) -> Response {
        let mut status = StatusCode::OK;
        if let Some(first) = self.refused.first().filter(|_| self.done == 0) {
            status = refusal_named(&first.message).status;
            self.message = first.message.clone();
        }
        v1_json_text(status, go_json(&self).into())
    }
}

fn refusal_named(code: &str) -> ApiError {
    REFUSALS.into_iter().find(|it| it.code == code).unwrap_or(NODE_UNREACHABLE)
}

/// What a request does with its messages. A time that its route has no use for is refused.
fn verdict(node: &Node, path: &str, query: &Query) -> Result<Verdict, ApiError> {
    let delay = time(query, "delay", node.options.max_req_timeout, INVALID_DELAY.code)?;
    let delay = delay.unwrap_or_default();
    let timeout = time(query, "timeout", node.options.max_msg_timeout, INVALID_TIMEOUT.code)?;
    let is_unseen = query.first("scope").is_some() && query.first("unseen") == Some("true");
    let verdict = match path {
        FINISH_PATH => Verdict::Finish,
        REQUEUE_PATH if is_unseen => Verdict::Unseen,
        REQUEUE_PATH => Verdict::Requeue(delay),
        _ => Verdict::Touch(timeout),
    };
    if !delay.is_zero() && !matches!(verdict, Verdict::Requeue(_)) {
        return Err(INVALID_DELAY);
    }
    let is_touch = matches!(verdict, Verdict::Touch(_));
    if timeout.is_some_and(|timeout| !is_touch || timeout < Duration::from_millis(1)) {
        return Err(INVALID_TIMEOUT);
    }
    Ok(verdict)
}

/// Answers a delivery of this node.
async fn answer_here(node: &Node, receipt: &Receipt, verdict: Verdict) -> Result<(), ApiError> {
    let http_consumer = node
        .gateway
        .http_consumers()
        .find(&receipt.topic, &receipt.channel)
        .ok_or(NOT_IN_FLIGHT)?;
    http_consumer.answer(receipt, verdict).await.map_err(|error| match error {
        AnswerError::NotInFlight => NOT_IN_FLIGHT,
        AnswerError::TimeoutTooLong => TIMEOUT_TOO_LONG,
    })
}

pub(super) async fn answer(
    State(node): State<Arc<Node>>,
    caller: Caller,
    request: Request,
) -> Outcome {
    let (parts, mut body) = request.into_parts();
    let Ok(lines) = read_body(&mut body, BODY_BYTES_MAX).await else {
        return Ok(publish::answer(Err(BODY_TOO_BIG), body).await);
    };
    let path = parts.uri.path();
    let query = Query::parse(parts.uri.query())?;
    let verdict = verdict(&node, path, &query)?;
    let lines = String::from_utf8_lossy(&lines);
    let lines = lines.trim_start_matches('\u{feff}').split_ascii_whitespace();
    let texts = Vec::from_iter(query.all("receipt").chain(lines));
    match texts.len() {
        0 => return Err(ApiError::bad_request("MISSING_ARG_RECEIPT")),
        1..=COUNT_MAX => {}
        _ => return Err(ApiError::bad_request("TOO_MANY_RECEIPTS")),
    }
    let (own, _) = node.registry.replication().identity();
    let mut answered = Answered::default();
    let mut far = BTreeMap::<_, Vec<_>>::new();
    for text in texts {
        let receipt = Receipt::parse(text).ok_or(INVALID_RECEIPT);
        match receipt.and_then(|it| caller.check(&it.topic, &it.channel).map(|()| it)) {
            Err(error) => answered.refuse(text, &error),
            Ok(receipt) if receipt.node == own => match answer_here(&node, &receipt, verdict).await
            {
                Ok(()) => answered.done += 1,
                Err(error) => answered.refuse(text, &error),
            },
            // Another node has the address today. Passing the receipt on could go in circles.
            Ok(_) if query.first("scope").is_some() => answered.refuse(text, &NODE_UNREACHABLE),
            Ok(receipt) => far.entry(receipt.node).or_default().push(text.to_owned()),
        }
    }
    let time = match verdict {
        Verdict::Requeue(delay) => format!("&delay={}ms", delay.as_millis()),
        Verdict::Touch(Some(timeout)) => format!("&timeout={}ms", timeout.as_millis()),
        Verdict::Finish | Verdict::Unseen | Verdict::Touch(None) => String::new(),
    };
    let target = format!("{path}?scope=node{time}");
    let names_timeout = matches!(verdict, Verdict::Touch(Some(_)));
    answered.knows_timeout = names_timeout && query.first("scope").is_some();
    for Passed { texts, answer: passed } in pass_all_on(&node, &caller, &target, far).await {
        match passed {
            Ok(Answered { done, refused, .. }) => {
                answered.done += done;
                answered.refused.extend(refused);
            }
            Err(error) => {
                for text in texts {
                    answered.refuse(&text, &error);
                }
            }
        }
    }
    Ok(answered.into_response())
}

/// The receipts of one node, and its answer.
struct Passed {
    texts: Vec<String>,
    answer: Result<Answered, ApiError>,
}

/// Asks the nodes side by side, so that messages do not time out behind a node that hangs.
async fn pass_all_on(
    node: &Arc<Node>,
    caller: &Caller,
    target: &str,
    receipts: BTreeMap<NodeId, Vec<String>>,
) -> Vec<Passed> {
    let mut passing = Tasks::default();
    for (id, texts) in receipts {
        let node = Arc::clone(node);
        let caller = caller.clone();
        let target = target.to_owned();
        passing.spawn(async move {
            let answer = pass_on(&node, &caller, id, &target, &texts).await;
            (id, Passed { texts, answer })
        });
    }
    BTreeMap::from_iter(passing.join_all().await).into_values().collect()
}

/// Sends receipts to their node. The address comes from gossip, never from a receipt.
async fn pass_on(
    node: &Node,
    caller: &Caller,
    to: NodeId,
    target: &str,
    receipts: &[String],
) -> Result<Answered, ApiError> {
    let members = node.registry.cluster().handle().members();
    let member =
        members.into_iter().find(|member| member.node == to && member.state != MemberState::Down);
    let record = member.and_then(|member| member.record).ok_or(NODE_UNREACHABLE)?;
    let address = Peer::of(&record.producer).http;
    let receipts = receipt_parameters(receipts.iter().map(String::as_str));
    let url = format!("http://{address}{target}{receipts}");
    let answer = caller.ask(node, &url, Duration::ZERO).await;
    let answer = answer.inspect_err(|error| node.gateway.reachability().failed(&address, error));
    let answer = answer.map_err(|_| NODE_UNREACHABLE)?;
    node.gateway.reachability().reached(&address);
    read_go_json(&answer.body).map_err(|_| match answer.status {
        401 | 403 => FORBIDDEN,
        // That node may have lower limits for the times than this one.
        400 => read_go_json(&answer.body)
            .map_or(NODE_UNREACHABLE, |it: RefusedRequest| refusal_named(&it.message)),
        _ => NODE_UNREACHABLE,
    })
}
