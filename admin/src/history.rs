//! The last hour and the last day of topics, channels and nodes.
//!
//! Each node records its own queues, and answers a [`Request`] with a [`NodeHistory`].
//! [`Timeline::of`] sums these answers by time, and says which nodes each sum lacks.
//!
//! `Canvas::draw` in `pages/history/chart.rs` writes the charts as SVG; `charts.js` adds only the
//! cursor.

mod document;
mod event;
mod request;
mod sample;
mod span;
mod timeline;

pub use document::{LeftOut, NodeHistory};
pub use event::{Event, EventKind};
pub use request::{Request, Scope};
pub use sample::{Sample, Samples};
pub use span::Span;
pub use timeline::{Cause, Gap, NodeAnswer, Timeline};
