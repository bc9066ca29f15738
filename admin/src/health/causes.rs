//! Which troubles follow from another one. People see a cause as one problem, with those below it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Kind, Trouble};

/// A trouble that follows from no other, with its likely consequences.
#[derive(Clone, Debug)]
pub struct Problem<'a> {
    cause: &'a Trouble,
    consequences: Vec<&'a Trouble>,
}

impl<'a> Problem<'a> {
    /// The problems among `troubles`, in their order.
    pub fn all_of(troubles: &'a [Trouble]) -> Vec<Self> {
        let mut by_cause = BTreeMap::<Kind, Vec<&Trouble>>::new();
        for trouble in troubles {
            if let Some(cause) = trouble.caused_by {
                by_cause.entry(cause).or_default().push(trouble);
            }
        }
        let causes = troubles.iter().filter(|it| it.caused_by.is_none());
        let problems = causes.map(|cause| {
            let consequences = by_cause.remove(&cause.kind).unwrap_or_default();
            Self { cause, consequences }
        });
        problems.collect()
    }

    /// The trouble that needs the operator.
    pub const fn cause(&self) -> &'a Trouble {
        self.cause
    }

    /// The troubles that will probably end with it, the worst first.
    pub fn consequences(&self) -> &[&'a Trouble] {
        &self.consequences
    }

    /// At most `count` of the consequences. Each kind gets a place before any gets a second one,
    /// since every node of a fleet may report the same.
    pub fn some_consequences(&self, count: usize) -> Vec<&'a Trouble> {
        let of_kinds = self.consequences.chunk_by(|a, b| a.kind == b.kind);
        let mut ranked = Vec::from_iter(of_kinds.flat_map(|of_kind| of_kind.iter().enumerate()));
        ranked.sort_by_key(|(rank, _)| *rank);
        let mut chosen = Vec::from_iter(ranked.into_iter().take(count).map(|(_, it)| *it));
        chosen.sort_by_key(|it| (it.level, it.kind));
        chosen
    }
}

/// Sets [`Trouble::caused_by`]. The worst trouble must come first.
pub(super) fn assign(troubles: &mut [Trouble]) {
    let own = |kind| troubles.iter().find(|it| it.kind == kind && it.caused_by.is_none());
    let has_stopped = own(Kind::Stopped).is_some();
    let kinds = [Kind::Split, Kind::Down, Kind::Stopped, Kind::Missing];
    let Some(cause) = kinds.into_iter().find_map(own) else { return };
    let cause_kind = cause.kind;
    let is_network = cause_kind == Kind::Split || cause.may_be_partition;
    let away = troubles.iter().filter(|it| kinds.contains(&it.kind)).flat_map(|it| &it.nodes);
    let away = BTreeSet::from_iter(away.cloned());

    for trouble in troubles.iter_mut().filter(|it| it.caused_by.is_none()) {
        let follows = match trouble.kind {
            Kind::TooFewNodes | Kind::Alone | Kind::Replicas => true,
            // A home may also wait for a node that runs, and has a slow disk.
            Kind::HomeWaits | Kind::HomeIncomplete => {
                is_network || trouble.nodes.iter().all(|node| away.contains(node))
            }
            Kind::Seeds | Kind::Link | Kind::AllDraining | Kind::NoConsumer | Kind::NoChannel => {
                is_network
            }
            _ => false,
        };
        // An error must not hide below a warning.
        if follows && cause_kind.level() <= trouble.level {
            trouble.caused_by = Some(cause_kind);
        }
        // Stopped nodes are one problem, whether they have left messages behind or not.
        if trouble.kind == Kind::Missing && has_stopped {
            trouble.caused_by = Some(Kind::Stopped);
        }
    }
}
