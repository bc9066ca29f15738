//! Reports: metrics compared with the protocol's promises, or along an axis.

pub mod convergence;
pub mod experiment;
pub mod page;
pub mod sweep;
