//! Finds the entries in which the tables of two nodes differ, at a cost that follows their number.
//!
//! Both nodes take the same steps. In each they send a message, and get the other's:
//!
//! ```text
//! branches   the horizon, and the hash of each branch          ends if all of that is equal
//! leaves     the hashes of the leaves of the differing branches
//! entries    the horizon, the policies if their leaf differs, and the differing leaves' lines
//! ```

use super::digest::FANOUT;
use super::encoding::{decode_changes, encode_changes};
use super::{ClusterSettings, Entry, SECTION_BYTES_MAX, Section, Subject};

/// Longest message of a comparison: all lines, and the policies.
pub const COMPARISON_BYTES_MAX: usize = 2 * SECTION_BYTES_MAX;

const NUMBER_BYTES: usize = size_of::<u64>();

/// One node's side of a comparison.
#[derive(Clone, Debug, Default)]
pub struct Comparison(Step);

#[derive(Clone, Debug, Default)]
enum Step {
    #[default]
    Branches,
    /// With the branches that differ.
    Leaves(Vec<usize>),
    /// With the leaves that differ.
    Entries(Vec<usize>),
}

/// What follows from the other node's message.
#[derive(Debug)]
pub enum Compared {
    /// The two tables are equal.
    Equal,
    /// Another step is needed.
    Next(Comparison),
    /// The other node's entries, which this one may lack.
    Differs(RemoteSettings),
}

/// A part of another node's table.
#[derive(Debug, Default)]
pub struct RemoteSettings {
    /// All its entries for some topics.
    pub entries: Vec<(Subject, Entry)>,
    /// Its [horizon](ClusterSettings::horizon).
    pub horizon: u64,
}

impl RemoteSettings {
    /// Only an entry with policies.
    pub fn of_policies(entry: Entry) -> Self {
        Self { entries: vec![(Subject::Policies, entry)], horizon: 0 }
    }
}

/// The other node's message does not fit the step.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("a message of the exchange of settings has the wrong length")]
pub struct ComparisonError;

impl Comparison {
    /// This node's message for the present step.
    pub fn message(&self, settings: &ClusterSettings) -> Vec<u8> {
        let digest = &settings.digest;
        match &self.0 {
            Step::Branches => {
                let hashes = (0..FANOUT).map(|branch| digest.branch_hash(branch));
                [settings.horizon].into_iter().chain(hashes).flat_map(u64::to_be_bytes).collect()
            }
            Step::Leaves(branches) => {
                leaves_of(branches).flat_map(|leaf| digest.leaf_hash(leaf).to_be_bytes()).collect()
            }
            Step::Entries(leaves) => {
                let subjects = leaves.iter().flat_map(|leaf| digest.subjects_in(*leaf));
                let entries =
                    Vec::from_iter(subjects.filter_map(|it| Some((it, settings.get(it)?))));
                let policies = Section::Policies.encode_entries(entries.iter().copied());
                let mut message = settings.horizon.to_be_bytes().to_vec();
                message.extend((policies.len() as u64).to_be_bytes());
                message.extend(policies);
                message.extend(encode_changes(entries).bytes());
                message
            }
        }
    }

    /// Compares the message that this node has sent with the other node's.
    ///
    /// # Errors
    ///
    /// [`ComparisonError`].
    pub fn receive(self, own: &[u8], theirs: &[u8]) -> Result<Compared, ComparisonError> {
        let next = match self.0 {
            Step::Branches if own == theirs => return Ok(Compared::Equal),
            Step::Branches => {
                let differing = differences(own, theirs)?.skip(1); // behind the horizon
                let branches = (0..FANOUT).zip(differing).filter(|(_, differs)| *differs);
                Step::Leaves(branches.map(|(branch, _)| branch).collect())
            }
            Step::Leaves(branches) => {
                let leaves = leaves_of(&branches).zip(differences(own, theirs)?);
                Step::Entries(
                    leaves.filter(|(_, differs)| *differs).map(|(leaf, _)| leaf).collect(),
                )
            }
            Step::Entries(_) => {
                return decode_entries(theirs).map(Compared::Differs).ok_or(ComparisonError);
            }
        };
        Ok(Compared::Next(Self(next)))
    }
}

fn leaves_of(branches: &[usize]) -> impl Iterator<Item = usize> {
    branches.iter().flat_map(|branch| branch * FANOUT..(branch + 1) * FANOUT)
}

/// For each number in two messages, whether they differ in it.
fn differences(own: &[u8], theirs: &[u8]) -> Result<impl Iterator<Item = bool>, ComparisonError> {
    if own.len() != theirs.len() {
        return Err(ComparisonError);
    }
    Ok(own.chunks(NUMBER_BYTES).zip(theirs.chunks(NUMBER_BYTES)).map(|(a, b)| a != b))
}

fn decode_entries(message: &[u8]) -> Option<RemoteSettings> {
    let (horizon, rest) = message.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (policies, lines) = rest.split_at_checked(u64::from_be_bytes(*length).try_into().ok()?)?;
    let mut entries = decode_changes(&String::from_utf8_lossy(lines));
    entries.extend(Section::Policies.decode(policies));
    let entries = entries.into_iter().flatten().collect();
    Some(RemoteSettings { entries, horizon: u64::from_be_bytes(*horizon) })
}
