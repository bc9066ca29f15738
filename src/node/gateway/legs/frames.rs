//! Passes the frames of a client's legs on, as far as its [`InFlightTable`] allows.
//!
//! [`InFlightTable`]: grapevine_gateway::InFlightTable

use std::task::{Context, Poll};

use bytes::BytesMut;
use grapevine_client::ClientError as LegError;
use grapevine_gateway::{NodeId, Step};
use grapevine_protocol::frame::{self, Frame};
use grapevine_protocol::{ClientError, Code, Moment};

use super::{Leg, Legs};
use crate::gateway::words::{END_ISOLATION, ISOLATE, lease_in, timestamp_in};
use crate::tcp::session::Answer;

/// Legs are not read while the client's output is longer.
const OUTPUT_BYTES_MAX: usize = 128 * 1024;

impl Legs {
    /// Reads one leg. Returns `true` if `output` is full.
    pub(super) fn read(
        &mut self,
        id: NodeId,
        cx: &mut Context<'_>,
        output: &mut BytesMut,
        now: Moment,
    ) -> Result<bool, LegError> {
        let Some(leg) = self.legs.get_mut(&id) else { return Ok(false) };
        while output.len() < OUTPUT_BYTES_MAX {
            let wire = leg.wire();
            let passed =
                self.in_flight_table.admit(id, now, |it| wire.pass_timed_messages(output, it));
            if passed > 0 {
                leg.note_message(now);
                continue;
            }
            match leg.wire().frame()? {
                Some(Frame::Message(message)) => {
                    leg.note_message(now);
                    let step = &mut |step| carry_out(step, output, Some(leg));
                    self.in_flight_table.arrived(id, message, now, step);
                }
                Some(Frame::Response(data)) => match &*data {
                    frame::READY => self.in_flight_table.notified(id),
                    frame::IDLE => self.in_flight_table.notified_idle(id, now),
                    ISOLATE => self.in_flight_table.set_isolated(id, true),
                    END_ISOLATION => self.in_flight_table.set_isolated(id, false),
                    frame::CLOSE_WAIT => leg.note_closed(),
                    words => {
                        if let Some(timestamp) = timestamp_in(words) {
                            leg.note_lease_timestamp(timestamp);
                        } else if let Some(lease) = lease_in(words, now) {
                            leg.note_message(now);
                            let lease = lease.with_timestamp(leg.take_lease_timestamp());
                            self.in_flight_table.leased(id, lease, now);
                        }
                    }
                },
                Some(Frame::Error(data)) => {
                    let text = String::from_utf8_lossy(&data).into_owned();
                    let Some(error) = ClientError::parse(&text).filter(|it| !it.is_fatal()) else {
                        let address = leg.node().into();
                        return Err(LegError::Refused { address, text });
                    };
                    // This answers the gateway's own TOUCH of a message that had to wait here.
                    if error.code == Code::TouchFailed && !self.has_touched {
                        continue;
                    }
                    frame::error(output, &error);
                    self.unrefused = self.unrefused.saturating_sub(1);
                }
                None => match leg.wire().poll_read_in_time(cx) {
                    Poll::Ready(read) => read?,
                    Poll::Pending => return Ok(false),
                },
            }
        }
        Ok(true)
    }

    pub(super) fn settle(&mut self, output: &mut BytesMut) {
        self.in_flight_table.settle(self.gateway.clock.moment(), &mut |step| {
            let leg = match &step {
                Step::Deliver(_) => None,
                Step::Touch(node, _) | Step::GiveBack(node, _) | Step::TakeLease(node, _) => {
                    self.legs.get_mut(node)
                }
                Step::Ready(update) => self.legs.get_mut(&update.node),
            };
            carry_out(step, output, leg);
        });
    }
}

/// Writes a step to the client's `output`, or to the leg that it names.
fn carry_out(step: Step, output: &mut BytesMut, leg: Option<&mut Leg>) {
    match (step, leg) {
        (Step::Deliver(message), _) => frame::pass_on(output, &message),
        (Step::Touch(_, id), Some(leg)) => leg.send(Answer::Touch(id)),
        (Step::GiveBack(_, id), Some(leg)) => leg.send(Answer::Unseen(id)),
        (Step::TakeLease(_, id), Some(leg)) => leg.send(Answer::LeaseTaken(id)),
        (Step::Ready(update), Some(leg)) => leg.send(Answer::Ready(update.ready as u64)),
        (_, None) => {}
    }
}
