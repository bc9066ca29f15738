//! The web admin. [`health`] says what is wrong, [`sums`] sums the answers of many servers,
//! [`history`] sums their last hour or day, and [`pages`] shows all that.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! This package asks no servers and accepts no connections. `grapevine-admin-server` does.
//!
//! # What always holds
//!
//! - Every page can be used by keyboard, on a phone and with a screen reader, and asks no other
//!   host: `tests/browser/checks.py`.
//! - A page over 100 nodes with 1,000 topics each takes 300 ms, and 2 s while ten of them hang:
//!   `tests/it/admin/hundred.rs`.

pub mod health;
pub mod history;
pub mod pages;
mod sort_order;
pub mod sums;
pub mod words;

pub use sort_order::SortOrder;
