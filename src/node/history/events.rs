//! The events that a node remembers.

use std::collections::VecDeque;

use grapevine_admin::history::{Event, Scope};

/// The newest events. Those of queues have a list of their own, so that pausing thousands of
/// channels does not push out the failure of a node.
#[derive(Debug, Default)]
pub(super) struct Events {
    of_cluster: VecDeque<Event>,
    of_queues: VecDeque<Event>,
}

impl Events {
    pub(super) fn push(&mut self, event: Event) {
        let list =
            if event.kind.is_of_queue() { &mut self.of_queues } else { &mut self.of_cluster };
        if list.len() == Event::KEPT_MAX {
            list.pop_front();
        }
        list.push_back(event);
    }

    /// The events that may explain the metrics of `scope`.
    pub(super) fn about(&self, scope: &Scope) -> Vec<Event> {
        let of_queues = self.of_queues.iter().filter(|event| scope.depends_on(&event.name));
        self.of_cluster.iter().chain(of_queues).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use grapevine_admin::history::EventKind;

    use super::*;

    #[test]
    fn many_pauses_push_out_older_pauses_and_no_failure() {
        let mut events = Events::default();
        events.push(Event { at: 0, kind: EventKind::Down, name: "n:1".to_owned() });
        for at in 0..5_000 {
            events.push(Event { at, kind: EventKind::Paused, name: format!("t/c{at}") });
        }
        assert_eq!(events.about(&Scope::All).len(), 1 + Event::KEPT_MAX);
        assert_eq!(events.about(&Scope::Topic("u".into()))[0].kind, EventKind::Down);
    }
}
