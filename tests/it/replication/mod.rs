//! Replicas of messages on other nodes, and the homes of topics.

mod absences;
mod backlog;
mod damage;
mod features;
mod homes;
mod removal;
pub(crate) mod replicas;
mod safety;
