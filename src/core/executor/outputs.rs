//! Carries out the outputs of the replicator. [`Executor::carry_out`] dispatches all of them; those
//! that read, save and remove replicas are done here.

use std::io;

use grapevine_broker::KnownChapter;
use grapevine_gossip::NodeId;
use grapevine_hooks::mutant;
use grapevine_replication::{Chapter, Input, Output, SPAN_BYTES_MAX};
use grapevine_storage::{CHAPTER_STATE_FILE, Disk as _, Position, Span};
use tracing::{error, info, warn};

use crate::places::Place;
use crate::{Executor, Host, HostedTopic as _, Waiters as _};

impl<H: Host> Executor<'_, H> {
    /// Does a job of [`Replicator::io_batch`](grapevine_replication::Replicator::io_batch).
    pub fn do_job(self, job: Vec<Output>) {
        if matches!(job.first(), Some(Output::Write { .. })) {
            self.end_writes(self.begin_writes(&job));
        } else {
            for output in job {
                self.carry_out(output);
            }
        }
    }

    /// Carries out an output. Those for streams are left to the host.
    pub fn carry_out(self, output: Output) {
        if let Some(chapter) = output.chapter().filter(|_| output.follows_bookkeeping()) {
            self.finish_bookkeeping(chapter);
        }
        self.dispatch(output);
    }

    pub(crate) fn dispatch(self, output: Output) {
        match output {
            Output::Bookkeeping(work) => self.queue_bookkeeping(*work),
            Output::Send { .. } | Output::Close { .. } | Output::HangUp(_) => {}
            Output::Read { chapter, to, from } => self.read(&chapter, to, from),
            Output::Save { chapter, state, version, is_durable } => {
                self.save(&chapter, &state, version, is_durable);
            }
            Output::SaveProgress { chapter, is_durable } => {
                self.save_progress(&chapter, is_durable)
            }
            Output::Write { .. } => self.end_writes(self.begin_writes(&[output])),
            Output::Free { chapter, below, is_final } => self.free(&chapter, below, is_final),
            Output::Fetch { chapter, to, range } => self.fetch(&chapter, to, range),
            Output::Repair { chapter, span, bytes } => self.repair(&chapter, span, &bytes),
            Output::Skip { chapter, span, needed } => self.skip(&chapter, span, needed),
            Output::Lost { chapter, messages, .. } => {
                error!(%chapter, messages, "messages are lost: they are damaged in all replicas");
            }
            Output::Verify(chapter) => self.state().scrubber().verify(chapter),
            Output::Compare { chapter, with, fingerprint } => {
                self.compare(&chapter, with, fingerprint)
            }
            Output::Salvage(job) => self.salvage(&job),
            Output::Remove(chapter) => self.remove(&chapter),
            Output::Forget(chapter) => self.forget(&chapter),
            Output::StartDelivery { chapter, channels, began_as_backlog, prior_attempts } => {
                let rest = KnownChapter::default();
                let known = KnownChapter { channels, began_as_backlog, prior_attempts, ..rest };
                self.start_delivery(&chapter, known);
            }
            Output::Suspend(chapter) => self.set_suspended(&chapter, true),
            Output::Resume(chapter) => self.set_suspended(&chapter, false),
            Output::ConsumersWait(chapter) => self.answer_waiting_consumers(&chapter),

            Output::StopDelivery(chapter) => self.stop_delivery(&chapter),
            Output::Updated { chapter, channels } => self.apply_updates(&chapter, &channels),
            Output::End(chapter) => self.end(&chapter),
            Output::SettingChanged(subject) => self.setting_changed(&subject),
            Output::HomeChanged { topic, change } => self.home_changed(&topic, change),
            Output::NodeMissing { topic, node } => {
                warn!(%topic, %node, "in_order and once do not cover a node out of reach");
            }
            Output::NodeReturned { topic, node, late_messages } => {
                info!(%topic, %node, late_messages, "a node that was out of reach has handed over");
            }
            Output::ReadIds(topic) => self.read_ids(&topic),
            Output::AddIds { topic, ids } => self.add_ids(&topic, ids),
            Output::AddRetries { topic, retries } => self.add_retries(&topic, &retries),
            Output::SaveIds(topic) => self.save_ids(&topic),
            Output::ForgetIds(topic) => self.forget_ids(&topic),
            Output::LeasesChanged { topic, channel, ids, has_new } => {
                self.apply_leases(&topic, &channel, &ids, has_new);
            }
            Output::CheckDisk => self.check_disk(),
            Output::Contact { asked_stalls, is_in_touch } => {
                self.set_contact(asked_stalls, is_in_touch)
            }
            Output::Forgotten => self.note_forgotten(),
            Output::Acknowledge { chapter, through, replicas } => {
                if let Some(waiters) = self.places().waiters(&chapter) {
                    waiters.update(|acknowledged| acknowledged.note(through, replicas));
                }
            }
        }
    }

    fn read(self, chapter: &Chapter, to: NodeId, from: Position) {
        let mut bytes = Vec::new();
        let read = self.place(chapter).and_then(|place| {
            self.with_log(chapter, &place, |log| {
                // A retention may come after this node has freed all records. The other node must
                // learn of that gap, as it would if a record followed it.
                if from < log.start() && log.start() == log.end() {
                    return Ok(Some(Span { index_base: from.seq, first: from, end: log.end() }));
                }
                log.read_span(from, SPAN_BYTES_MAX, &mut bytes)
            })
        });
        let span = read.unwrap_or_else(|error| {
            error!(%chapter, %error, "cannot read messages to replicate them");
            None
        });
        self.answer(Input::Read {
            chapter,
            to,
            from,
            records: span.map(|span| (span, &bytes[..])),
        });
    }

    pub(crate) fn sync(self, chapter: &Chapter, place: &Place<H::Topic>) -> io::Result<()> {
        match place {
            Place::Replica(replica) => replica.sync(),
            Place::Topic(topic) | Place::Forgotten(topic) => {
                let log = topic.stored().lock().chapter(chapter.name());
                log.map_or(Ok(()), |(id, _)| topic.stored().sync(id, &self.host().owner(topic)))
            }
        }
    }

    /// Takes the replicas that belong to no topic here, and that may need a sync. Topics sync their
    /// own chapters.
    pub fn take_unsynced_replicas(self) -> Vec<Chapter> {
        self.places().take_unsynced().into_iter().collect()
    }

    /// Syncs one of those.
    pub fn sync_replica(self, chapter: &Chapter) {
        let Some(Place::Replica(replica)) = self.places().get(chapter) else { return };
        if !replica.must_sync() {
            return;
        }
        match replica.sync() {
            Ok(()) => self.host().report_write(&chapter.topic, None),
            // The replica was removed during its sync.
            Err(_) if self.places().get(chapter).is_none() => {}
            Err(error) => {
                self.host().report_write(&chapter.topic, Some(&error));
                self.places().note_unsynced(chapter);
            }
        }
    }

    fn save(self, chapter: &Chapter, state: &[u8], version: u64, is_durable: bool) {
        if let Some(Place::Forgotten(_)) = self.places().get(chapter) {
            self.remove(chapter); // another node has brought it back, so its folder begins anew
        }
        self.commit_export(chapter);
        let host = self.host();
        // Without the state, the next start does not know which channels the records are for.
        let is_durable = is_durable || host.is_fsync() && !host.has_chapter(chapter);
        let saved = if mutant!(SkipsChapterStateSync) && !is_durable {
            host.chapter_disk(chapter).and_then(|disk| {
                disk.append("planted", 0, state)?;
                disk.rename("planted", CHAPTER_STATE_FILE)
            })
        } else {
            host.write_state(chapter, state, is_durable)
        };
        host.report_write(&chapter.topic, saved.as_ref().err());
        self.answer(Input::Saved { chapter, version, is_saved: saved.is_ok() });
    }

    fn free(self, chapter: &Chapter, below: u64, is_final: bool) {
        // A chapter without a place has no records. Opening its log could race with a write.
        let Some(place) = self.places().get(chapter) else { return };
        let sync_state = || match is_final {
            true => Ok(()),
            false => self.host().chapter_disk(chapter)?.sync_replaced(&[CHAPTER_STATE_FILE]),
        };
        let freed = match place {
            Place::Replica(_) if self.holds_replica(chapter, below, is_final) => Ok(()),
            Place::Replica(replica) => {
                let keeps_last = is_final
                    && replica.give_up_last_unless_small(below)
                    && self.may_keep_small_segment(chapter, below);
                let includes_last = is_final && !keeps_last || self.host().is_disk_full();
                replica.free(below, includes_last, sync_state)
            }
            Place::Topic(topic) | Place::Forgotten(topic) => {
                topic.stored().lock().free_chapter(chapter.name(), below);
                topic.stored().touch();
                Ok(())
            }
        };
        if let Err(error) = freed {
            warn!(%chapter, %error, "cannot free the disk space of finished messages in a replica");
        }
    }

    /// Removes a chapter with all its files.
    pub(crate) fn remove(self, chapter: &Chapter) {
        // First end all writes to the folder.
        match self.places().get(chapter) {
            Some(Place::Topic(topic) | Place::Forgotten(topic)) => {
                drop(self.detach(chapter, &topic, false))
            }
            Some(Place::Replica(replica)) => {
                self.save_ids_found_in(chapter);
                replica.close();
            }
            None => {}
        }
        self.places().remove(chapter);
        self.places().end_waiting(chapter);
        self.state().deleted().lock().remove(chapter);
        self.state().postponed_frees().lock().remove(chapter);
        if let Err(error) = self.host().remove_chapter(chapter) {
            error!(%chapter, %error, "cannot remove a replica");
        }
    }
}
