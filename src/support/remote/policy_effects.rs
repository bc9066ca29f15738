//! What new policies would do to the queues of a cluster, in words for the command and the admin.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_admin::words::{counted, listed, plain};
use grapevine_broker::{DropCause, Policies, QueueChange, QueueName, example_queues};
use grapevine_config::{parse_policies, settings_of};
use grapevine_protocol::documents::StatsDocument;
use grapevine_protocol::is_ephemeral;

use crate::fan_out::{Timeout, split};
use crate::servers::Servers;

/// Most queues that one sentence names.
const NAMED_MAX: usize = 5;

/// The attempts after which most client libraries discard a message by default.
const STOCK_ATTEMPTS_MAX: u16 = 5;

/// The queues of a cluster, each with the number of messages that wait in it.
pub type Depths = BTreeMap<QueueName, u64>;

/// Asks `nodes` for their queues. For those of a node that does not answer, the patterns of the
/// policies stand in. Also returns the addresses of such nodes.
pub async fn depths(servers: &Servers, nodes: &[String]) -> (Depths, Vec<String>) {
    let path = "/stats?format=json&include_clients=false&include_mem=false";
    let (answers, silent) =
        split(servers.get_all::<StatsDocument>(nodes, path, Timeout::Full).await);
    let mut depths = Depths::new();
    let mut add = |queue, depth: i64| {
        let sum: &mut u64 = depths.entry(queue).or_default();
        *sum = sum.saturating_add(depth.try_into().unwrap_or(0));
    };
    for topic in answers.iter().flat_map(|(_, stats)| stats.topics.iter().flatten()) {
        add(QueueName::new(&topic.topic_name, None), topic.depth);
        for channel in &topic.channels {
            add(QueueName::new(&topic.topic_name, Some(&channel.channel_name)), channel.depth);
        }
    }
    // Ephemeral queues drop under any limit, and those of tools come and go.
    depths.retain(|queue, depth| {
        *depth > 0 || !is_ephemeral(queue.topic()) && !queue.channel().is_some_and(is_ephemeral)
    });
    (depths, silent.into_iter().map(|error| error.address).collect())
}

/// One setting that gets another value. `None`: it is not set.
#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
struct SettingChange {
    name: &'static str,
    old: Option<String>,
    new: Option<String>,
}

/// Some queues, and the messages that wait in them.
#[derive(Debug, Default)]
struct Affected {
    names: Vec<String>,
    waiting: u64,
}

impl Affected {
    fn add(&mut self, queue: &QueueName, waiting: u64) {
        self.waiting = self.waiting.saturating_add(waiting);
        self.names.push(plain(&match queue.channel() {
            Some(channel) => format!("{}/{channel}", queue.topic()),
            None => queue.topic().to_owned(),
        }));
    }
}

/// The differences between two texts of policies, as queues feel them.
#[derive(Debug, Default)]
pub struct Effects {
    settings: BTreeMap<SettingChange, Affected>,
    drops: BTreeMap<DropCause, Affected>,
    /// The topics that get a home because of a limit on deliveries.
    moving: Affected,
    /// The channels that get more attempts than stock clients make.
    beyond_clients: Affected,
    weakens: bool,
    /// Whether a text cannot be read, as one of a newer build.
    is_unknown: bool,
}

impl Effects {
    /// Compares two texts, for the queues that exist and for all that their patterns describe.
    pub fn of(old: &str, new: &str, depths: &Depths) -> Self {
        let (Ok(old), Ok(new)) = (parse_policies(old), parse_policies(new)) else {
            return Self { is_unknown: true, ..Self::default() };
        };
        let mut queues =
            Vec::from_iter(depths.iter().map(|(queue, depth)| (queue.clone(), *depth)));
        // Sentences name only the first queues, and those with most messages matter most.
        queues.sort_by_key(|(_, depth)| std::cmp::Reverse(*depth));
        let examples = example_queues(&old, &new).into_iter();
        queues.extend(examples.filter(|queue| !depths.contains_key(queue)).map(|queue| (queue, 0)));
        let mut effects = Self { moving: moving(&old, &new, depths), ..Self::default() };
        for (queue, waiting) in queues {
            let Some(change) = QueueChange::of(&queue, &old, &new) else { continue };
            effects.weakens |= change.weakens();
            let attempts = change.after().rules.max_attempts;
            if attempts > Some(STOCK_ATTEMPTS_MAX) && attempts != change.before().rules.max_attempts
            {
                effects.beyond_clients.add(&queue, waiting);
            }
            for cause in change.drop_causes() {
                effects.drops.entry(cause).or_default().add(&queue, waiting);
            }
            for setting in changed_settings(&change) {
                effects.settings.entry(setting).or_default().add(&queue, waiting);
            }
        }
        effects
    }

    /// Whether all queues keep their settings.
    pub fn is_empty(&self) -> bool {
        self.settings.is_empty() && !self.is_unknown
    }

    /// Whether a queue loses a setting, or gets a weaker one.
    pub const fn weakens(&self) -> bool {
        self.weakens
    }

    /// A line for each change of a setting.
    pub fn lines(&self) -> Vec<String> {
        let lines = self.settings.iter().map(|(SettingChange { name, old, new }, affected)| {
            let [old, new] = [old, new].map(|value| plain(value.as_deref().unwrap_or("not set")));
            format!("{name} of {}: {old} -> {new}", listed(&affected.names, NAMED_MAX))
        });
        lines.collect()
    }

    /// A warning if client libraries would discard messages that should become dead letters.
    pub fn client_warning(&self) -> Option<String> {
        let names = &self.beyond_clients.names;
        (!names.is_empty()).then(|| {
            format!(
                "go-nsq, pynsq and gnsq discard a message after {STOCK_ATTEMPTS_MAX} attempts, \
                 before the max_attempts of {} makes it a dead letter. Set MaxAttempts or \
                 max_tries to 0 in the consumers.",
                listed(names, NAMED_MAX)
            )
        })
    }

    /// Says which backlogs the change moves to one node.
    pub fn move_to_homes(&self) -> Option<String> {
        (!self.moving.names.is_empty()).then(|| {
            format!(
                "a limit for the whole cluster gives {} a home, so up to {} will move to one node \
                 (with scope = \"node\" in the topic's policy, each node has the whole limit and \
                 nothing moves)",
                listed(&self.moving.names, NAMED_MAX),
                counted(self.moving.waiting, "waiting message")
            )
        })
    }

    /// Says which messages the change may drop or move. `None`: it does neither.
    pub fn risk(&self) -> Option<String> {
        if self.is_unknown {
            return Some(
                "this build cannot read the old policies, so messages may be dropped".into(),
            );
        }
        let sentences = self.drops.iter().map(|(cause, affected)| {
            let queues = listed(&affected.names, NAMED_MAX);
            let waiting = counted(affected.waiting, "message");
            let setting = match cause {
                DropCause::MessageTtl => "message_ttl",
                DropCause::DropOldest => "drop_oldest",
                DropCause::Retention => {
                    return format!("less retention deletes finished messages of {queues}");
                }
            };
            format!("{setting} may drop waiting messages of {queues} ({waiting} now)")
        });
        let sentences = sentences.chain(self.move_to_homes());
        Some(Vec::from_iter(sentences).join("; ")).filter(|risk| !risk.is_empty())
    }
}

/// The topics with a backlog that get a home because of `max_rate` or `max_in_flight`.
fn moving(old: &Policies, new: &Policies, depths: &Depths) -> Affected {
    // The channels of a topic share their messages, so only the deepest counts.
    let mut deepest = BTreeMap::<&str, u64>::new();
    for (queue, depth) in depths {
        let most = deepest.entry(queue.topic()).or_default();
        if queue.channel().is_some() {
            *most = (*most).max(*depth);
        }
    }

    let mut moving = Affected::default();
    for (topic, in_channels) in deepest {
        let queue = QueueName::new(topic, None);
        let waiting = in_channels.saturating_add(depths.get(&queue).copied().unwrap_or(0));
        if waiting > 0 && new.may_throttle(topic) && new.needs_home(topic) && !old.needs_home(topic)
        {
            moving.add(&queue, waiting);
        }
    }
    moving
}

fn changed_settings(change: &QueueChange) -> Vec<SettingChange> {
    let old = BTreeMap::from_iter(settings_of(change.before()));
    let new = BTreeMap::from_iter(settings_of(change.after()));
    let names = BTreeSet::from_iter(old.keys().chain(new.keys()).copied());
    let changed = names.into_iter().filter(|name| old.get(name) != new.get(name));
    let changes = changed.map(|name| SettingChange {
        name,
        old: old.get(name).cloned(),
        new: new.get(name).cloned(),
    });
    changes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXCEPTION: &str = "[[policy]]\ntopic = 'orders'\nmessage_ttl = '168h'\n";
    const GENERAL: &str = "[[policy]]\ntopic = '*'\nmessage_ttl = '1s'\n";

    #[test]
    fn swapped_policies_name_the_setting_the_queues_and_their_messages() {
        let depths = Depths::from([(QueueName::new("orders", Some("billing")), 3)]);
        let old = format!("{EXCEPTION}{GENERAL}");
        let effects = Effects::of(&old, &format!("{GENERAL}{EXCEPTION}"), &depths);
        let [line] = &effects.lines()[..] else { panic!("{effects:?}") };
        assert!(line.starts_with("message_ttl of orders/billing") && line.ends_with("0s -> 1s"));
        let risk = effects.risk().unwrap();
        assert!(risk.contains("orders/billing") && risk.ends_with("(3 messages now)"), "{risk}");
    }

    #[test]
    fn comments_spellings_and_longer_times_need_no_question() {
        let old = format!("# old\n{GENERAL}");
        let same = format!("# no drop_oldest\n{}", GENERAL.replace("'1s'", "\"1000ms\""));
        assert!(Effects::of(&old, &same, &Depths::new()).is_empty());
        let longer = Effects::of(&old, &GENERAL.replace("1s", "2s"), &Depths::new());
        assert!(!longer.is_empty() && !longer.weakens() && longer.risk().is_none());
    }

    fn of_channel(setting: &str) -> String {
        format!("[[policy]]\ntopic = 't'\nchannel = 'c'\n{setting}\n")
    }

    #[test]
    fn a_first_limit_names_the_messages_that_move_unless_its_scope_is_the_node() {
        let depths = [(None, 1), (Some("c"), 30), (Some("d"), 20)];
        let depths = Depths::from(depths.map(|(it, depth)| (QueueName::new("t", it), depth)));
        let limit = of_channel("max_rate = '50/s'");
        let risk = Effects::of("", &limit, &depths).risk().unwrap();
        assert!(risk.contains("31 waiting messages") && risk.contains("scope = "), "{risk}");

        let of_node = format!("{limit}[[policy]]\ntopic = 't'\nscope = 'node'");
        assert_eq!(Effects::of("", &of_node, &depths).risk(), None);
        assert_eq!(Effects::of(&limit, &limit.replace("50", "9"), &depths).risk(), None);
    }

    #[test]
    fn a_higher_limit_or_a_shorter_backoff_needs_a_question() {
        let weakens = |old: &str, new: &str| Effects::of(old, new, &Depths::new()).weakens();
        for (strict, loose) in [
            ("max_rate = '90/m'", "max_rate = '2/s'"),
            ("max_in_flight = 1", "max_in_flight = 2"),
            ("backoff = ['1s', '1m']", "backoff = ['1s']"),
        ] {
            let [strict, loose] = [strict, loose].map(of_channel);
            assert!(weakens(&strict, &loose) && weakens(&strict, ""), "{strict}");
            assert!(!weakens(&loose, &strict) && !weakens("", &strict), "{strict}");
        }
    }

    #[test]
    fn more_attempts_than_stock_clients_make_get_a_warning() {
        let warning = |it| Effects::of("", &of_channel(it), &Depths::new()).client_warning();
        assert_eq!(warning("max_attempts = 5"), None);
        assert!(warning("max_attempts = 6").unwrap().contains("t/c"));
    }

    #[test]
    fn policies_that_cannot_be_read_are_not_taken_for_none() {
        assert!(Effects::of("of a newer build", "", &Depths::new()).risk().is_some());
    }
}
