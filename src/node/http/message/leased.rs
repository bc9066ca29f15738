//! Answers a receipt whose delivery has become a [lease](grapevine_leases). Any node can do that,
//! wherever the message is now.

use std::sync::Arc;
use std::time::Duration;

use grapevine_leases::{Answer, JobLease, Outcome};
use tokio::time::{Instant, sleep};

use super::answered::{Answered, Failure, NOT_IN_FLIGHT, TIMEOUT_TOO_LONG};
use super::{Caller, reject};
use crate::Node;
use crate::gateway::http_consumer::{SHORTENED_MAX, Verdict};
use crate::gateway::receipt::Receipt;
use crate::http::dead_letters::make::NewLetter;

/// How long an answer waits for the leases of a node that has just closed its ports.
const LEASE_WAIT_MAX: Duration = Duration::from_millis(250);

/// Time between two looks for them.
const POLL_PERIOD: Duration = Duration::from_millis(10);

fn lease_of(node: &Node, receipt: &Receipt) -> Option<JobLease> {
    let lease = node.registry.executor().lease(&receipt.topic, &receipt.channel, receipt.id);
    lease.filter(|lease| lease.serial() == receipt.serial)
}

/// Answers a receipt. Returns `None` if it has no lease.
pub(super) async fn answer(
    node: &Arc<Node>,
    caller: &Caller,
    receipt: &Receipt,
    verdict: Verdict<'_>,
) -> Option<Result<(), Failure>> {
    let lease = lease_of(node, receipt)?;
    Some(answer_lease(node, caller, receipt, lease, verdict).await)
}

async fn answer_lease(
    node: &Arc<Node>,
    caller: &Caller,
    receipt: &Receipt,
    mut lease: JobLease,
    verdict: Verdict<'_>,
) -> Result<(), Failure> {
    let Receipt { topic, channel, id, .. } = receipt;
    let failure = |error| Failure::here(&node.options, error);
    let now = node.registry.clock().moment();
    if !lease.is_running(now) {
        return Err(failure(NOT_IN_FLIGHT));
    }
    let answer = match verdict {
        Verdict::Finish => Answer::End(Outcome::Finished),
        Verdict::Requeue(delay) => Answer::End(Outcome::Requeued(delay)),
        Verdict::Unseen => Answer::End(Outcome::Unseen),
        Verdict::Touch(Some(timeout))
            if now + timeout > lease.latest_deadline() + SHORTENED_MAX =>
        {
            return Err(failure(TIMEOUT_TOO_LONG));
        }
        Verdict::Touch(timeout) => Answer::Touch(timeout),
        Verdict::Reject(detail) => {
            // Only the node that holds the message can store the dead letter.
            let letter = NewLetter::new(topic.clone(), channel.clone(), *id).map_err(failure)?;
            reject::anywhere(node, caller, (letter, lease.timestamp()), detail).await?;
            Answer::End(Outcome::Finished)
        }
    };
    lease.answer(answer, now);
    node.registry.executor().report_leases(topic, channel, &[lease]);
    node.registry.activate_replication();
    Ok(())
}

/// Tries the receipts again whose nodes have not answered, because these may be stopping.
pub(super) async fn answer_unreachable(
    node: &Arc<Node>,
    caller: &Caller,
    answered: &mut Answered,
    verdict: Verdict<'_>,
) {
    let deadline = Instant::now() + LEASE_WAIT_MAX;
    for text in answered.unreachable() {
        let Some(receipt) = Receipt::parse(&text) else { continue };
        while lease_of(node, &receipt).is_none() && Instant::now() < deadline {
            sleep(POLL_PERIOD).await;
        }
        if let Some(result) = answer(node, caller, &receipt, verdict).await {
            answered.replace(&text, result);
        }
    }
}
