//! What a temporary cluster prints when it is ready.

use grapevine_config::{Options, Safety, TlsRequired};
use serde_json::{Value, json};

use super::local_node::LocalNode;
use super::ports::Service;

/// All addresses, under the names of their flags. `control` is the URL of the control port.
pub(super) fn json(nodes: &[LocalNode], has_tls: bool, control: Option<&str>) -> Value {
    let describe = |node: &LocalNode| {
        let log = node.log_path().display().to_string();
        let mut described = json!({ "name": node.name(), "pid": node.pid(), "log": log });
        for service in Service::ALL.into_iter().filter(|it| has_tls || *it != Service::Https) {
            described[service.flag().replace('-', "_")] = json!(node.address(service).to_string());
        }
        described
    };
    json!({ "control": control, "nodes": Vec::from_iter(nodes.iter().map(describe)) })
}

pub(super) fn table(nodes: &[LocalNode]) -> String {
    const COLUMNS: [(&str, Service); 7] = [
        ("clients (TCP)", Service::Tcp),
        ("HTTP", Service::Http),
        ("lookupd HTTP", Service::LookupHttp),
        ("lookupd TCP", Service::LookupTcp),
        ("gossip", Service::Gossip),
        ("gateway lookup", Service::GatewayHttp),
        ("gateway TCP", Service::GatewayTcp),
    ];
    let mut rows = vec![vec!["  node".to_owned()]];
    rows[0].extend(COLUMNS.map(|(head, _)| head.to_owned()));
    for node in nodes {
        let mut row = vec![format!("  {}", node.name())];
        row.extend(COLUMNS.map(|(_, service)| node.address(service).to_string()));
        rows.push(row);
    }
    grapevine_tools::table::table(&rows, |_| false)
}

/// The first steps for a person.
pub(super) fn hints(nodes: &[LocalNode], options: &Options, control: &str) -> String {
    let gateway = nodes[0].address(Service::GatewayHttp);
    let url_of = |node: &LocalNode| {
        if options.tls_required == TlsRequired::Yes {
            format!("https://{}", node.address(Service::Https))
        } else {
            format!("http://{}", node.address(Service::Http))
        }
    };
    let first = url_of(&nodes[0]);
    let last = url_of(&nodes[nodes.len() - 1]);
    let advice = match options.safety {
        Safety::Process => "With -safety=machine, messages also survive the loss of a node.\n",
        Safety::Machine | Safety::Power => "",
    };
    format!(
        "\
Try, in another terminal:
  curl -d 'hello' '{first}/pub?topic=demo'   publish on the first node
  curl '{last}/lookup?topic=demo'           ask any node who has the topic
  curl '{last}/nodes'                       ask any node who is alive
  curl '{first}/stats'                       one node's topics and channels

Give consumers {gateway} as their lookup address. That gateway follows all nodes at once,
whereas a consumer looks for new ones only once a minute.
{advice}The web admin is at {first}/

Type a fault here, such as \"kill n1\" or \"partition n1\". \"help\" lists them all.
A test can post the same commands to {control}
Ctrl-C stops the nodes and removes their files.
"
    )
}
