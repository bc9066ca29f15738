//! Pictures of the last day from graphite, which has the metrics that nodes push to statsd.

use maud::{Html, html};

use super::frame::Frame;
use crate::words::escaped;

/// How a metric changes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    /// It grows and shrinks.
    Level,
    /// It only grows.
    Total,
}

/// The address of graphite, and its names of metrics: `-graphite-url` and the `-statsd-` flags.
#[derive(Clone, Debug, Default)]
pub struct Graphs {
    /// The address before `/render`, without credentials.
    pub url: String,
    /// Whether this server proxies the pictures, so that pages can show them. Otherwise pages only
    /// link to them, because they load nothing from other hosts.
    pub is_proxied: bool,
    /// `-statsd-prefix`
    pub prefix: String,
    /// `-statsd-counter-format`
    pub counter_format: String,
    /// `-statsd-gauge-format`
    pub gauge_format: String,
}

impl Graphs {
    /// Graphite's target for a metric: its sum over all nodes, per second for a total.
    fn target(&self, key: &str, kind: Kind) -> String {
        let prefix = self.prefix.replace("%s", "*");
        let dot = if prefix.is_empty() || prefix.ends_with('.') { "" } else { "." };
        let name = format!("{prefix}{dot}{key}");
        let format = if kind == Kind::Total { &self.counter_format } else { &self.gauge_format };
        let name = if format.is_empty() { name } else { format.replace("%s", &name) };
        match kind {
            Kind::Total => format!("scaleToSeconds(sumSeries({name}),1)"),
            Kind::Level => format!("sumSeries({name})"),
        }
    }

    fn picture(&self, title: &str, key: &str, kind: Kind) -> String {
        format!(
            "{}/render?from=-1day&width=420&height=150&hideLegend=true&bgcolor=white&fgcolor=black\
             &title={}&target={}",
            self.url,
            escaped(title),
            escaped(&self.target(key, kind))
        )
    }
}

/// Pictures of the metrics below `key`. Each has its title, its last name and its kind.
pub(super) fn graphs(frame: &Frame, key: &str, metrics: &[(&str, &str, Kind)]) -> Html {
    let Some(graphs) = &frame.graphs else { return html! {} };
    html! {
        section {
            h2 { "The last day in Graphite" }
            div class="graphs" {
                @for (title, name, kind) in metrics {
                    @let picture = graphs.picture(title, &format!("{key}.{name}"), *kind);
                    @if graphs.is_proxied {
                        img src=(picture) alt=(title) width="420" height="150";
                    } @else {
                        a href=(picture) rel="noreferrer" { (title) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_named_as_nodes_push_them() {
        let graphs = Graphs {
            prefix: "nsq.%s".to_owned(),
            counter_format: "stats.counters.%s.count".to_owned(),
            ..Graphs::default()
        };
        let messages = graphs.target("topic.t.message_count", Kind::Total);
        let counter = "stats.counters.nsq.*.topic.t.message_count.count";
        assert_eq!(messages, format!("scaleToSeconds(sumSeries({counter}),1)"));
        let depth = graphs.target("topic.t.depth", Kind::Level);
        assert_eq!(depth, "sumSeries(nsq.*.topic.t.depth)");
    }
}
