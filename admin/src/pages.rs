//! nsqadmin's pages: HTML made on the server, which works without a script.
//!
//! Text from users, such as names of clients, is escaped and never markup.

mod channel;
mod cluster;
mod content;
mod copies;
mod counter;
mod form;
mod frame;
mod graphs;
mod letters;
mod list;
mod login;
mod lookup;
mod messages;
mod node;
mod nodes;
mod numbers;
mod outcome;
mod policies;
mod topic;
mod topics;
mod words;

pub use content::{Content, TopicList};
pub use frame::{Action, Asset, Frame, asset};
pub use graphs::Graphs;
pub use letters::letters;
pub use list::Wanted;
pub use login::{User, before_login, login};
pub use messages::messages;
pub use outcome::{outcome, problem, replay};
pub use policies::policies;
pub use words::count;
