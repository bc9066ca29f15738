//! Links in a scenario file: `[net]`, its `between`, and the fault `link`.

use std::time::Duration;

use super::error::Checked;
use super::key::Key;
use super::nodes::NodeSet;
use crate::plan::{Burst, Delay, Link, LinkRule};

/// A quiet WAN.
pub(super) const WAN: Link = Link {
    delay: Delay::Lognormal { median: Duration::from_millis(40), p99: Duration::from_millis(120) },
    ..Link::LAN
};

/// The link that a table describes. `usual` has what the table leaves out.
pub(super) fn link(table: &Key<'_>, usual: &Link) -> Link {
    let base = match table.get("base").string() {
        Some("lan") => &Link::LAN,
        Some("wan") => &WAN,
        _ => usual,
    };
    // The word "none" is no number, and lifts the limit.
    let limit = |name, base| if table.has(name) { table.get(name).draw() } else { base };
    let burst = table.get("burst");
    Link {
        loss: table.or("loss", base.loss),
        burst: match burst.value() {
            Some(value) => value.is_table().then(|| Burst {
                enter: burst.of("enter"),
                exit: burst.of("exit"),
                loss: burst.of("loss"),
            }),
            None => base.burst,
        },
        delay: delay(&table.get("delay")).unwrap_or(base.delay),
        dup: table.or("dup", base.dup),
        reorder: table.or("reorder", base.reorder),
        reorder_by: table.or("reorder_by", base.reorder_by),
        corrupt: table.or("corrupt", base.corrupt),
        truncate: table.or("truncate", base.truncate),
        rate: limit("rate", base.rate),
        queue: table.count("queue", base.queue),
        mtu: limit("mtu", base.mtu.map(|mtu| mtu as u64)).map(|mtu| mtu as usize),
        nat: table.get("nat").flag().unwrap_or(base.nat),
        blocks_udp: table.get("udp").flag().map_or(base.blocks_udp, |passes| !passes),
    }
}

fn delay(key: &Key<'_>) -> Option<Delay> {
    let place = key.place();
    let Some(table) = key.value()?.as_table() else {
        return key.clone().drawn_as(&format!("{place}.const")).draw().map(Delay::Const);
    };
    let name = table.keys().next()?;
    let of = key.get(name).drawn_as(place);
    Some(match &**name {
        "uniform" => {
            let [low, high] = of.pair(place, ["low", "high"])?;
            Delay::Uniform(low.draw()?, high.draw()?)
        }
        "exp" => Delay::Exp { min: of.of("min"), mean: of.of("mean") },
        "lognormal" => Delay::Lognormal { median: of.of("median"), p99: of.of("p99") },
        "pareto" => Delay::Pareto { min: of.of("min"), alpha: of.of("alpha") },
        "bimodal" => {
            Delay::Bimodal { fast: of.of("fast"), slow: of.of("slow"), p_slow: of.of("p_slow") }
        }
        _ => Delay::Const(key.of("const")),
    })
}

/// The links of `[[net.between]]`.
pub(super) fn rules(net: &Key<'_>, usual: &Link, node_set: &NodeSet) -> Checked<Vec<LinkRule>> {
    let rule = |table: Key<'_>| {
        let from = node_set.side(&table.get("from"))?;
        let to = node_set.side(&table.get("to"))?;
        let both = table.get("both").flag().unwrap_or(true);
        Ok(LinkRule { from, to, both, link: link(&table, usual) })
    };
    net.get("between").items().map(rule).collect()
}
