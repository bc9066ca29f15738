//! The log on stderr, filtered by level.

mod journal;
mod line;
mod queue;
mod severity;

use std::sync::{Arc, OnceLock};

use grapevine_config::{Live, LogLevel, LogStyle};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

use self::queue::{Line, Queue};
use self::severity::Severity;
use super::terminal;

use line::{Fields, line};

/// Prefix of the targets of Grapevine's crates. Other crates log only warnings and errors.
const OWN_TARGET: &str = "grapevine";

/// Sends everything logged from now on to stderr. The level follows [`Live::set_log_level`]. Only
/// the first call in a process has an effect.
pub fn install(style: impl Into<LogStyle>, live: Arc<Live>) {
    let style = style.into();
    let log = Log { style: style.clone(), live };
    let subscriber = tracing_subscriber::registry().with(log);
    if tracing::subscriber::set_global_default(subscriber).is_ok() {
        log_panics(style);
    }
}

/// The lines of a server. Tools write theirs at once, in order with their other output.
static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Waits for the last lines when it is dropped.
pub struct Flush;

impl Drop for Flush {
    fn drop(&mut self) {
        if let Some(queue) = QUEUE.get() {
            queue.flush();
        }
    }
}

/// Lets a thread of its own write all further lines.
pub fn write_in_background(style: LogStyle) -> Flush {
    let write = move |entry: &Line| match entry {
        Line::Text(text) => terminal::err(text),
        Line::Gap(count) => {
            let phrase = format!("the log was not read in time; {count} lines were dropped");
            terminal::err(&(line(&style, Severity::Warning, &Fields::phrase(&phrase), []) + "\n"));
        }
    };
    let thread = std::thread::Builder::new().name("log".to_owned());
    if thread
        .spawn(move || {
            loop {
                QUEUE.wait().write_next(&write);
            }
        })
        .is_ok()
    {
        QUEUE.get_or_init(Queue::default);
    }
    Flush
}

/// Number of lines that were dropped since the start.
pub fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, Queue::dropped)
}

/// Logs each panic on one line, in the format of the log.
fn log_panics(style: LogStyle) {
    std::panic::set_hook(Box::new(move |panic| {
        let what = panic.payload_as_str().unwrap_or("no text");
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let event = Fields::phrase(&format!("panic at {place}: {what}"));
        write_line(line(&style, Severity::Error, &event, []));
    }));
}

/// Writes why the program ends. Shown at every log level.
pub fn fatal(style: &LogStyle, reason: &str) {
    write_line(line(style, Severity::Fatal, &Fields::phrase(reason), []));
}

struct Log {
    style: LogStyle,
    live: Arc<Live>,
}

impl Log {
    fn shows(&self, metadata: &Metadata<'_>) -> bool {
        let filter = level_filter(self.live.log_level());
        let is_own = metadata.target().starts_with(OWN_TARGET);
        let limit = if is_own { filter } else { filter.min(LevelFilter::WARN) };
        *metadata.level() <= limit
    }
}

impl<S: Subscriber + for<'span> LookupSpan<'span>> Layer<S> for Log {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.shows(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.shows(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(level_filter(self.live.log_level()))
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        span.extensions_mut().insert(fields);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        if let Some(fields) = span.extensions_mut().get_mut::<Fields>() {
            values.record(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let mut of_spans = Vec::new();
        for span in context.event_scope(event).into_iter().flatten() {
            if let Some(fields) = span.extensions().get::<Fields>() {
                of_spans.extend_from_slice(&fields.rest);
            }
        }
        let severity = Severity::of(*event.metadata().level());
        write_line(line(&self.style, severity, &fields, &of_spans));
    }
}

fn write_line(mut line: String) {
    line.push('\n');
    // One write, so that lines of several processes on one terminal do not mix. A closed stderr
    // must not end the node.
    match QUEUE.get() {
        Some(queue) => queue.push(line),
        None => terminal::err(&line),
    }
}

fn level_filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Fatal => LevelFilter::OFF,
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn the_level_can_change_while_the_program_runs() {
        let live = Arc::new(Live::default());
        let log = Log { style: LogStyle::default(), live: Arc::clone(&live) };
        let subscriber = tracing_subscriber::registry().with(log);
        tracing::subscriber::with_default(subscriber, || {
            let is_debug = || tracing::enabled!(target: "grapevine", Level::DEBUG);
            assert!(!is_debug());
            live.set_log_level(LogLevel::Debug);
            assert!(is_debug());
            assert!(!tracing::enabled!(target: "foca", Level::INFO), "others stay quiet");
            live.set_log_level(LogLevel::Fatal);
            assert!(!tracing::enabled!(target: "grapevine", Level::ERROR));
        });
    }
}
