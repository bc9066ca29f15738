//! Decides when a gateway sends a consumer to another gateway.
//!
//! Behind a load balancer, a worker has one connection, and opens another only when that has ended.
//! So a gateway must either give the worker jobs, or close the connection.

use std::time::Duration;

use grapevine_protocol::{MessageId, Moment};

use crate::InFlightTable;

/// How long a consumer of a gateway that is cut off must have asked for a message in vain. A load
/// balancer has noticed the failing probe by then, and a consumer that comes back does so slowly.
pub const CUT_OFF_IDLE_MAX: Duration = Duration::from_secs(5);

/// What a gateway must do with a consumer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// Go on delivering.
    Stays,
    /// Deliver no more, and close the connection when its jobs have ended.
    GetsNoMoreJobs,
    /// Close the connection. The consumer has no job.
    Leaves,
}

/// The reasons for which one consumer may have to leave its gateway.
#[derive(Debug, Default)]
pub struct Departure {
    stop: Option<GatewayStop>,
    is_cut_off: bool,
    /// Since when the consumer has waited for a message while the gateway is cut off.
    idle_since: Option<Moment>,
}

#[derive(Debug)]
struct GatewayStop {
    end_of_new_jobs: Moment,
    /// The jobs that the consumer had when the stop began. The last one may still be running.
    older_jobs: Vec<MessageId>,
}

impl Departure {
    /// Notes that the gateway stops. The consumer must stay until its present jobs have ended, so
    /// it gets new ones for that long, but not after `end_of_new_jobs`.
    pub fn begin_stop(&mut self, table: &InFlightTable, end_of_new_jobs: Moment) {
        let older_jobs = table.delivered_ids().collect();
        self.stop.get_or_insert(GatewayStop { end_of_new_jobs, older_jobs });
    }

    /// Notes whether the gateway is cut off from the nodes that store new messages.
    pub const fn set_cut_off(&mut self, is_cut_off: bool) {
        self.is_cut_off = is_cut_off;
    }

    /// Call this after each change of the `table`, and at [`next_due`](Self::next_due).
    #[inline] // for each turn of a consumer
    pub fn review(&mut self, table: &InFlightTable, now: Moment) -> Verdict {
        if let Some(stop) = &mut self.stop {
            while stop.older_jobs.pop_if(|id| !table.has(*id)).is_some() {}
            // A job whose node has crashed cannot be answered, and holds no connection open.
            let must_stay = !stop.older_jobs.is_empty() && table.has_any_of(None);
            if must_stay && now < stop.end_of_new_jobs {
                return Verdict::Stays;
            }
            stop.older_jobs.clear();
            return Verdict::GetsNoMoreJobs;
        }

        // Its own node may still have jobs. Then the consumer gets them, and is not idle.
        let is_idle = self.is_cut_off && table.is_ready() && table.delivered() == 0;
        self.idle_since = is_idle.then(|| self.idle_since.unwrap_or(now));
        if now >= self.next_due() { Verdict::Leaves } else { Verdict::Stays }
    }

    /// When the verdict may change although nothing happens.
    pub fn next_due(&self) -> Moment {
        match (&self.stop, self.idle_since) {
            (Some(stop), _) if !stop.older_jobs.is_empty() => stop.end_of_new_jobs,
            (None, Some(since)) => since + CUT_OFF_IDLE_MAX,
            (Some(_), _) | (None, None) => Moment::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Terms, Timeouts};

    const NODE: u64 = 1;

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    /// The table of a consumer with twelve places.
    fn table() -> InFlightTable {
        let mut table = InFlightTable::default();
        let hour = Duration::from_secs(3_600);
        table.opened(NODE, Terms { ready_max: 100, rings: true }, Timeouts::new(hour, hour));
        table.set_ready(12);
        table
    }

    fn deliver(table: &mut InFlightTable, id: u64) {
        let count = table.admit(NODE, at(0), |admits| _ = admits(MessageId::from_u64(id), 0));
        assert_eq!(count, 1);
    }

    #[test]
    fn a_worker_gets_jobs_during_a_stop_while_an_older_one_runs() {
        let mut table = table();
        let mut departure = Departure::default();
        deliver(&mut table, 1);
        departure.begin_stop(&table, at(20));
        deliver(&mut table, 2);
        assert_eq!(departure.review(&table, at(5)), Verdict::Stays);

        table.answered(MessageId::from_u64(1), at(6));
        assert_eq!(departure.review(&table, at(6)), Verdict::GetsNoMoreJobs);
        assert_eq!(departure.next_due(), Moment::MAX);
    }

    #[test]
    fn new_jobs_end_in_time_although_the_older_one_goes_on() {
        let mut table = table();
        let mut departure = Departure::default();
        deliver(&mut table, 1);
        departure.begin_stop(&table, at(20));
        assert_eq!(departure.review(&table, at(19)), Verdict::Stays);
        assert_eq!(departure.next_due(), at(20));
        assert_eq!(departure.review(&table, at(20)), Verdict::GetsNoMoreJobs);
    }

    #[test]
    fn an_idle_worker_gets_nothing_from_a_gateway_that_stops() {
        let mut departure = Departure::default();
        departure.begin_stop(&table(), at(20));
        assert_eq!(departure.review(&table(), at(0)), Verdict::GetsNoMoreJobs);
    }

    #[test]
    fn a_worker_leaves_a_gateway_that_is_cut_off_only_when_it_has_waited_in_vain() {
        let mut table = table();
        let mut departure = Departure::default();
        assert_eq!(departure.review(&table, at(0)), Verdict::Stays);
        departure.set_cut_off(true);
        assert_eq!(departure.review(&table, at(100)), Verdict::Stays);

        deliver(&mut table, 1);
        assert_eq!(departure.review(&table, at(104)), Verdict::Stays);
        assert_eq!(departure.review(&table, at(200)), Verdict::Stays);
        table.answered(MessageId::from_u64(1), at(201));
        assert_eq!(departure.review(&table, at(201)), Verdict::Stays);
        assert_eq!(departure.review(&table, departure.next_due()), Verdict::Leaves);

        departure.set_cut_off(false);
        assert_eq!(departure.review(&table, at(300)), Verdict::Stays);
    }
}
