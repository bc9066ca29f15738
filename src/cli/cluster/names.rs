//! Tells each node the names of all nodes, so that commands can show and accept them.

use grapevine_process::node_names::{self, NodeNames};

use super::ports::{Ports, Service};
use super::setup::Setup;

/// Environment variable with the names, as JSON.
pub(super) const NAMES_VARIABLE: &str = "GRAPEVINE_TEST_NODE_NAMES";

/// The value of [`NAMES_VARIABLE`] for nodes with these ports.
pub(super) fn variable(setup: &Setup, ports: &[Ports]) -> String {
    let mut names = NodeNames::new();
    for (index, ports) in ports.iter().enumerate() {
        let addresses = [Service::Http, Service::Gossip].map(|it| ports.address(it).to_string());
        names.insert(setup.name_of(index), addresses);
    }
    serde_json::json!(names).to_string()
}

/// Makes this process, a node, use the names in its environment.
pub(super) fn adopt() {
    if let Ok(names) = serde_json::from_str(&std::env::var(NAMES_VARIABLE).unwrap_or_default()) {
        node_names::install(names);
    }
}
