//! Ends streams that are silent or take too long, so that they do not hold a slot for ever.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_protocol::Moment;

use super::{Conn, INBOUND_MAX, Role};
use crate::cluster::{Cluster, ConnId, Output};

/// Maximum time until the other end's hello: the time to connect, and a little more.
const HELLO_MAX: Duration = Duration::from_secs(4);

/// After this time, a caller without a hello loses its slot to a new caller. A hello is in one of
/// the first two packets, so only silent streams are closed.
const SILENCE_MAX: Duration = Duration::from_secs(1);

impl Cluster {
    pub(in crate::cluster) fn accepted(&mut self, now: Moment, id: ConnId, from: SocketAddr) {
        if self.is_stopped || self.membership.has_left() || !self.makes_room(now) {
            self.count("streams_refused");
            sometimes!("streams_full");
            return self.outputs.push_back(Output::Close(id));
        }
        self.streams.conns.insert(id, Conn::new(Role::Acceptor, from, now));
    }

    /// Whether there is a slot for one more caller. Closes the oldest silent stream if necessary.
    fn makes_room(&mut self, now: Moment) -> bool {
        let callers = || self.streams.conns.iter().filter(|(_, c)| c.is_acceptor());
        if callers().count() < INBOUND_MAX {
            return true;
        }
        let silent = callers().filter(|(_, conn)| conn.hello.is_none());
        let Some((&id, conn)) = silent.min_by_key(|(_, conn)| conn.started) else { return false };
        if now.since(conn.started) < SILENCE_MAX {
            return false;
        }
        self.count("streams_silent");
        sometimes!("stream_silent");
        self.outputs.push_back(Output::Close(id));
        self.closed(now, id, false);
        true
    }

    /// Closes streams that take too long. Streams without a hello have less time.
    pub(in crate::cluster) fn close_overdue(&mut self, now: Moment) {
        let deadline = self.boot.timings.stream_deadline;
        let conns = self.streams.conns.iter();
        let overdue: Vec<ConnId> = conns
            .filter(|(_, conn)| {
                let timeout = if conn.hello.is_some() { deadline } else { HELLO_MAX.min(deadline) };
                now.since(conn.started) > timeout
            })
            .map(|(&id, _)| id)
            .collect();
        for id in overdue {
            self.count("streams_overdue");
            sometimes!("stream_overdue");
            self.outputs.push_back(Output::Close(id));
            self.closed(now, id, false);
        }
    }

    /// Counts a stream with a member that has opened, and has run out of time before its end.
    pub(super) fn note_stall(&mut self, now: Moment, conn: &Conn) {
        let is_late = conn.was_connected() && now.since(conn.started) >= HELLO_MAX;
        if !is_late || conn.is_probe() || conn.is_finished() {
            return;
        }
        let active = self.membership.active();
        let member = match conn.hello {
            Some((identity, _)) => active.get(&identity.node),
            None => active.values().find(|member| member.addr == conn.addr),
        };
        // A process that hangs, at either end, says nothing about the path.
        if let Some(member) = member
            && !self.membership.is_checking(member)
            && self.slowness() == 0
        {
            self.stalls.note(member.node, now);
        }
    }
}
