//! The policies of topics and channels, in TOML: `-policy-file`, and `PUT /config/policy`.

mod delivery;

use std::fmt;
use std::time::Duration;

use grapevine_broker::{
    Backoff, Fields, Overflow, Pattern, Pointer, Policies, Policy, Rules, Scope,
};
use grapevine_protocol::go_duration;
use grapevine_replication::REPLICAS_MAX;
use serde::de::{Deserialize, Deserializer, Error, Unexpected, Visitor};

use super::{toml_error, values};

/// Largest text of policies, in bytes. Enough for some hundred, and fits into one frame between
/// nodes.
pub const POLICY_BYTES_MAX: usize = 32 << 10;

/// Most policies. Each costs some time when a topic or channel is made.
const POLICIES_MAX: usize = 1_000;

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default)]
    policy: Vec<Entry>,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    topic: Names,
    channel: Option<Names>,
    max_bytes: Option<Size>,
    max_messages: Option<u64>,
    overflow: Option<Beyond>,
    message_ttl: Option<Time>,
    retention: Option<Time>,
    max_attempts: Option<u16>,
    backoff: Option<toml::Value>,
    max_rate: Option<toml::Value>,
    max_in_flight: Option<toml::Value>,
    replicas: Option<u8>,
    in_order: Option<bool>,
    key: Option<Field>,
    once: Option<Time>,
    id: Option<Field>,
    scope: Option<ScopeName>,
}

/// The keys that a policy can have.
pub fn policy_keys() -> Vec<String> {
    // The error for an unknown key lists all others in backticks, so this list cannot lag behind.
    let error = toml::from_str::<Entry>("unknown = 0").err();
    let message = error.as_ref().map_or("", toml::de::Error::message);
    message.split('`').skip(3).step_by(2).map(str::to_owned).collect()
}

struct Field(Pointer);

impl<'de> Deserialize<'de> for Field {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let why = || format!("{text:?} is not a JSON pointer such as \"/customer/id\"");
        Pointer::new(&text).map(Self).ok_or_else(|| D::Error::custom(why()))
    }
}

struct Names(Pattern);

impl<'de> Deserialize<'de> for Names {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let pattern = Pattern::new(&text).ok_or_else(|| {
            let accepted = "letters, digits, ., _, - and *, which stands for any characters";
            D::Error::custom(format!("{text:?} can match no name; a pattern has {accepted}"))
        })?;
        Ok(Self(pattern))
    }
}

/// A duration with its unit, as in flags.
struct Time(Duration);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = toml::Value::deserialize(deserializer)?;
        match value.as_str().map(values::duration) {
            Some(Ok(time)) if !time.is_zero() => Ok(Self(time)),
            _ => Err(D::Error::custom(format!(
                "{value} is not a duration above 0, such as \"90m\" or \"7d\""
            ))),
        }
    }
}

/// A number of bytes, or a text with a unit as in flags.
struct Size(u64);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SizeVisitor)
    }
}

struct SizeVisitor;

impl Visitor<'_> for SizeVisitor {
    type Value = Size;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a number of bytes, or a size such as \"50GB\"")
    }

    fn visit_u64<E: Error>(self, bytes: u64) -> Result<Size, E> {
        Ok(Size(bytes))
    }

    fn visit_i64<E: Error>(self, bytes: i64) -> Result<Size, E> {
        let negative = |_| E::invalid_value(Unexpected::Signed(bytes), &self);
        u64::try_from(bytes).map(Size).map_err(negative)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Size, E> {
        values::size(text).map(Size).map_err(|reason| E::custom(format!("{text:?}: {reason}")))
    }
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "snake_case")]
enum Beyond {
    Reject,
    DropOldest,
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "snake_case")]
enum ScopeName {
    Cluster,
    Node,
}

/// Parses the text of all policies, which may be empty.
///
/// # Errors
///
/// One line that says what is wrong, and where.
pub fn parse_policies(text: &str) -> Result<Policies, String> {
    if text.len() > POLICY_BYTES_MAX {
        return Err(format!("longer than {POLICY_BYTES_MAX} bytes"));
    }
    let document: Document = toml::from_str(text).map_err(|error| toml_error(text, &error))?;
    if document.policy.len() > POLICIES_MAX {
        return Err(format!("more than {POLICIES_MAX} policies"));
    }
    let policies = document.policy.into_iter().enumerate().map(|(index, entry)| {
        policy(entry).map_err(|error| format!("policy {}: {error}", index + 1))
    });
    Ok(Policies::new(policies.collect::<Result<_, _>>()?))
}

/// Checks a text that a user brings. [`parse_policies`] accepts more: stored policies must open,
/// and other nodes may run an older version.
///
/// # Errors
///
/// One line that says what is wrong, and where.
pub fn check_new_policies(text: &str) -> Result<(), String> {
    if text.trim().is_empty() {
        return Err("the text is empty; DELETE /config/policy removes all policies".to_owned());
    }
    let policies = parse_policies(text)?;
    let has_once = policies.iter().any(|it| it.rules.once.is_some());
    if let Some(index) = policies.iter().position(|it| it.fields.id.is_some() && !has_once) {
        return Err(format!("policy {}: id needs a time, such as once = \"10m\"", index + 1));
    }
    let has_zero = |it: &Policy| [it.rules.max_messages, it.rules.max_bytes].contains(&Some(0));
    let zero = policies.iter().position(has_zero);
    match zero {
        Some(index) => Err(format!(
            "policy {}: max_messages and max_bytes must be at least 1; leave them out for no limit",
            index + 1
        )),
        None => Ok(()),
    }
}

/// The settings that a policy has, as a file writes them.
pub fn settings_of(Policy { rules, fields, .. }: &Policy) -> Vec<(&'static str, String)> {
    let time = |time: Duration| go_duration(time.as_nanos().try_into().unwrap_or(i64::MAX));
    let overflow = |overflow| match overflow {
        Overflow::Reject => "reject".to_owned(),
        Overflow::DropOldest => "drop_oldest".to_owned(),
    };
    let scope = |scope| match scope {
        Scope::Cluster => "cluster".to_owned(),
        Scope::Node => "node".to_owned(),
    };
    let delays = |backoff: Backoff| Vec::from_iter(backoff.delays().map(time)).join(", ");
    let all = [
        ("max_messages", rules.max_messages.map(|it| it.to_string())),
        ("max_bytes", rules.max_bytes.map(|it| it.to_string())),
        ("overflow", rules.overflow.map(overflow)),
        ("message_ttl", rules.message_ttl.map(time)),
        ("retention", rules.retention.map(time)),
        ("max_attempts", rules.max_attempts.map(|it| it.to_string())),
        ("backoff", rules.backoff.map(|it| format!("[{}]", delays(it)))),
        ("max_rate", rules.max_rate.map(|it| it.to_string())),
        ("max_in_flight", rules.max_in_flight.map(|it| it.to_string())),
        ("replicas", rules.replicas.map(|it| it.to_string())),
        ("in_order", rules.in_order.map(|it| it.to_string())),
        ("key", fields.key.as_ref().map(|it| it.text().to_owned())),
        ("once", rules.once.map(time)),
        ("id", fields.id.as_ref().map(|it| it.text().to_owned())),
        ("scope", rules.scope.map(scope)),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Checks that the settings of a policy are for its kind of queue, and within their ranges.
fn check(entry: &Entry) -> Result<(), &'static str> {
    if entry.channel.is_some() && entry.retention.is_some() {
        return Err("retention is for topics; take out channel");
    }
    if entry.channel.is_some() && entry.replicas.is_some() {
        return Err("replicas is for topics; take out channel");
    }
    if entry.replicas.is_some_and(|replicas| !(1..=REPLICAS_MAX).contains(&replicas)) {
        return Err("replicas must be from 1 to 7");
    }
    if entry.channel.is_none() && entry.max_attempts.is_some() {
        return Err("max_attempts is for channels; add channel = \"*\" for all of them");
    }
    if entry.max_attempts == Some(0) {
        return Err("max_attempts must be at least 1");
    }
    if entry.channel.is_none() && entry.in_order.is_some() {
        return Err("in_order is for channels; add channel = \"*\" for all of them");
    }
    if entry.channel.is_some()
        && (entry.key.is_some() || entry.once.is_some() || entry.id.is_some())
    {
        return Err("key, once and id are for topics; put them into a policy without channel");
    }
    if entry.channel.is_some() && entry.scope.is_some() {
        return Err("scope is for topics; put it into a policy without channel");
    }
    Ok(())
}

fn policy(entry: Entry) -> Result<Policy, String> {
    check(&entry)?;
    for (name, value) in [
        ("backoff", &entry.backoff),
        ("max_rate", &entry.max_rate),
        ("max_in_flight", &entry.max_in_flight),
    ] {
        if entry.channel.is_none() && value.is_some() {
            return Err(format!("{name} is for channels; add channel = \"*\" for each of them"));
        }
    }

    let fields = Fields { key: entry.key.map(|it| it.0), id: entry.id.map(|it| it.0) };
    let rules = Rules {
        in_order: entry.in_order,
        once: entry.once.map(|time| time.0),
        max_bytes: entry.max_bytes.map(|size| size.0),
        max_messages: entry.max_messages,
        overflow: entry.overflow.map(|beyond| match beyond {
            Beyond::Reject => Overflow::Reject,
            Beyond::DropOldest => Overflow::DropOldest,
        }),
        message_ttl: entry.message_ttl.map(|time| time.0),
        retention: entry.retention.map(|time| time.0),
        max_attempts: entry.max_attempts,
        backoff: entry.backoff.as_ref().map(delivery::backoff).transpose()?,
        max_rate: entry.max_rate.as_ref().map(delivery::rate).transpose()?,
        max_in_flight: entry.max_in_flight.as_ref().map(delivery::in_flight).transpose()?,
        replicas: entry.replicas,
        scope: entry.scope.map(|name| match name {
            ScopeName::Cluster => Scope::Cluster,
            ScopeName::Node => Scope::Node,
        }),
    };
    if rules == Rules::default() && fields == Fields::default() {
        return Err("it sets nothing".to_owned());
    }
    Ok(Policy { topic: entry.topic.0, channel: entry.channel.map(|names| names.0), rules, fields })
}

#[cfg(test)]
mod tests {
    use grapevine_protocol::{ChannelName, TopicName};

    use super::*;

    #[test]
    fn a_file_says_what_holds_for_which_queues() {
        let text = "[[policy]]\ntopic = \"orders\"\nchannel = \"*\"\nmax_attempts = 5\n\
                    [[policy]]\ntopic = \"*\"\nmax_messages = 7\noverflow = \"drop_oldest\"\n\
                    message_ttl = \"1h\"\nretention = \"24h\"\n";
        let policies = parse_policies(text).unwrap();
        let topic = TopicName::new("orders").unwrap();
        let channel = ChannelName::new("c").unwrap();
        let rules = policies.rules(&topic, Some(&channel));
        assert_eq!((rules.max_attempts, rules.max_messages), (Some(5), Some(7)));
        assert_eq!(rules.overflow, Some(Overflow::DropOldest));
        assert_eq!(rules.retention, Some(Duration::from_secs(86_400)));
        let spelled =
            parse_policies("[[policy]]\ntopic = '*'\nretention = '7d'\nmax_bytes = '1GB'");
        let rules = spelled.unwrap().rules(&topic, None);
        assert_eq!(rules.retention, Some(Duration::from_secs(7 * 86_400)));
        assert_eq!(rules.max_bytes, Some(1_000_000_000));
        assert!(parse_policies("# none yet\n").unwrap().is_empty());
    }

    fn of_channel(setting: &str) -> Result<Policies, String> {
        parse_policies(&format!("[[policy]]\ntopic = 't'\nchannel = 'c'\n{setting}"))
    }

    #[test]
    fn delays_and_rates_are_read_with_their_units() {
        for (setting, shown, needs_home) in [
            ("backoff = ['0s', '10s', '1d']", "[0s, 10s, 24h0m0s]", false),
            ("backoff = '1m'", "[1m0s]", false),
            ("max_rate = '50/s'", "50/s", true),
            ("max_rate = '90 / m'", "90/m", true),
            ("max_rate = '3600000000/h'", "3600000000/h", true),
            ("max_in_flight = 10", "10", true),
        ] {
            let policies = of_channel(setting).unwrap();
            assert_eq!(settings_of(policies.iter().next().unwrap())[0].1, shown);
            assert_eq!((policies.needs_home("t"), policies.has_homes()), (needs_home, needs_home));
        }
    }

    #[test]
    fn a_bad_delay_or_rate_is_refused_with_an_example() {
        for (setting, reason) in [
            ("max_rate = 50", "needs one of the units"),
            ("max_rate = '50'", "needs one of the units"),
            ("max_rate = '50/d'", "unit must be"),
            ("max_rate = '0/s'", "grapevine pause"),
            ("max_rate = 0", "grapevine pause"),
            ("max_rate = '-5/s'", "whole number"),
            ("max_rate = '0.5/s'", "whole number"),
            ("max_rate = \"5\\n0/s\"", "whole number"),
            ("max_rate = '1000001/s'", "at most 1000000/s"),
            ("max_in_flight = 0", "grapevine pause"),
            ("max_in_flight = -1", "whole number"),
            ("max_in_flight = 1.5", "whole number"),
            ("backoff = []", "1 to 32 delays"),
            (&format!("backoff = [{}]", "'1s',".repeat(33)), "1 to 32 delays"),
            ("backoff = ['31d']", "at most 30d"),
            ("backoff = [10]", "10 is not a duration"),
            ("backoff = ['-1s']", "is not a duration"),
        ] {
            let error = of_channel(setting).unwrap_err();
            let example = &setting[..setting.find('=').unwrap() + 2];
            assert!(error.starts_with("policy 1: ") && !error.contains('\n'), "{error}");
            assert!(error.contains(reason) && error.contains(example), "{setting}: {error}");

            let of_topic = parse_policies(&format!("[[policy]]\ntopic = 't'\n{setting}"));
            assert!(of_topic.unwrap_err().contains("is for channels; add channel = "));
        }
    }

    #[test]
    fn a_mistake_is_one_line_that_says_where_it_is() {
        for (text, reason) in [
            ("[[policy]]\nmax_messages = 1", "topic"),
            ("[[policy]]\ntopic = \"a b\"\nmax_messages = 1", "\"a b\" can match no name"),
            ("[[policy]]\ntopic = \"*\"\nmax_mesages = 1", "max_mesages"),
            ("[[policy]]\ntopic = \"*\"\nmax_messages = -1", "line 3"),
            ("[[policy]]\ntopic = \"*\"\nmessage_ttl = \"5\"", "not a duration above 0"),
            ("[[policy]]\ntopic = \"*\"\noverflow = \"explode\"", "drop_oldest"),
            ("[[policy]]\ntopic = \"*\"", "policy 1: it sets nothing"),
            ("[[policy]]\ntopic = \"*\"\nmax_attempts = 3", "add channel = \"*\""),
            ("[[policy]]\ntopic = \"*\"\nchannel = \"*\"\nretention = \"1h\"", "take out channel"),
            ("[[policy]]\ntopic = \"*\"\nchannel = \"*\"\nmax_attempts = 0", "at least 1"),
            ("[[policy]]\ntopic = '*'\nscope = 'zone'", "scope must be cluster or node"),
            ("[[policy]]\ntopic = '*'\nchannel = '*'\nscope = 'node'", "scope is for topics"),
        ] {
            let error = parse_policies(text).unwrap_err();
            assert!(error.contains(reason) && !error.contains('\n'), "{text}: {error}");
        }
    }
}
