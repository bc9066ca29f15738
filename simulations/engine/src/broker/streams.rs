//! Replication streams between brokers. Each pair of nodes has one, which keeps the order of
//! frames.

use std::collections::{BTreeMap, VecDeque};

use grapevine_hooks::mutant;
use grapevine_replication::Chapter;
use grapevine_storage::Finished;

use super::forwarding::Hop;

/// The finished messages of each channel.
pub(crate) type FinishedRanges = Finished;

/// A frame on its way.
#[derive(Debug)]
pub(crate) struct SentFrame {
    pub(crate) bytes: Vec<u8>,
    /// For each answer about a chapter: the finished messages that its sender knew.
    pub(crate) known: Vec<(Chapter, FinishedRanges)>,
}

/// One direction of a stream.
#[derive(Debug, Default)]
pub(crate) struct Direction {
    frames: VecDeque<SentFrame>,
    /// When the last frame arrives.
    last: u64,
    /// Since when a partition delays the first frame.
    pub(crate) stalled_since: Option<u64>,
}

#[derive(Debug)]
struct Stream {
    number: u32,
    /// The directions to the node with the lower index, and to the other.
    directions: [Direction; 2],
}

/// All streams.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    by_pair: BTreeMap<(usize, usize), Stream>,
    opened: u32,
    /// When each pair was last seen to have a stream (ns of the run).
    seen_at: BTreeMap<(usize, usize), u64>,
}

const fn pair(one: usize, other: usize) -> (usize, usize) {
    if one < other { (one, other) } else { (other, one) }
}

impl Streams {
    /// Opens a stream. An older one ends, and its frames on the way are lost.
    pub(crate) fn open(&mut self, one: usize, other: usize) {
        self.opened += 1;
        let stream = Stream { number: self.opened, directions: Default::default() };
        self.by_pair.insert(pair(one, other), stream);
    }

    pub(crate) fn is_open(&self, one: usize, other: usize) -> bool {
        self.by_pair.contains_key(&pair(one, other))
    }

    /// Notes which streams `node` has at this time.
    pub(crate) fn note_open(&mut self, node: usize, now: u64) {
        for other in self.of(node) {
            self.seen_at.insert(pair(node, other), now);
        }
    }

    /// Whether two nodes were seen to have a stream at `since` or later.
    pub(crate) fn was_open_since(&self, one: usize, other: usize, since: u64) -> bool {
        self.seen_at.get(&pair(one, other)).is_some_and(|at| *at >= since)
    }

    /// The present stream between two nodes. Forwarded batches have their own, which ends with it.
    pub(crate) fn hop(&self, from: usize, to: usize) -> Option<Hop> {
        self.by_pair.get(&pair(from, to)).map(|stream| Hop { from, to, stream: stream.number })
    }

    /// Whether that stream is still open.
    pub(crate) fn has(&self, hop: Hop) -> bool {
        self.hop(hop.from, hop.to).is_some_and(|open| open.stream == hop.stream)
    }

    /// Ends a stream. Returns whether there was one.
    pub(crate) fn close(&mut self, one: usize, other: usize) -> bool {
        self.by_pair.remove(&pair(one, other)).is_some()
    }

    /// The nodes to which `node` has a stream.
    pub(crate) fn of(&self, node: usize) -> Vec<usize> {
        let lower = (0..node).filter(|other| self.is_open(*other, node));
        let higher = self.by_pair.range((node, node)..(node + 1, 0)).map(|(pair, _)| pair.1);
        lower.chain(higher).collect()
    }

    /// Adds a frame from `from` to `to`, which arrives after `delay` and behind all others. Returns
    /// the number of the stream, and when the frame arrives.
    pub(crate) fn send(
        &mut self,
        from: usize,
        to: usize,
        frame: SentFrame,
        now: u64,
        delay: u64,
    ) -> Option<(u32, u64)> {
        let stream = self.by_pair.get_mut(&pair(from, to))?;
        let direction = &mut stream.directions[usize::from(to > from)];
        direction.last = direction.last.max(now + delay);
        direction.frames.push_back(frame);
        Some((stream.number, direction.last))
    }

    /// The direction from `from` to `to`, if stream `number` is still there.
    pub(crate) fn direction(
        &mut self,
        from: usize,
        to: usize,
        number: u32,
    ) -> Option<&mut Direction> {
        let stream =
            self.by_pair.get_mut(&pair(from, to)).filter(|stream| stream.number == number)?;
        Some(&mut stream.directions[usize::from(to > from)])
    }
}

impl Direction {
    /// Takes the next frame.
    pub(crate) fn take(&mut self) -> Option<SentFrame> {
        self.stalled_since = None;
        mutant!(ReordersFrames, return self.frames.pop_back());
        self.frames.pop_front()
    }
}
