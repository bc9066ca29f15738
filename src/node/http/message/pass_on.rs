//! Sends the answers of a consumer to the nodes that have its messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use grapevine_gossip::NodeId;
use grapevine_net::task::Tasks;
use grapevine_protocol::documents::MemberState;
use grapevine_protocol::read_go_json;

use super::answered::{Answered, Failure};
use super::{Caller, receipt_parameters};
use crate::Node;
use crate::gateway::directory::Peer;

/// Asks the nodes side by side, so that messages do not time out behind a node that hangs.
pub(super) async fn pass_all_on(
    node: &Arc<Node>,
    caller: &Caller,
    target: &str,
    receipts: BTreeMap<NodeId, Vec<String>>,
) -> Answered {
    let mut passing = Tasks::default();
    for (id, texts) in receipts {
        let node = Arc::clone(node);
        let caller = caller.clone();
        let target = target.to_owned() + &receipt_parameters(texts.iter().map(String::as_str));
        passing.spawn(async move {
            // The address comes from gossip, never from a receipt.
            let answer = match other_nodes(&node).get(&id) {
                Some(address) => pass_on(&node, &caller, address, &target).await,
                None => Err(Failure::unreachable(&id.to_string())),
            };
            (id, (texts, answer))
        });
    }
    let mut all = Answered::default();
    for (texts, answer) in BTreeMap::from_iter(passing.join_all().await).into_values() {
        match answer {
            Ok(answered) => all.merge(answered),
            Err(failure) => {
                for text in texts {
                    all.add(&text, Err(failure.clone()));
                }
            }
        }
    }
    all
}

/// The HTTP addresses of the other members that store messages and are not down.
pub(super) fn other_nodes(node: &Node) -> BTreeMap<NodeId, String> {
    let (own, _) = node.registry.replication().identity();
    let members = node.registry.cluster().handle().members().into_iter();
    let others = members.filter(|it| it.node != own && it.state != MemberState::Down);
    let addresses = others.filter_map(|it| Some((it.node, Peer::of(&it.record?.producer).http)));
    // A node that starts is a member before it announces its ports.
    addresses.filter(|(_, address)| !address.is_empty()).collect()
}

/// Sends the request `target` to one node.
pub(super) async fn pass_on(
    node: &Node,
    caller: &Caller,
    address: &str,
    target: &str,
) -> Result<Answered, Failure> {
    let answer = caller.ask(node, &format!("http://{address}{target}"), Duration::ZERO).await;
    let answer = answer.inspect_err(|error| node.gateway.reachability().failed(address, error));
    let answer = answer.map_err(|_| Failure::unreachable(address))?;
    node.gateway.reachability().reached(address);
    read_go_json(&answer.body).map_err(|_| Failure::of_answer(address, &answer))
}
