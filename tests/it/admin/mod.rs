//! The web admin, and a stock nsqadmin on a cluster.

mod fleet;
mod hundred;
mod live;
mod nodes;
mod own;
mod stock;
