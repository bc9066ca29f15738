//! Draws a run.
//!
//! [`Recording`] is a [`Recorder`](crate::trace::Recorder) that stays small. [`html`] makes one
//! page of it that works offline, for readers who do not know the protocol. The page has a summary,
//! a space-time diagram, a heat map of errors, and each node's view at any moment.

mod answers;
pub(crate) mod describe;
mod failure;
mod heat;
mod page;
mod partitions;
mod past;
mod perfetto;
mod recording;
mod scene;
mod shiviz;
mod story;
mod svg;
mod traffic;
mod views;

pub use page::page as html;
pub(crate) use page::page_with_remarks as html_with_remarks;
pub use perfetto::trace as perfetto;
pub use recording::Recording;
pub use shiviz::log as shiviz;
pub use story::headline;
pub use svg::svg;
