//! Gives inputs to cores.

use grapevine_gossip::cluster::Input;

use super::hooks::Cause;
use super::node::Arrival;
use super::{World, kind, summary};
use crate::outcome::Violation;

impl World<'_> {
    /// Gives an input to a core, adds it to the hash chain, and carries out the outputs.
    pub(super) fn give_now(&mut self, index: usize, arrival: Arrival) -> Result<(), Violation> {
        let outside = self.note_progress(Some(index as u32));
        // The cause is for the oracle, kind and payload are for the hash chain.
        let (input, cause, kind, payload) = match arrival {
            Arrival::Datagram(ref packet) => {
                let from = packet.source;
                let bytes = &packet.bytes;
                self.oracle.views.received(index, from, bytes.len());
                (Input::Datagram { from, bytes }, Cause::Datagram, kind::DATAGRAM, summary(bytes))
            }
            Arrival::Accepted(conn, from) => {
                (Input::Accepted(conn, from), Cause::Stream, kind::ACCEPTED, conn.0)
            }
            Arrival::Connected(conn) => {
                (Input::Connected(conn), Cause::Stream, kind::CONNECTED, conn.0)
            }
            Arrival::Frame { conn, ref bytes, .. } => {
                (Input::Frame(conn, bytes), Cause::Frame, kind::FRAME, summary(bytes) ^ conn.0)
            }
            Arrival::Closed { conn, is_refused } => {
                let payload = conn.0 ^ u64::from(is_refused);
                (Input::Closed { conn, is_refused }, Cause::Stream, kind::CLOSED, payload)
            }
            Arrival::Resolved(seed) => {
                let addrs = self.resolve(index, seed).into_iter().collect();
                (Input::Resolved { seed, addrs }, Cause::Resolved, kind::RESOLVED, seed as u64)
            }
            Arrival::Moved(addr) => (Input::Moved(addr), Cause::Resolved, kind::MOVED, 0),
            Arrival::Persisted(epoch) => {
                (Input::Persisted(epoch), Cause::Persisted, kind::PERSISTED, epoch)
            }
        };
        let node = &mut self.nodes[index];
        let Some(cluster) = node.cluster.as_mut() else { return Ok(()) };
        cluster.handle(node.clock.read(self.now), input);
        self.link(kind, index, payload);
        self.record_arrival(index, &arrival);
        let settled = self.take_outputs(index, cause);
        self.keep_findings(Some(&arrival));
        self.note_progress(outside);
        settled
    }
}
