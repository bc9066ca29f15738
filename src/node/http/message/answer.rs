//! `POST /message/finish`, `/message/requeue`, `/message/touch` and `/message/reject`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::IntoResponse as _;
use grapevine_http::{ApiError, Outcome, Query, read_body};
use grapevine_remote::servers::escaped;

use super::answered::{
    Answered, Failure, INVALID_DELAY, INVALID_RECEIPT, INVALID_TIMEOUT, NOT_IN_FLIGHT,
    TIMEOUT_TOO_LONG,
};
use super::pass_on::pass_all_on;
use super::{
    BODY_BYTES_MAX, COUNT_MAX, Caller, FINISH_PATH, NODE_UNREACHABLE, REJECT_PATH, REQUEUE_PATH,
    leased, reject, time,
};
use crate::Node;
use crate::background::dead_letters::Mover;
use crate::gateway::http_consumer::{AnswerError, Verdict};
use crate::gateway::receipt::Receipt;
use crate::http::dead_letters::make::{check_channel, detail_of, refusal_of};
use crate::http::delay::delay_of;
use crate::http::publish::{self, BODY_TOO_BIG};

/// What a request does with its messages. A time that its route has no use for is refused.
fn verdict<'a>(node: &Node, path: &str, query: &'a Query) -> Result<Verdict<'a>, ApiError> {
    let delay = delay_of(query).ok().filter(|delay| *delay <= node.options.max_req_timeout);
    let delay = delay.ok_or(INVALID_DELAY)?;
    let timeout = time(query, "timeout", node.options.max_msg_timeout, INVALID_TIMEOUT.code)?;
    let is_unseen = query.first("scope").is_some() && query.first("unseen") == Some("true");
    let verdict = match path {
        FINISH_PATH => Verdict::Finish,
        REQUEUE_PATH if is_unseen => Verdict::Unseen,
        REQUEUE_PATH => Verdict::Requeue(delay),
        REJECT_PATH => Verdict::Reject(detail_of(query)?),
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

/// Answers deliveries that one node has made from one channel, if that is this node. Their dead
/// letters are stored together, because each store waits for the disk.
///
/// # Errors
///
/// The error of them all. Otherwise each has a result.
async fn answer_here(
    node: &Node,
    receipts: &[(&str, Receipt)],
    verdict: Verdict<'_>,
) -> Result<Vec<Result<(), ApiError>>, ApiError> {
    let (_, Receipt { node: from, topic, channel, .. }) = &receipts[0];
    let (own, _) = node.registry.replication().identity();
    let http_consumer = node.gateway.http_consumers().find(topic, channel);
    let http_consumer = http_consumer.filter(|_| *from == own).ok_or(NOT_IN_FLIGHT)?;
    let mut mover = None;
    if matches!(verdict, Verdict::Reject(_)) {
        check_channel(topic, channel)?;
        mover = Some(Mover::start(&node.registry, http_consumer.topic(), channel.clone()).await);
    }

    let mut results = Vec::new();
    for (_, receipt) in receipts {
        results.push(http_consumer.answer(receipt, verdict).await.map_err(|error| match error {
            AnswerError::NotInFlight => NOT_IN_FLIGHT,
            AnswerError::TimeoutTooLong => TIMEOUT_TOO_LONG,
        }));
    }
    let Some(mover) = mover else { return Ok(results) };

    let ids = receipts.iter().map(|(_, receipt)| receipt.id);
    let set_aside = Vec::from_iter(ids.zip(&mut results).filter(|(_, result)| result.is_ok()));
    if let Err(not_stored) = mover.store(set_aside.iter().map(|(id, _)| *id).collect()).await {
        for (_, result) in set_aside.into_iter().filter(|(id, _)| not_stored.ids.contains(id)) {
            *result = Err(refusal_of(&not_stored));
        }
    }
    Ok(results)
}

/// Completes the result that this node has had for a receipt, which may be that of a lease. Returns
/// `None` if the receipt must go to its node.
async fn answer_if_known(
    node: &Arc<Node>,
    caller: &Caller,
    (receipt, here): (&Receipt, Result<(), ApiError>),
    verdict: Verdict<'_>,
) -> Option<Result<(), Failure>> {
    if here == Err(NOT_IN_FLIGHT)
        && let Some(result) = leased::answer(node, caller, receipt, verdict).await
    {
        return Some(result);
    }
    let (own, _) = node.registry.replication().identity();
    (receipt.node == own).then(|| here.map_err(|error| Failure::here(&node.options, error)))
}

fn is_from_same_channel(one: &Receipt, other: &Receipt) -> bool {
    (one.node, &one.topic, &one.channel) == (other.node, &other.topic, &other.channel)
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
    // No receipt has these characters, but a form and JSON do.
    if lines.contains(['=', ':']) {
        return Ok(grapevine_http::parameters_in_body());
    }
    let lines = lines.trim_start_matches('\u{feff}').split_ascii_whitespace();
    let texts = Vec::from_iter(query.all("receipt").chain(lines));
    let has = |name| query.first(name).is_some();
    match texts.len() {
        0 if path == REJECT_PATH && (has("id") || has("topic")) => {
            return reject::by_id(node, caller, &query).await;
        }
        0 => return Err(ApiError::bad_request("MISSING_ARG_RECEIPT")),
        _ if path == REJECT_PATH && has("id") => {
            return Err(ApiError::bad_request("RECEIPT_AND_ID"));
        }
        1..=COUNT_MAX => {}
        _ => return Err(ApiError::bad_request("TOO_MANY_RECEIPTS")),
    }
    let failure = |error| Failure::here(&node.options, error);
    let mut answered = Answered::default();
    let mut receipts = Vec::new();
    for text in texts {
        let receipt = Receipt::parse(text).ok_or(INVALID_RECEIPT);
        match receipt.and_then(|it| caller.check(&it.topic, &it.channel).map(|()| it)) {
            Ok(receipt) => receipts.push((text, receipt)),
            Err(error) => answered.add(text, Err(failure(error))),
        }
    }
    let mut far = BTreeMap::<_, Vec<_>>::new();
    for together in receipts.chunk_by(|(_, one), (_, other)| is_from_same_channel(one, other)) {
        let results = answer_here(&node, together, verdict).await;
        let results = results.unwrap_or_else(|error| vec![Err(error); together.len()]);
        for ((text, receipt), here) in together.iter().zip(results) {
            match answer_if_known(&node, &caller, (receipt, here), verdict).await {
                Some(result) => answered.add(text, result),
                // Another node has the address today. Passing the receipt on could go in circles.
                None if has("scope") => answered.add(text, Err(failure(NODE_UNREACHABLE))),
                None => far.entry(receipt.node).or_default().push((*text).to_owned()),
            }
        }
    }
    let parameter = match verdict {
        Verdict::Requeue(delay) => format!("&delay={}ms", delay.as_millis()),
        Verdict::Touch(Some(timeout)) => format!("&timeout={}ms", timeout.as_millis()),
        Verdict::Reject(detail) => format!("&reason={}", escaped(detail)),
        Verdict::Finish | Verdict::Unseen | Verdict::Touch(None) => String::new(),
    };
    let target = format!("{path}?scope=node{parameter}");
    answered.merge(pass_all_on(&node, &caller, &target, far).await);
    leased::answer_unreachable(&node, &caller, &mut answered, verdict).await;
    Ok(answered.into_response())
}
