//! Carries [leases](grapevine_leases) from a node to a gateway, and their answers to all nodes.

use grapevine_executor::Executor;
use grapevine_leases::{Outcome, Owner};

use crate::broker::gateways::{Frame, SessionKey};
use crate::broker::process::Answer;
use crate::broker::{Brokers, Subscription, names};
use crate::world::World;

impl Brokers {
    /// Whether any node knows a lease for a message of this channel.
    pub(super) fn has_lease(&self, of: Subscription, id: u64) -> bool {
        let topic = names::topic(of.topic);
        let channel = names::channel(of.channel);
        let mut replicators =
            self.hosts.iter().filter_map(|host| host.process.as_ref()?.replicator());
        replicators.any(|it| it.leases().get(&topic, &channel, id).is_some())
    }
}

impl World<'_> {
    /// Offers the new leases of a connection to its gateway, if it is a leg.
    pub(super) fn offer_leases(&mut self, b: &mut Brokers, to: Subscription, leg: Option<u32>) {
        let Some(process) = &b.hosts[to.node].process else { return };
        let leases = process.take_untold_leases(to);
        if !leases.is_empty() {
            b.replica_ledger.deliveries.forget_leased(to);
        }
        let Some(number) = leg else { return };
        for lease in leases {
            let Some(leg) = b.gateways.leg(number) else { return };
            let message = leg.number_of(lease.id());
            let key = leg.session();
            b.jobs.forget(message, to.channel);
            if let Some(session) = b.gateways.session(key) {
                session.note_origin(&lease, to, message);
            }
            self.record_broker(to.node, "lease", message);
            let frame =
                Frame::Lease(lease.encode(self.broker_now(to.node).mono), lease.timestamp());
            self.send_to_gateway(b, number, frame);
        }
    }

    /// Lets a gateway tell all nodes what has become of the leases of a consumer.
    pub(super) fn report_leases(&mut self, b: &mut Brokers, key: SessionKey) {
        let Some(session) = b.gateways.session(key) else { return };
        let gateway = key.gateway;
        for (lease, (from, number)) in session.take_lease_reports() {
            let answer = match lease.outcome() {
                None => Answer::Touch,
                Some(Outcome::Finished) => Answer::Finish,
                Some(Outcome::Requeued(delay)) => Answer::Requeue(delay),
                Some(Outcome::Unseen | Outcome::Lost(_)) => Answer::Unseen,
            };
            // The first report only names the gateway.
            if lease.owner() != Owner::Here {
                self.note_taken_answer(b, from, (lease.id(), number), answer);
            }
            self.on_machine(b, gateway, |machine| {
                let topic = names::topic(from.topic);
                Executor::new(machine).report_leases(
                    &topic,
                    &names::channel(from.channel),
                    &[lease],
                );
            });
            if let Err(violation) = self.run_replicator(b, gateway) {
                b.broken_rule.get_or_insert(violation);
            }
        }
    }
}
