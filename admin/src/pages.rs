//! nsqadmin's pages: HTML made on the server, which works without a script.
//!
//! Text from users, such as names of clients, is escaped and never markup.

mod action;
mod blocking;
mod body;
mod channel;
mod channels;
mod cluster;
mod consumers;
mod content;
mod counter;
mod form;
mod frame;
mod graphs;
mod history;
mod jobs;
mod letters;
mod list;
mod login;
mod lookup;
mod manual;
mod messages;
mod node;
mod nodes;
mod numbers;
mod outcome;
mod overview;
mod partial;
mod policies;
mod publishers;
mod remedies;
mod replay;
mod replicas;
mod topic;
mod topics;
mod troubles;

pub use action::Action;
pub use channel::ChannelPage;
pub use content::{Content, TopicList};
pub use frame::{Asset, Frame, asset};
pub use graphs::Graphs;
pub use jobs::change_jobs;
pub use letters::letters;
pub use list::Wanted;
pub use login::{User, before_login, login};
pub use lookup::LookupPage;
pub use manual::manual;
pub use messages::{Filter, messages};
pub use outcome::{drop_letters, outcome, problem};
pub use policies::{Draft, policies};
pub use replay::replay;
pub use topic::TopicPage;
