//! The web admin. [`nsqadmin`] sums the answers of many servers, and [`pages`] shows them.
//!
//! This package asks no servers and accepts no connections. `src/tools/nsqadmin` does.

pub mod nsqadmin;
pub mod pages;
