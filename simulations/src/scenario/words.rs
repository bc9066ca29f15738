//! Short texts in scenario files: state of a disk, and times relative to the healing.

use std::borrow::Cow;
use std::str::FromStr;
use std::time::Duration;

#[cfg(test)]
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer};

use crate::coverage;
use crate::plan::DiskFate;
use crate::scenario::drawn::{Dice, Drawn};
use crate::scenario::span;

/// Implements parsing and the JSON Schema for a type that is a string in the file.
macro_rules! as_text {
    ($name:ident, $what:expr, $pattern:expr) => {
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = Cow::<'de, str>::deserialize(deserializer)?;
                text.parse().map_err(|()| {
                    serde::de::Error::custom(format!("\"{text}\" is not {}", $what))
                })
            }
        }

        #[cfg(test)]
        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "type": "string", "description": $what, "pattern": $pattern })
            }
        }
    };
}

/// State of a disk when a process restarts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct DiskWord(pub DiskFate);

as_text!(
    DiskWord,
    "what a disk can hold: \"keep\", \"power_loss\", \"lose\", \"old(2s)\" or \"clone(3)\"",
    r"^(keep|power_loss|lose|old\(.+\)|clone\([0-9]+\))$"
);

impl FromStr for DiskWord {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let inner = |word: &str| {
            text.strip_prefix(word)?.strip_prefix('(')?.strip_suffix(')').map(str::trim)
        };
        if let Some(age) = inner("old") {
            return span::parse(age).map(|age| Self(DiskFate::Old(age))).ok_or(());
        }
        if let Some(node) = inner("clone") {
            return node.parse().map(|node| Self(DiskFate::CloneOf(node))).map_err(|_| ());
        }
        match text {
            "keep" => Ok(Self(DiskFate::Keep)),
            "power_loss" => Ok(Self(DiskFate::PowerLoss)),
            "lose" => Ok(Self(DiskFate::Lose)),
            _ => Err(()),
        }
    }
}

/// A time in the run: after its start (`"90s"`), after the healing (`"heal + 60s"`), or `"never"`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum When {
    /// From the start of the run.
    At(Drawn<Duration>),
    /// After the healing.
    Heal(Drawn<Duration>),
    /// Never.
    Never,
}

as_text!(When, "a time: \"90s\", \"heal + 60s\" or \"never\"", r"^(never|heal|.*[a-z])$");

impl When {
    /// The time in the run. `heal` is the time of the healing.
    pub(crate) fn draw(&self, heal: Option<Duration>, dice: Dice, place: &str) -> Option<Duration> {
        match self {
            Self::At(at) => Some(at.draw(dice, place, &[])),
            Self::Heal(after) => Some(heal.unwrap_or_default() + after.draw(dice, place, &[])),
            Self::Never => None,
        }
    }
}

impl FromStr for When {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let text = text.trim();
        if text == "never" {
            return Ok(Self::Never);
        }
        let Some(rest) = text.strip_prefix("heal") else {
            return Drawn::from_text(text).map(Self::At).map_err(|_| ());
        };
        let rest = rest.trim();
        if rest.is_empty() {
            return Ok(Self::Heal(Drawn::Is(Duration::ZERO)));
        }
        let after = rest.strip_prefix('+').ok_or(())?;
        Drawn::from_text(after).map(Self::Heal).map_err(|_| ())
    }
}

/// A coverage point.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Point(pub String);

impl<'de> Deserialize<'de> for Point {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let known = coverage::points();
        if known.contains(&name) {
            return Ok(Self(name));
        }
        let known: Vec<String> = known.iter().map(|point| format!("`{point}`")).collect();
        // The same text as serde's own error for an unknown variant.
        let message = format!("unknown variant `{name}`, expected one of {}", known.join(", "));
        Err(serde::de::Error::custom(message))
    }
}

#[cfg(test)]
impl JsonSchema for Point {
    fn schema_name() -> Cow<'static, str> {
        "Point".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "description": "a point of the code, or a fault and what happened in it",
            "enum": coverage::points(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_read() {
        for text in ["keep", "power_loss", "lose", "old(2s)", "clone(3)"] {
            assert!(text.parse::<DiskWord>().is_ok(), "{text}");
        }
        for text in ["90s", "heal + 60s", "never", "5s..10s", "heal + 1s..2s"] {
            assert!(text.parse::<When>().is_ok(), "{text}");
        }
        for text in ["old", "old(2)", "clone(x)", "kept"] {
            assert!(text.parse::<DiskWord>().is_err(), "{text}");
        }
        for text in ["", "heal - 5s", "heal 5s", "healed", "5"] {
            assert!(text.parse::<When>().is_err(), "{text}");
        }
    }
}
