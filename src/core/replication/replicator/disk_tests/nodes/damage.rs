//! What the nodes do about damage that they meet while they run.

use grapevine_storage::Position;

use super::Nodes;
use crate::{Input, Output, SPAN_BYTES_MAX};

impl Nodes {
    /// Each running node checks all its records.
    pub(crate) fn scrub(&mut self) {
        for index in self.running() {
            let files = &mut self.nodes[index].files;
            for chapter in Vec::from_iter(files.disks.keys().cloned()) {
                let log = files.log(&chapter);
                let mut from = Position::default();
                while let Some(step) = log.begin_scrub(from) {
                    from = log.end_scrub(step.run(u64::MAX).unwrap()).unwrap();
                }
            }
            self.report_damage(index);
        }
    }

    /// Number of messages that the running nodes have reported as lost.
    pub(crate) fn lost_messages(&self) -> u64 {
        self.running().into_iter().map(|index| self.core(index).metrics().lost_messages).sum()
    }

    /// Tells a node's replicator of the damage that its logs have met.
    pub(super) fn report_damage(&mut self, index: usize) {
        let logs = self.nodes[index].files.logs.iter_mut();
        let changes = logs.filter_map(|(of, log)| Some((of.clone(), log.take_unrepaired()?)));
        for (chapter, spans) in Vec::from_iter(changes) {
            self.tell(index, Input::Damaged { chapter: &chapter, spans });
        }
    }

    pub(super) fn carry_out_for_damage(&mut self, index: usize, output: Output) {
        let files = &mut self.nodes[index].files;
        match output {
            Output::Fetch { chapter, to, range } => {
                let mut bytes = Vec::new();
                let log = files.log(&chapter);
                let span = if to.0 == index as u64 {
                    log.read_set_aside(&range, SPAN_BYTES_MAX, &mut bytes)
                } else {
                    log.read_for_repair(&range, SPAN_BYTES_MAX, &mut bytes)
                };
                let records = span.unwrap().map(|span| (span, &bytes[..]));
                let from = range.start;
                self.tell(index, Input::Fetched { chapter: &chapter, to, from, records });
            }
            Output::Repair { chapter, span, bytes } => {
                let repaired = files.log(&chapter).repair(span, &bytes).unwrap();
                let messages = repaired.iter().map(|span| span.end.seq - span.first.seq).sum();
                self.report_damage(index);
                self.tell(index, Input::Repaired { chapter: &chapter, messages });
            }
            Output::Skip { chapter, span, .. } => files.log(&chapter).skip_damage(span.first),
            other => self.carry_out_for_home(index, other),
        }
    }
}
