//! What the rules of replays ask about the messages of topics with a home.

use super::HomeLedger;

impl HomeLedger {
    /// All records of the same message as this one. A publisher's repeat may be stored again.
    pub(crate) fn records_like(&self, number: u64) -> Vec<u64> {
        match self.records.get(&number) {
            Some(record) => self.messages[record.id].records.clone(),
            None => vec![number],
        }
    }

    /// The first record of the message before this one, of the same key.
    pub(crate) fn record_before(&self, number: u64) -> Option<u64> {
        let before = self.messages[self.records.get(&number)?.id].before?;
        self.messages[before].records.first().copied()
    }
}
