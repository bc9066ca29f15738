//! The settings of the nodes in a scenario with named topics. They are keys of `[broker]`, or come
//! from the files that it names. The reader of a real node checks them.

use std::path::Path;
use std::sync::LazyLock;

use clap::{Command, CommandFactory as _};
use grapevine_config::file::{self, CONFIG_FILE_BYTES_MAX};
use grapevine_config::{Options, POLICY_BYTES_MAX, Safety, lints_of_file, read_text};
use toml::{Table, Value};

use super::error::{Checked, KeyError};
use super::key::Key;
use crate::plan::{BrokerPlan, Durability};

/// The settings that a run follows.
const SIMULATED: [&str; 15] = [
    "drain_on_stop",
    "durability",
    "forget_after",
    "gateway",
    "gateway_tcp_address",
    "gossip_profile",
    "mem_queue_size",
    "min_replicas",
    "msg_timeout",
    "repair_after",
    "replicas",
    "replication_timeout",
    "safety",
    "stop_wait",
    "takeover_after",
];

/// The words that only a scenario has for these settings.
const OWN_WORDS: [&str; 4] = ["all", "any", "kernel", "sometimes"];

/// The flags of a node, and all keys of its config file.
static COMMAND: LazyLock<Command> = LazyLock::new(Options::command);
static KEYS: LazyLock<Vec<String>> =
    LazyLock::new(|| COMMAND.get_arguments().filter_map(|it| file::key(it.get_long()?)).collect());

pub(super) const NEEDS_TOPICS: &str = "it needs topics by name: add [[broker.topic]]";

/// Puts the contents of `broker.config` and `broker.policy_file` in place of these keys. Their
/// paths begin at `folder`. Returns the warnings that a node would give about its config file.
pub(super) fn read_files(scenario: &mut Value, folder: &Path) -> Checked<Vec<String>> {
    let Some(broker) = scenario.get_mut("broker").and_then(Value::as_table_mut) else {
        return Ok(Vec::new());
    };
    let mut read = |key: &str, bytes_max: u64| {
        let refuse = |why: String| KeyError::new(&format!("broker.{key}"), why);
        let Some(value) = broker.remove(key) else { return Ok(None) };
        let name = value.as_str().ok_or_else(|| refuse("write a path in quotes".to_owned()))?;
        if !broker.contains_key("topic") {
            return Err(refuse(NEEDS_TOPICS.to_owned()));
        }
        let text = read_text(&folder.join(name), bytes_max);
        Ok(Some((name.to_owned(), text.map_err(|why| refuse(format!("{name}: {why}")))?)))
    };
    let config = read("config", CONFIG_FILE_BYTES_MAX)?;
    if let Some((name, text)) = read("policy_file", POLICY_BYTES_MAX as u64)? {
        let checked = grapevine_syntax::parse_policies(&text);
        checked.map_err(|why| KeyError::new("broker.policy_file", format!("{name}: {why}")))?;
        broker.insert("policies".to_owned(), text.into());
    }
    let Some((name, text)) = config else { return Ok(Vec::new()) };
    add_config(broker, &text)
        .map_err(|why| KeyError::new("broker.config", format!("{name}: {why}")))?;
    let lints = lints_of_file(&COMMAND, &text).into_iter();
    Ok(lints.map(|warning| format!("{name}: {warning}")).collect())
}

/// Adds the settings of a config file, except those that `broker` has.
fn add_config(broker: &mut Table, text: &str) -> Result<(), String> {
    let options = Options::without_files(file::flags(&COMMAND, text)?)?;
    if !options.policy_file.is_empty() && !broker.contains_key("policies") {
        let policies = read_text(Path::new(&options.policy_file), POLICY_BYTES_MAX as u64);
        let advice = |why| format!("policy_file: {why}\nbroker.policy_file names another file");
        broker.insert("policies".to_owned(), policies.map_err(advice)?.into());
    }
    for (key, value) in text.parse::<Table>().map_err(|error| error.to_string())? {
        if key != "policy_file" && KEYS.contains(&key) {
            broker.entry(key).or_insert(value);
        }
    }
    Ok(())
}

/// The keys of `[broker]` that are for the node's reader. A value that a seed draws is not.
pub(super) fn settings_in(broker: &Value) -> Table {
    let has_topics = broker.get("topic").and_then(Value::as_array).is_some_and(|it| !it.is_empty());
    let Some(table) = broker.as_table().filter(|_| has_topics) else { return Table::new() };
    let is_drawn = |key: &str, value: &Value| match value {
        Value::String(text) => OWN_WORDS.contains(&text.as_str()) || text.contains(".."),
        // A node's `replicas` may be a list of rules.
        Value::Array(items) => key != "replicas" || items.iter().all(Value::is_integer),
        _ => false,
    };
    let mut settings = table.clone();
    settings.retain(|key, value| {
        KEYS.iter().any(|it| it == key) && !(SIMULATED.contains(&key) && is_drawn(key, value))
    });
    settings
}

/// The settings that a scenario gives its nodes.
pub(super) struct NodeConfig {
    options: Options,
    given: Table,
    /// Whether the seed chooses the replication factor.
    draws_replicas: bool,
}

impl NodeConfig {
    /// Refuses what a node would refuse.
    pub(super) fn of(broker: &Key<'_>) -> Checked<Self> {
        let given = broker.value().map(settings_in).unwrap_or_default();
        let mut flags = Vec::new();
        for (key, value) in &given {
            let one = Table::from_iter([(key.clone(), value.clone())]).to_string();
            flags.extend(file::flags(&COMMAND, &one).or_else(|why| broker.get(key).refuse(why))?);
        }
        let draws_replicas = broker.has("replicas") && !given.contains_key("replicas");
        flags.extend(other_replicas(broker, draws_replicas));
        let policies = broker.get("policies");
        if policies.is_there() {
            flags.push(("policy-file".to_owned(), "policies".to_owned()));
        }

        let options = Options::without_files(flags).or_else(|why| {
            // The first flag in the error is the wrong one.
            let place_of = |key: &String| why.find(&format!("-{}", key.replace('_', "-")));
            let named = given.keys().filter_map(|key| Some((place_of(key)?, key))).min();
            let key = named.map_or_else(|| broker.clone(), |(_, key)| broker.get(key));
            key.refuse(format!("a node would not start with this: {why}"))
        })?;
        let checked = options.safety.check_policies(policies.string().unwrap_or_default());
        checked.or_else(|why| policies.refuse(why))?;
        Ok(Self { options, given, draws_replicas })
    }

    /// The value of a setting, if the scenario gives it.
    pub(super) fn get<T>(&self, key: &str, value: impl FnOnce(&Options) -> T) -> Option<T> {
        self.given.contains_key(key).then(|| value(&self.options))
    }

    /// The replication factor of a topic, if the settings have any.
    pub(super) fn replicas_of(&self, topic: &str) -> Option<usize> {
        let factor = grapevine_config::ReplicasRule::replicas_of(&self.options.replicas, topic);
        let is_set =
            self.given.contains_key("replicas") || self.has_safety() && !self.draws_replicas;
        is_set.then_some(factor.into())
    }

    fn has_safety(&self) -> bool {
        self.options.safety != Safety::Process
    }

    /// The given settings that no run follows.
    pub(super) fn ignored(&self) -> Vec<String> {
        self.given.keys().filter(|key| !SIMULATED.contains(&key.as_str())).cloned().collect()
    }

    /// Whether consumers use gateways, if the settings say so.
    fn has_gateway(&self) -> Option<bool> {
        let has_address = self.get("gateway_tcp_address", |it| !it.gateway_tcp_address.is_off());
        has_address.or(self.get("gateway", |it| it.gateway))
    }

    /// Replaces the values of `plan` with those that are given.
    pub(super) fn apply_to(&self, plan: BrokerPlan) -> BrokerPlan {
        let options = &self.options;
        let has_safety = self.has_safety();
        let durability = match options.durability {
            grapevine_config::Durability::Memory => Durability::Memory,
            grapevine_config::Durability::Os => Durability::Kernel,
            grapevine_config::Durability::Fsync => Durability::Fsync,
        };
        let sets_durability =
            options.safety == Safety::Power || self.given.contains_key("durability");
        let replicas = self.replicas_of("").unwrap_or(plan.replicas);
        let gateway = self.has_gateway().unwrap_or(plan.gateway);
        BrokerPlan {
            durability: if sets_durability { durability } else { plan.durability },
            replicas,
            min_replicas: plan.min_replicas.max(options.min_replicas as usize),
            has_safety: has_safety || plan.has_safety,
            gateway,
            stock: plan.stock.filter(|_| !gateway),
            msg_timeout: self.get("msg_timeout", |it| it.msg_timeout).unwrap_or(plan.msg_timeout),
            takeover_after: self
                .get("takeover_after", |it| it.takeover_after)
                .unwrap_or(plan.takeover_after),
            repair_after: self
                .get("repair_after", |it| it.repair_after)
                .unwrap_or(plan.repair_after),
            drain_on_stop: self
                .get("drain_on_stop", |it| it.drain_on_stop)
                .unwrap_or(plan.drain_on_stop),
            forget_after: self.get("forget_after", |it| it.forget_after).or(plan.forget_after),
            ..plan
        }
    }
}

/// The replication factors that a scenario has elsewhere, as flags. They allow a `min_replicas`.
fn other_replicas(broker: &Key<'_>, draws_replicas: bool) -> Vec<(String, String)> {
    // No topic has this name, so the rules are only checked.
    let rule = |factor: u64| ("replicas".to_owned(), format!("^/$={factor}"));
    let drawn = broker.get("replicas").range::<u64>().filter(|_| draws_replicas);
    let mut rules =
        Vec::from_iter(drawn.into_iter().flat_map(|(least, most)| [least, most].map(rule)));
    for topic in broker.get("topic").items() {
        let replicas = topic.get("replicas");
        let by_node = replicas.names().filter_map(|node| replicas.get(node).exact());
        rules.extend(replicas.exact().into_iter().chain(by_node).map(rule));
    }
    rules
}
