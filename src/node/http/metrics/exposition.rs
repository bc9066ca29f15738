//! Writes metrics as text, in Prometheus's own format or as OpenMetrics.
//!
//! Sources: <https://prometheus.io/docs/instrumenting/exposition_formats/>,
//! <https://prometheus.io/docs/specs/om/open_metrics_spec/>. Crates write only one of the two.

use std::fmt::{Display, Write as _};

/// The end of a counter's name.
const TOTAL: &str = "_total";

/// The two formats.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Format {
    /// Version 0.0.4, which every scraper reads.
    Prometheus,
    /// Version 1.0.0.
    OpenMetrics,
}

impl Format {
    /// The format that an `Accept` header prefers; [`Format::Prometheus`] if it names neither.
    pub(super) fn wanted_by(accept: &str) -> Self {
        let mut open = 0.0_f32;
        let mut plain = 0.0_f32;
        for range in accept.split(',') {
            let mut words = range.split(';').map(str::trim);
            let media = words.next().unwrap_or_default();
            let mut weight = 1.0;
            let mut version = None;
            for (key, value) in words.filter_map(|word| word.split_once('=')) {
                match key.trim() {
                    "q" => weight = value.trim().parse().unwrap_or(0.0),
                    "version" => version = Some(value.trim().trim_matches('"')),
                    _ => {}
                }
            }
            if media.eq_ignore_ascii_case("application/openmetrics-text") {
                if version.is_none_or(|version| version == "1.0.0") {
                    open = open.max(weight);
                }
            } else if media.eq_ignore_ascii_case("text/plain") {
                plain = plain.max(weight);
            }
        }
        if open > 0.0 && open >= plain { Self::OpenMetrics } else { Self::Prometheus }
    }

    /// The value of `Content-Type`.
    pub(super) const fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// A page of metrics that is being written.
#[derive(Debug)]
pub(super) struct Exposition {
    format: Format,
    text: String,
}

impl Exposition {
    pub(super) fn new(format: Format) -> Self {
        Self { format, text: String::new() }
    }

    /// Begins a metric. Its samples must come next. A name that ends with `_total` makes it a
    /// counter, any other name a gauge.
    pub(super) fn metric(&mut self, name: &'static str, help: &'static str) -> Samples<'_> {
        debug_assert!(!help.contains(['\\', '\n', '"']), "nothing in {help} needs to be escaped");
        let (kind, family) = match (name.strip_suffix(TOTAL), self.format) {
            (None, _) => ("gauge", name),
            (Some(_), Format::Prometheus) => ("counter", name),
            (Some(family), Format::OpenMetrics) => ("counter", family),
        };
        write(&mut self.text, format_args!("# HELP {family} {help}\n# TYPE {family} {kind}\n"));
        Samples { text: &mut self.text, name }
    }

    /// The whole text.
    pub(super) fn finish(mut self) -> String {
        if self.format == Format::OpenMetrics {
            self.text.push_str("# EOF\n");
        }
        self.text
    }
}

/// The samples of one metric.
#[derive(Debug)]
pub(super) struct Samples<'a> {
    text: &'a mut String,
    name: &'static str,
}

impl Samples<'_> {
    /// Adds a sample. Label values may be any text.
    pub(super) fn add(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(self.name);
        for (place, (label, text)) in labels.iter().enumerate() {
            let before = if place == 0 { '{' } else { ',' };
            write(self.text, format_args!("{before}{label}=\""));
            for char in text.chars() {
                match char {
                    '\\' | '"' => self.text.extend(['\\', char]),
                    '\n' => self.text.push_str("\\n"),
                    other => self.text.push(other),
                }
            }
            self.text.push('"');
        }
        let end = if labels.is_empty() { "" } else { "}" };
        write(self.text, format_args!("{end} {value}\n"));
    }

    /// Adds a sample for each text of one `label`.
    pub(super) fn by<'t>(&mut self, label: &str, all: impl IntoIterator<Item = (&'t str, u64)>) {
        for (text, value) in all {
            self.add(&[(label, text)], value);
        }
    }

    /// Adds a sample without labels, if its value is known.
    pub(super) fn maybe(&mut self, value: Option<impl Display>) {
        if let Some(value) = value {
            self.add(&[], value);
        }
    }
}

fn write(text: &mut String, words: std::fmt::Arguments<'_>) {
    text.write_fmt(words).expect("memory takes every character");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(format: Format) -> String {
        let mut page = Exposition::new(format);
        page.metric("a_total", "Things.").add(&[], 7_u64);
        page.metric("b", "State.").add(&[("x", "1\\2\"3\n4"), ("y", "ä<b>")], 0.25);
        page.finish()
    }

    #[test]
    fn both_formats_say_the_same_in_their_own_words() {
        let sample = "b{x=\"1\\\\2\\\"3\\n4\",y=\"ä<b>\"} 0.25\n";
        let b = format!("# HELP b State.\n# TYPE b gauge\n{sample}");
        let prometheus = format!("# HELP a_total Things.\n# TYPE a_total counter\na_total 7\n{b}");
        assert_eq!(page(Format::Prometheus), prometheus);
        let open = format!("# HELP a Things.\n# TYPE a counter\na_total 7\n{b}# EOF\n");
        assert_eq!(page(Format::OpenMetrics), open);
    }

    #[test]
    fn openmetrics_is_for_those_who_prefer_it() {
        const OPEN: &str = "application/openmetrics-text";
        for (accept, want) in [
            // Prometheus 3 and 2, curl, a browser.
            (
                "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,\
                 application/openmetrics-text;version=0.0.1;q=0.4,\
                 text/plain;version=1.0.0;escaping=allow-utf-8;q=0.3,\
                 text/plain;version=0.0.4;q=0.2,*/*;q=0.1",
                Format::OpenMetrics,
            ),
            ("text/plain;version=0.0.4;q=1,*/*;q=0.1", Format::Prometheus),
            ("*/*", Format::Prometheus),
            ("text/html,application/xhtml+xml,*/*;q=0.8", Format::Prometheus),
            ("", Format::Prometheus),
            (OPEN, Format::OpenMetrics),
            (&format!("text/plain;q=0.9, {OPEN}; q=0.5"), Format::Prometheus),
            (&format!("{OPEN};version=0.0.1"), Format::Prometheus),
            (&format!("{OPEN};q=0"), Format::Prometheus),
            (&format!("{OPEN};q=much"), Format::Prometheus),
        ] {
            assert_eq!(Format::wanted_by(accept), want, "{accept}");
        }
    }
}
