//! Messages that a topic should still have, but that no file holds.

use std::collections::BTreeSet;
use std::io;

use grapevine_storage::{Cursor, Disk, Found, Gap, Log, PartId, SavedMessage, SavedReading};

/// Messages lost with a file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Missing {
    /// The file, as far as its name is known.
    pub file: String,
    /// Messages that at least one channel had not finished.
    pub messages: u64,
}

/// Finds messages that the saved state expects but the own log and the side log lack. Call it
/// before [`Topic::recover`](crate::Topic::recover).
///
/// # Errors
///
/// When a log cannot be read.
pub fn missing<D: Disk>(
    log: &Log<D>,
    side: Option<&Log<D>>,
    found: &Found,
) -> io::Result<Vec<Missing>> {
    let states = found.channels.values().filter_map(|channel| channel.state.as_ref());
    let known = states.filter_map(|it| Some((it.readings.get(&PartId::OWN)?, &it.held[..])));
    let known: Vec<_> = known.collect();
    let released = found.topic.map(|topic| topic.released).filter(|_| found.channels.is_empty());
    let firsts =
        known.iter().map(|(it, held)| places(held, PartId::OWN).fold(it.next, Cursor::min));
    let wanted = firsts.chain(released).min();
    let ends = known.iter().map(|(reading, _)| reading.known_end.max(reading.next));
    let end = ends.chain(released).fold(log.end(), Cursor::max);
    let mut all = Vec::new();
    for gap in log.gaps(wanted.unwrap_or(end), end)? {
        let lacks = known.iter().map(|(reading, held)| lacks(reading, held, &gap));
        let backlog = released.map(|released| gap.until.saturating_sub(gap.from.max(released.seq)));
        let messages = lacks.chain(backlog).max().unwrap_or(0);
        all.extend((messages > 0).then_some(Missing { file: gap.file, messages }));
    }
    let moved = known.iter().flat_map(|(_, held)| places(held, PartId::SIDE));
    let lost = moved.filter(|&cursor| !side.is_some_and(|side| side.holds(cursor)));
    let messages = BTreeSet::from_iter(lost).len() as u64;
    all.extend((messages > 0).then(|| Missing { file: "the side log".to_owned(), messages }));
    Ok(all)
}

fn places(held: &[SavedMessage], part: PartId) -> impl Iterator<Item = Cursor> {
    held.iter().filter(move |held| held.part == part).map(|held| held.cursor)
}

/// Messages within the gap that the channel has not finished.
fn lacks(reading: &SavedReading, held: &[SavedMessage], gap: &Gap) -> u64 {
    let next = reading.next.seq;
    let (from, until) = (gap.from.max(next), gap.until);
    let jumps = reading.jumps.iter();
    let skipped = jumps.map(|jump| jump.to.seq.min(until).saturating_sub(jump.at.max(from)));
    let ahead = until.saturating_sub(from).saturating_sub(skipped.sum());
    let held = places(held, PartId::OWN).filter(|it| (gap.from..until.min(next)).contains(&it.seq));
    ahead + held.count() as u64
}
