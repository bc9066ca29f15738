//! Which requests each kind of node gets.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use grapevine_protocol::VERSION;
use grapevine_protocol::documents::{Member, MembersDocument, Producer};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{ChangeReport, Operation, QueueRequest, Targets};
use crate::servers::{Servers, Unanswered};

const STATS: &str = r#"{"topics":[{"topic_name":"t","channels":[{"depth":3}]}]}"#;
const NO_ROUTE: (u16, &str) = (404, r#"{"message":"NOT_FOUND"}"#);

#[derive(Clone, Copy, Eq, PartialEq)]
enum Kind {
    Current,
    /// A member that is down.
    Down,
    /// A current node of another cluster.
    Stranger,
    Stock,
}

/// A server that has `t/c` with three messages.
#[derive(Clone)]
struct Node {
    kind: Kind,
    member: Member,
    view: String,
    /// The POSTs that it has carried out.
    changes: Arc<Mutex<Vec<String>>>,
}

impl Node {
    fn answer(&self, method: &str, path: &str) -> (u16, &str) {
        let route = path.split('?').next().unwrap();
        let has_route = match self.kind {
            Kind::Stock => route != "/members" && !route.starts_with("/cluster/"),
            Kind::Current | Kind::Down | Kind::Stranger => true,
        };
        match (method, route) {
            _ if !has_route => NO_ROUTE,
            ("GET", "/members") => (200, &self.view),
            ("GET", "/health/report") => (200, "{}"),
            ("GET", "/stats") => (200, STATS),
            ("GET", "/lookup") => (200, r#"{"channels":["c"]}"#),
            _ => {
                let path = if route == "/cluster/sync" { route } else { path };
                self.changes.lock().unwrap().push(path.replace("topic=t&channel=c", "Q"));
                (200, "")
            }
        }
    }

    async fn serve(self, stream: TcpStream) {
        let (reader, mut writer) = stream.into_split();
        let mut lines = BufReader::new(reader).lines();
        while let Ok(Some(first)) = lines.next_line().await {
            while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            let words = Vec::from_iter(first.split(' '));
            let (status, body) = self.answer(words[0], words[1]);
            let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n", body.len());
            writer.write_all((head + body).as_bytes()).await.unwrap();
        }
    }
}

struct Cluster {
    nodes: Vec<Node>,
    targets: Targets,
}

impl Cluster {
    async fn of(kinds: &[Kind]) -> Self {
        let mut nodes = Vec::new();
        let mut listeners = Vec::new();
        for (index, &kind) in kinds.iter().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let producer = Producer {
                broadcast_address: "127.0.0.1".to_owned(),
                http_port: listener.local_addr().unwrap().port().into(),
                tcp_port: 1,
                version: VERSION.to_owned(),
                ..Producer::default()
            };
            let state = if kind == Kind::Down { "down" } else { "alive" }.to_owned();
            let member = Member { node: index.to_string(), state, producer, ..Member::default() };
            nodes.push(Node { kind, member, view: String::new(), changes: Arc::default() });
            listeners.push(listener);
        }
        let members = nodes.iter().filter(|it| !matches!(it.kind, Kind::Stock | Kind::Stranger));
        let members = Vec::from_iter(members.map(|it| it.member.clone()));
        for (node, listener) in nodes.iter_mut().zip(listeners) {
            let members = match node.kind {
                Kind::Stranger => vec![node.member.clone()],
                _ => members.clone(),
            };
            let view =
                MembersDocument { node: node.member.node.clone(), members, ..Default::default() };
            node.view = serde_json::to_string(&view).unwrap();
            let node = node.clone();
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(node.clone().serve(stream));
                }
            });
        }
        let running = nodes.iter().filter(|it| it.kind != Kind::Down);
        let hosts = Vec::from_iter(running.map(|it| it.member.name()));
        let targets = Targets { coordinators: hosts.clone(), hosts, lookups: Vec::new(), members };
        Self { nodes, targets }
    }

    async fn make(&self, operation: Operation, channel: &str) -> ChangeReport {
        let servers = Servers::new(Duration::from_secs(3600), Duration::from_secs(3600));
        let request = QueueRequest::new(operation, "t", Some(channel));
        let report = request.make(&servers, &self.targets).await;
        assert_eq!(report.failed, []);
        report
    }

    /// What each node has carried out since the last call.
    fn changes(&self) -> Vec<String> {
        let taken = self.nodes.iter().map(|it| std::mem::take(&mut *it.changes.lock().unwrap()));
        taken.map(|changes| changes.join(" ")).collect()
    }
}

fn addresses(nodes: &[Unanswered]) -> Vec<String> {
    nodes.iter().map(|it| it.address.clone()).collect()
}

#[tokio::test]
async fn followers_only_confirm_a_change_and_all_other_nodes_get_the_route_of_nsqd() {
    use Kind::{Current, Stock, Stranger};
    let cluster = Cluster::of(&[Stock, Current, Current, Stranger]).await;
    let report = cluster.make(Operation::Empty, "c").await;
    let direct = "/channel/empty?Q";
    let recorded = "/cluster/empty?Q /cluster/sync";
    assert_eq!(cluster.changes(), [direct, recorded, "/cluster/sync", direct]);
    assert_eq!(report.done.len(), 4);
    assert_eq!(report.done[0].1.dropped, 3, "a follower's messages were counted before");

    cluster.make(Operation::Create, "c").await;
    let direct = "/topic/create?topic=t /channel/create?Q";
    let recorded = "/cluster/create?Q /cluster/sync";
    assert_eq!(cluster.changes(), [direct, recorded, "/cluster/sync", direct]);
}

#[tokio::test]
async fn a_resume_at_a_node_that_is_no_follower_gives_way_to_a_later_pause() {
    let cluster = Cluster::of(&[Kind::Current, Kind::Stranger]).await;
    cluster.make(Operation::Resume, "c").await;
    let expected = ["/cluster/unpause?Q /cluster/sync", "/channel/unpause?Q&cluster=true"];
    assert_eq!(cluster.changes(), expected);
}

#[tokio::test]
async fn a_node_that_is_down_applies_only_what_the_cluster_has_recorded() {
    for (running, operation, channel, is_recorded) in [
        (Kind::Current, Operation::Delete, "c", true),
        (Kind::Current, Operation::Create, "c", true),
        (Kind::Current, Operation::Empty, "c#ephemeral", false),
        (Kind::Stock, Operation::Delete, "c", false),
        (Kind::Current, Operation::Pause, "c", true),
    ] {
        let cluster = Cluster::of(&[running, Kind::Down]).await;
        let report = cluster.make(operation, channel).await;
        let down = vec![cluster.nodes[1].member.name()];
        let expected = if is_recorded { (down, Vec::new()) } else { (Vec::new(), down) };
        let named = (addresses(&report.later), addresses(&report.left_out));
        assert_eq!(named, expected, "{operation:?} {channel}");
    }
}

#[tokio::test]
async fn a_node_that_serves_as_a_lookup_does_not_delete_twice() {
    let mut cluster = Cluster::of(&[Kind::Current, Kind::Stock]).await;
    cluster.targets.lookups = cluster.targets.hosts.clone();
    cluster.targets.hosts.truncate(1);
    cluster.make(Operation::Delete, "c").await;
    assert_eq!(cluster.changes(), ["/cluster/delete?Q /cluster/sync", "/channel/delete?Q"]);
}
