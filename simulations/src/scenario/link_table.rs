//! Links in a scenario file: `[net]`, its `between`, and the fault `link`.

use std::time::Duration;

#[cfg(test)]
use schemars::{JsonSchema, Schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use crate::plan;
use crate::scenario::drawn::{Dice, Drawn, pair, read};
use crate::scenario::nodes::Nodes;
use crate::scenario::or_none::OrNone;

/// Declares a table with the properties of a link and some fields of its own.
macro_rules! link_table {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $kind:ty,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
        #[serde(deny_unknown_fields, default)]
        pub(crate) struct $name {
            $(
                $(#[$field_doc])*
                pub $field: Option<$kind>,
            )*
            /// What is not said here: as in `[net]`, or of a quiet LAN or WAN.
            pub base: Option<Base>,
            /// How long a datagram takes, one way.
            pub delay: Option<DelayTable>,
            /// Share of datagrams that are lost, from 0 to 1.
            pub loss: Option<Drawn<f64>>,
            /// Loss in bursts, beside `loss`; or "none".
            pub burst: Option<OrNone<BurstTable>>,
            /// Share of datagrams that arrive twice.
            pub dup: Option<Drawn<f64>>,
            /// Share of datagrams that arrive later than what was sent after them.
            pub reorder: Option<Drawn<f64>>,
            /// By up to this much; minutes are allowed.
            pub reorder_by: Option<Drawn<Duration>>,
            /// Share of datagrams of which a bit is flipped.
            pub corrupt: Option<Drawn<f64>>,
            /// Share of datagrams of which the end is missing.
            pub truncate: Option<Drawn<f64>>,
            /// Bytes per second; or "none".
            pub rate: Option<OrNone<Drawn<u64>>>,
            /// Datagrams that may wait where `rate` is set; more are lost.
            pub queue: Option<Drawn<u64>>,
            /// Datagrams with a larger payload are lost, in bytes; or "none".
            pub mtu: Option<OrNone<Drawn<u64>>>,
            /// Datagrams come from another address than the sender tells: it is translated.
            pub nat: Option<bool>,
        }

        impl $name {
            /// Draws the link that this table describes.
            pub(crate) fn draw(
                &self,
                from: &plan::Link,
                dice: Dice,
                at: &str,
                ids: &[u64],
            ) -> plan::Link {
                let base = match self.base {
                    None | Some(Base::Net) => from.clone(),
                    Some(Base::Lan) => plan::Link::LAN,
                    Some(Base::Wan) => wan(),
                };
                let number = |field: &Option<Drawn<f64>>, name: &str, base: f64| {
                    field.as_ref().map_or(base, |d| d.draw(dice, &format!("{at}.{name}"), ids))
                };
                type Count = Option<OrNone<Drawn<u64>>>;
                let count = |field: &Count, name: &str, base: Option<u64>| match field {
                    None => base,
                    Some(OrNone::None) => None,
                    Some(OrNone::Some(d)) => Some(d.draw(dice, &format!("{at}.{name}"), ids)),
                };
                plan::Link {
                    loss: number(&self.loss, "loss", base.loss),
                    burst: match &self.burst {
                        None => base.burst,
                        Some(OrNone::None) => None,
                        Some(OrNone::Some(burst)) => Some(burst.draw(dice, at, ids)),
                    },
                    delay: self.delay.as_ref().map_or(base.delay, |d| d.draw(dice, at, ids)),
                    dup: number(&self.dup, "dup", base.dup),
                    reorder: number(&self.reorder, "reorder", base.reorder),
                    reorder_by: self.reorder_by.as_ref().map_or(base.reorder_by, |d| {
                        d.draw(dice, &format!("{at}.reorder_by"), ids)
                    }),
                    corrupt: number(&self.corrupt, "corrupt", base.corrupt),
                    truncate: number(&self.truncate, "truncate", base.truncate),
                    rate: count(&self.rate, "rate", base.rate),
                    queue: self.queue.as_ref().map_or(base.queue, |d| {
                        d.draw(dice, &format!("{at}.queue"), ids) as usize
                    }),
                    mtu: count(&self.mtu, "mtu", base.mtu.map(|mtu| mtu as u64))
                        .map(|mtu| mtu as usize),
                    nat: self.nat.unwrap_or(base.nat),
                }
            }
        }
    };
}

link_table! {
    /// Every link, unless something else is said.
    Net {
        /// Links between some nodes.
        between: Vec<Between>,
    }
}

link_table! {
    /// Links between some nodes and others.
    Between {
        /// Senders; all if left out.
        from: Nodes,
        /// Receivers; all if left out.
        to: Nodes,
        /// In both directions, which is the default.
        both: bool,
    }
}

link_table! {
    /// Links become like this for a while.
    LinkFault {
        /// Senders; all if left out.
        from: Nodes,
        /// Receivers; all if left out.
        to: Nodes,
        /// In both directions; the default is no.
        both: bool,
    }
}

/// A WAN: median delay 40 ms, 99th percentile 120 ms.
pub(crate) fn wan() -> plan::Link {
    plan::Link {
        delay: plan::Delay::Lognormal {
            median: Duration::from_millis(40),
            p99: Duration::from_millis(120),
        },
        ..plan::Link::LAN
    }
}

/// Error message for a number that is not from 0 to 1.
pub(crate) fn share_problem(share: &Drawn<f64>) -> Option<String> {
    let wrong = [share.least(), share.most()].into_iter().find(|p| !(0.0..=1.0).contains(p));
    wrong.map(|p| format!("{p} is not from 0 to 1"))
}

/// What links are like where nothing is said.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Base {
    /// As in `[net]`.
    Net,
    /// A quiet LAN: 0.1 ms and an exponential rest of 0.3 ms on average.
    Lan,
    /// A quiet WAN: 40 ms, one in a hundred 120 ms.
    Wan,
}

/// A link that is bad for a while now and then (Gilbert-Elliott).
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct BurstTable {
    /// Probability, for each datagram, that the bad time begins.
    #[serde(alias = "p_enter")]
    pub enter: Drawn<f64>,
    /// Probability, for each datagram, that it ends.
    #[serde(alias = "p_exit")]
    pub exit: Drawn<f64>,
    /// Share that is lost meanwhile.
    pub loss: Drawn<f64>,
}

impl BurstTable {
    fn draw(&self, dice: Dice, at: &str, ids: &[u64]) -> plan::Burst {
        let number = |d: &Drawn<f64>, name: &str| d.draw(dice, &format!("{at}.burst.{name}"), ids);
        plan::Burst {
            enter: number(&self.enter, "enter"),
            exit: number(&self.exit, "exit"),
            loss: number(&self.loss, "loss"),
        }
    }
}

/// How long a datagram takes; a span alone means always this long.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields, remote = "Self")]
#[cfg_attr(test, schemars(transform = allow_span))]
pub(crate) enum DelayTable {
    /// Always this long.
    Const(Drawn<Duration>),
    /// Between these two.
    Uniform(#[serde(deserialize_with = "pair")] (Drawn<Duration>, Drawn<Duration>)),
    /// At least `min`, and an exponential rest.
    Exp {
        /// Least.
        min: Drawn<Duration>,
        /// Average of the rest.
        mean: Drawn<Duration>,
    },
    /// Lognormal.
    Lognormal {
        /// Half are faster.
        median: Drawn<Duration>,
        /// One in a hundred is slower.
        p99: Drawn<Duration>,
    },
    /// Heavy tail, cut at 10 s.
    Pareto {
        /// Least.
        min: Drawn<Duration>,
        /// Shape; the smaller, the heavier the tail.
        alpha: Drawn<f64>,
    },
    /// Mostly one, sometimes the other.
    Bimodal {
        /// The usual one.
        fast: Drawn<Duration>,
        /// The other.
        slow: Drawn<Duration>,
        /// Share of the other.
        p_slow: Drawn<f64>,
    },
}

impl<'de> Deserialize<'de> for DelayTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(deserializer)? {
            table @ toml::Value::Table(_) => {
                // Derived by serde. `remote` makes it a plain function.
                Self::deserialize(table).map_err(|error| D::Error::custom(error.message()))
            }
            span => read(span).map(Self::Const),
        }
    }
}

/// Allows a single time, or a list of them, instead of a table.
#[cfg(test)]
fn allow_span(schema: &mut Schema) {
    if let Some(forms) = schema.get_mut("oneOf").and_then(serde_json::Value::as_array_mut) {
        let items = serde_json::json!({ "type": "string" });
        forms.push(items.clone());
        forms.push(serde_json::json!({ "type": "array", "items": items, "minItems": 1 }));
    }
}

impl DelayTable {
    fn draw(&self, dice: Dice, at: &str, ids: &[u64]) -> plan::Delay {
        let span =
            |d: &Drawn<Duration>, name: &str| d.draw(dice, &format!("{at}.delay.{name}"), ids);
        let number = |d: &Drawn<f64>, name: &str| d.draw(dice, &format!("{at}.delay.{name}"), ids);
        match self {
            Self::Const(d) => plan::Delay::Const(span(d, "const")),
            Self::Uniform((low, high)) => {
                plan::Delay::Uniform(span(low, "low"), span(high, "high"))
            }
            Self::Exp { min, mean } => {
                plan::Delay::Exp { min: span(min, "min"), mean: span(mean, "mean") }
            }
            Self::Lognormal { median, p99 } => {
                plan::Delay::Lognormal { median: span(median, "median"), p99: span(p99, "p99") }
            }
            Self::Pareto { min, alpha } => {
                plan::Delay::Pareto { min: span(min, "min"), alpha: number(alpha, "alpha") }
            }
            Self::Bimodal { fast, slow, p_slow } => plan::Delay::Bimodal {
                fast: span(fast, "fast"),
                slow: span(slow, "slow"),
                p_slow: number(p_slow, "p_slow"),
            },
        }
    }
}
