//! The web admin. [`health`] says what is wrong, [`sums`] sums the answers of many servers,
//! [`history`] sums their last hour or day, and [`pages`] shows all that.
//!
//! This package is internal to Grapevine: any release may change its items.
//!
//! This package asks no servers and accepts no connections. `grapevine-admin-server` does.

pub mod health;
pub mod history;
pub mod pages;
mod sort_order;
pub mod sums;
pub mod words;

pub use sort_order::SortOrder;
