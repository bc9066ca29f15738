//! `POST /message/finish`, `/message/requeue` and `/message/touch`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use grapevine_gossip::NodeId;
use grapevine_http::{ApiError, Outcome, Query, read_body, v1_json_text};
use grapevine_protocol::{go_json, read_go_json};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::{COUNT_MAX, Caller, FORBIDDEN, NODE_UNREACHABLE, PATHS, time};
use crate::node::Node;
use crate::node::gateway::desk::Verdict;
use crate::node::gateway::directory::Peer;
use crate::node::gateway::receipt::Receipt;
use crate::node::http::publish::{self, BODY_TOO_BIG};

const INVALID_RECEIPT: ApiError = ApiError::bad_request("INVALID_RECEIPT");
const NOT_IN_FLIGHT: ApiError = ApiError::not_found("NOT_IN_FLIGHT");

/// Longest body: far more than [`COUNT_MAX`] receipts need.
const BODY_BYTES_MAX: usize = 64 * 1024;

#[derive(Default, Deserialize, Serialize)]
struct Answered {
    /// The first refusal, if nothing was done.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    message: String,
    done: usize,
    refused: Vec<Refused>,
}

#[derive(Deserialize, Serialize)]
struct Refused {
    receipt: String,
    message: String,
}

impl Answered {
    fn refuse(&mut self, receipt: &str, error: &ApiError) {
        self.refused.push(Refused { receipt: receipt.to_owned(), message: error.code.to_owned() });
    }

    fn into_response(mut self) -> Response {
        let mut status = StatusCode::OK;
        if let Some(first) = self.refused.first().filter(|_| self.done == 0) {
            let mut errors = [INVALID_RECEIPT, NOT_IN_FLIGHT, FORBIDDEN].into_iter();
            status = errors.find(|it| it.code == first.message).unwrap_or(NODE_UNREACHABLE).status;
            self.message = first.message.clone();
        }
        v1_json_text(status, go_json(&self).into())
    }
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
    let (path, query) = (parts.uri.path(), Query::parse(parts.uri.query())?);
    let delay = time(&query, "delay", node.options.max_req_timeout, "INVALID_ARG_DELAY")?;
    let delay = delay.unwrap_or_default();
    let verdict = match path {
        _ if path == PATHS[1] => Verdict::Finish,
        _ if path == PATHS[2] => Verdict::Requeue(delay),
        _ => Verdict::Touch,
    };
    let lines = String::from_utf8_lossy(&lines);
    let lines = lines.trim_start_matches('\u{feff}').split_ascii_whitespace();
    let texts = Vec::from_iter(query.first("receipt").into_iter().chain(lines));
    match texts.len() {
        0 => return Err(ApiError::bad_request("MISSING_ARG_RECEIPT")),
        1..=COUNT_MAX => {}
        _ => return Err(ApiError::bad_request("TOO_MANY_RECEIPTS")),
    }
    let (own, _) = node.registry.replication.identity();
    let (mut answered, mut far) = (Answered::default(), BTreeMap::<_, Vec<_>>::new());
    for text in texts {
        let receipt = Receipt::parse(text).ok_or(INVALID_RECEIPT);
        match receipt.and_then(|it| caller.check(&it.topic, &it.channel).map(|()| it)) {
            Err(error) => answered.refuse(text, &error),
            Ok(receipt) if receipt.node == own => {
                let desk = node.gateway.desks().find(&receipt.topic, &receipt.channel);
                match desk.is_some_and(|desk| desk.answer(&receipt, verdict)) {
                    true => answered.done += 1,
                    false => answered.refuse(text, &NOT_IN_FLIGHT),
                }
            }
            // Another node has the address today. Passing the receipt on could go in circles.
            Ok(_) if query.first("scope").is_some() => answered.refuse(text, &NODE_UNREACHABLE),
            Ok(receipt) => far.entry(receipt.node).or_default().push(text),
        }
    }
    let target = format!("{path}?scope=node&delay={}ms", delay.as_millis());
    for (id, texts) in far {
        match pass_on((&node, &caller), id, &target, &texts).await {
            Ok(Answered { done, refused, .. }) => {
                answered.done += done;
                answered.refused.extend(refused);
            }
            Err(error) => texts.iter().for_each(|text| answered.refuse(text, &error)),
        }
    }
    Ok(answered.into_response())
}

/// Sends receipts to their node. The address comes from gossip, never from a receipt.
async fn pass_on(
    (node, caller): (&Node, &Caller),
    to: NodeId,
    target: &str,
    receipts: &[&str],
) -> Result<Answered, ApiError> {
    let members = node.registry.cluster().handle().members();
    let member = members.into_iter().find(|member| member.node == to && member.state != "down");
    let record = member.and_then(|member| member.record).ok_or(NODE_UNREACHABLE)?;
    let url = format!("http://{}{target}", Peer::of(&record.producer).http);
    let answer = caller.ask(node, &url, receipts.join("\n").into(), Duration::ZERO).await;
    let answer = answer.ok_or(NODE_UNREACHABLE)?;
    let error = if matches!(answer.status, 401 | 403) { FORBIDDEN } else { NODE_UNREACHABLE };
    read_go_json(&answer.body).map_err(|_| error)
}
