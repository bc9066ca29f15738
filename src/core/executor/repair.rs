//! Does the file work of repairs: it reads records for another node, overwrites damage, and
//! compares replicas.

use std::io;
use std::ops::Range;

use grapevine_gossip::NodeId;
use grapevine_replication::{Chapter, Input, SPAN_BYTES_MAX};
use grapevine_storage::{Fingerprint, Log, Position, Span};
use tracing::{error, warn};

use crate::host::DiskOf;
use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _};

impl<H: Host> Executor<'_, H> {
    /// Runs `work` on the log of a chapter, and reports the damage that it has met.
    pub(crate) fn with_log<R>(
        self,
        chapter: &Chapter,
        place: &Place<H::Topic>,
        work: impl FnOnce(&mut Log<DiskOf<H>>) -> io::Result<R>,
    ) -> io::Result<R> {
        let work = |log: &mut Log<DiskOf<H>>| {
            let result = work(log);
            // Under the log's lock, so that an older list never follows a newer one.
            if let Some(spans) = log.take_unrepaired() {
                self.submit(Input::Damaged { chapter, spans });
            }
            result
        };
        match place {
            Place::Replica(replica) => replica.with_log(work),
            Place::Topic(topic) | Place::Forgotten(topic) => {
                topic.stored().lock().log_of(chapter.name()).and_then(work)
            }
        }
    }

    /// Reads the first good records within `range`, for a node whose log has them damaged.
    pub(crate) fn fetch(self, chapter: &Chapter, to: NodeId, range: Range<Position>) {
        let mut bytes = Vec::new();
        let read = |log: &mut Log<DiskOf<H>>| {
            if to == self.state().me() {
                log.read_set_aside(&range, SPAN_BYTES_MAX, &mut bytes)
            } else {
                log.read_for_repair(&range, SPAN_BYTES_MAX, &mut bytes)
            }
        };
        match self.place(chapter).and_then(|place| self.with_log(chapter, &place, read)) {
            Ok(span) => {
                let records = span.map(|span| (span, &bytes[..]));
                self.answer(Input::Fetched { chapter, to, from: range.start, records });
            }
            Err(error) => error!(%chapter, %error, "cannot read messages for another replica"),
        }
    }

    /// Overwrites damage with the records of another node.
    pub(crate) fn repair(self, chapter: &Chapter, span: Span, bytes: &[u8]) {
        let mut messages = 0;
        let result = self.place(chapter).and_then(|place| {
            let repaired = match &place {
                Place::Replica(_) => {
                    self.with_log(chapter, &place, |log| log.repair(span, bytes))?
                }
                Place::Topic(topic) | Place::Forgotten(topic) => {
                    self.change(topic, |core, now, wakes| {
                        self.pass_on_updates(topic, core);
                        let finished = self.host().replicator().finished(chapter).cloned();
                        core.repair_chapter(
                            chapter.name(),
                            span,
                            bytes,
                            &finished.unwrap_or_default(),
                            now,
                            wakes,
                        )
                    })?
                }
            };
            messages = repaired.iter().map(|span| span.end.seq - span.first.seq).sum();
            self.sync(chapter, &place)
        });
        match result {
            Ok(()) if messages == 0 => {}
            Ok(()) => warn!(
                %chapter, first = span.first.seq, messages,
                "damaged messages were repaired from another replica; check this disk"
            ),
            Err(error) => error!(%chapter, %error, "cannot repair a replica; trying again later"),
        }
        self.answer(Input::Repaired { chapter, messages });
    }

    /// Lets readers go on behind damage. `needed`: its unfinished messages.
    pub(crate) fn skip(self, chapter: &Chapter, span: Span, needed: u64) {
        match self.places().get(chapter) {
            Some(Place::Topic(topic) | Place::Forgotten(topic)) => {
                self.change(&topic, |core, _, wakes| {
                    core.skip_damage(chapter.name(), span, needed > 0, wakes)
                });
            }
            Some(place @ Place::Replica(_)) => drop(self.with_log(chapter, &place, |log| {
                log.skip_damage(span.first);
                Ok(())
            })),
            None => {}
        }
        if needed > 0 {
            warn!(
                %chapter, first = span.first.seq, messages = needed,
                "no reachable node can repair damaged messages; they come when one that has them \
                 returns"
            );
        }
    }

    /// Compares the last record of another replica with this node's.
    pub(crate) fn compare(self, chapter: &Chapter, with: NodeId, fingerprint: Fingerprint) {
        if self.host().replicator().state(chapter).is_none() {
            return;
        }
        let compare = |place| self.with_log(chapter, &place, |log| log.contradicts(fingerprint));
        match self.place(chapter).and_then(compare) {
            Ok(true) => self.answer(Input::Diverged { chapter, from: with }),
            Ok(false) => {}
            Err(error) => error!(%chapter, %error, "cannot compare a replica with another one"),
        }
    }
}
