//! Fake nodes: this process answers for all of them.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use grapevine_admin::health::{Queue, Report};
use grapevine_protocol::documents::{
    ChannelStats, ClientStats, InfoDocument, LookupDocument, Member, MembersDocument, NodeProducer,
    NodesDocument, Producer, StatsDocument, StatsTotals, TopicStats, TopicsDocument,
};
use grapevine_protocol::{VERSION, go_json, read_go_json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

use crate::support::raise_file_limit;

/// Topics of each node.
const TOPICS: usize = 1_000;
/// Consumers of each channel on each node.
const CLIENTS: usize = 10;

/// Nodes that know each other and all have the same topics.
pub(super) struct Nodes {
    pub(super) addresses: Vec<String>,
    /// This many of the last nodes accept a connection and do not answer.
    pub(super) hanging: Arc<AtomicUsize>,
    /// How many requests for `/stats` came, over all nodes.
    pub(super) asked: Arc<AtomicUsize>,
    _runtime: Runtime,
}

/// Answers of one node, written once.
struct Answers {
    info: Vec<u8>,
    nodes: Arc<Vec<u8>>,
    topics: Arc<Vec<u8>>,
    lookup: Arc<Vec<u8>>,
    members: Vec<u8>,
    /// A report without troubles, and one with the first channels.
    report: Vec<u8>,
    channels: Vec<u8>,
    /// `/stats` by query, cached for all nodes, so that the test measures the page and not them.
    stats: Arc<Mutex<HashMap<String, Arc<Vec<u8>>>>>,
}

impl Nodes {
    pub(super) fn start(count: usize) -> Self {
        Self::start_with(count, |_| {})
    }

    /// The same, but a node of another cluster answers at the last node's address.
    pub(super) fn with_foreign_node(count: usize) -> Self {
        Self::start_with(count, |answers| answers[count - 1].report = report("foreign", 0))
    }

    /// The same, but the first node does not know the last node's newest topic.
    pub(super) fn with_old_gossip(count: usize) -> Self {
        Self::start_with(count, |answers| {
            let mut members: MembersDocument = read_go_json(&answers[0].members).expect("JSON");
            let mut nodes: NodesDocument = read_go_json(&answers[0].nodes).expect("JSON");
            members.members[count - 1].revision -= 1;
            nodes.producers[count - 1].topics.pop();
            answers[0].members = go_json(&members);
            answers[0].nodes = Arc::new(go_json(&nodes));
        })
    }

    fn start_with(count: usize, change: impl Fn(&mut [Answers])) -> Self {
        raise_file_limit();
        let runtime = Runtime::new().expect("a runtime");
        let hanging = Arc::new(AtomicUsize::new(0));
        let asked = Arc::new(AtomicUsize::new(0));
        let listeners: Vec<TcpListener> = runtime.block_on(async {
            let mut listeners = Vec::new();
            for _ in 0..count {
                listeners.push(TcpListener::bind(("127.0.0.1", 0)).await.expect("a port"));
            }
            listeners
        });
        let ports: Vec<u16> =
            listeners.iter().map(|own| own.local_addr().expect("an address").port()).collect();
        let mut answers = answers(&ports);
        change(&mut answers);
        for (index, (listener, answers)) in listeners.into_iter().zip(answers).enumerate() {
            let hanging = Arc::clone(&hanging);
            let answers = Arc::new(answers);
            let asked = Arc::clone(&asked);
            runtime.spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let hanging = Arc::clone(&hanging);
                    let answers = Arc::clone(&answers);
                    let asked = Arc::clone(&asked);
                    tokio::spawn(async move {
                        let hangs = || index + hanging.load(Ordering::Relaxed) >= count;
                        // An error means that the other side has gone.
                        let _ = converse(stream, &answers, hangs, &asked).await;
                    });
                }
            });
        }
        let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        Self { addresses, hanging, asked, _runtime: runtime }
    }
}

fn topic_names() -> Vec<String> {
    (0..TOPICS).map(|number| format!("t{number:04}")).collect()
}

fn report(node: &str, queues: usize) -> Vec<u8> {
    let queue =
        |topic| Queue { topic, channel: "c".into(), waiting: 5, consumers: 1, ..Queue::default() };
    let queues = topic_names().into_iter().take(queues).map(queue).collect();
    go_json(&Report { node: node.to_owned(), queues, ..Report::default() })
}

fn answers(ports: &[u16]) -> Vec<Answers> {
    let producer = |port: &u16| Producer {
        remote_address: format!("127.0.0.1:{port}"),
        hostname: format!("host-{port}"),
        broadcast_address: "127.0.0.1".to_owned(),
        tcp_port: i32::from(*port),
        http_port: i32::from(*port),
        version: VERSION.to_owned(),
        ..Producer::default()
    };
    let producers: Vec<Producer> = ports.iter().map(producer).collect();
    let node = |producer: &Producer| NodeProducer {
        producer: producer.clone(),
        tombstones: vec![false; TOPICS],
        topics: topic_names(),
    };
    let nodes = NodesDocument { producers: producers.iter().map(node).collect() };
    let member = |producer: &Producer| Member {
        node: producer.hostname.clone(),
        gossip_address: producer.remote_address.clone(),
        state: "alive".to_owned(),
        revision: 1,
        producer: producer.clone(),
        ..Member::default()
    };
    let members: Vec<Member> = producers.iter().map(member).collect();
    let lookup = LookupDocument { channels: vec!["c".to_owned()], producers: producers.clone() };
    let nodes = Arc::new(go_json(&nodes));
    let lookup = Arc::new(go_json(&lookup));
    let stats = Arc::default();
    let topics = Arc::new(go_json(&TopicsDocument { topics: topic_names() }));
    let answers = producers.iter().map(|producer| Answers {
        info: go_json(&InfoDocument {
            version: producer.version.clone(),
            broadcast_address: producer.broadcast_address.clone(),
            hostname: producer.hostname.clone(),
            http_port: producer.http_port,
            tcp_port: producer.tcp_port,
            ..InfoDocument::default()
        }),
        report: report(&producer.hostname, 0),
        channels: report(&producer.hostname, 300),
        nodes: Arc::clone(&nodes),
        topics: Arc::clone(&topics),
        lookup: Arc::clone(&lookup),
        stats: Arc::clone(&stats),
        members: go_json(&MembersDocument {
            node: producer.hostname.clone(),
            members: members.clone(),
            ..MembersDocument::default()
        }),
    });
    answers.collect()
}

/// Answers the requests of one connection, one after the other.
async fn converse(
    mut stream: TcpStream,
    answers: &Answers,
    hangs: impl Fn() -> bool,
    asked: &AtomicUsize,
) -> std::io::Result<()> {
    let mut request = Vec::new();
    let mut buffer = [0; 16 << 10];
    loop {
        while !request.ends_with(b"\r\n\r\n") {
            match stream.read(&mut buffer).await? {
                0 => return Ok(()),
                len => request.extend_from_slice(&buffer[..len]),
            }
        }
        if hangs() {
            std::future::pending::<()>().await;
        }
        let line = String::from_utf8_lossy(&request).into_owned();
        let target = line.split(' ').nth(1).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let stats;
        let body: &[u8] = match path {
            "/info" => &answers.info,
            "/nodes" => &answers.nodes,
            "/topics" => &answers.topics,
            "/lookup" => &answers.lookup,
            "/members" => &answers.members,
            "/health/report" if query.starts_with("count=") => &answers.channels,
            "/health/report" => &answers.report,
            "/history" => HISTORY.as_bytes(),
            "/stats" => {
                asked.fetch_add(1, Ordering::Relaxed);
                let mut known = answers.stats.lock().expect("no panic");
                let written = || Arc::new(stats_of(query));
                stats = Arc::clone(known.entry(query.to_owned()).or_insert_with(written));
                &stats
            }
            _ => b"",
        };
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.write_all(head.as_bytes()).await?;
        stream.write_all(body).await?;
        request.clear();
    }
}

/// `/history` with a whole hour of samples, each with one waiting message.
static HISTORY: LazyLock<String> = LazyLock::new(|| {
    let rates = Vec::from_iter(1_000..1_360);
    let samples = serde_json::json!({
        "waiting": vec![1; 360], "oldest": rates, "published": rates, "finished": rates,
        "dropped": vec![0; 360],
    });
    serde_json::json!({ "step": 10, "samples": samples }).to_string()
});

/// `/stats` as a node of Grapevine answers it.
fn stats_of(query: &str) -> Vec<u8> {
    let first = |key: &str| {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.find(|(name, _)| *name == key).map(|(_, value)| value.replace("%2C", ","))
    };
    let has_clients = first("include_clients").as_deref() != Some("false");
    let client = |number| ClientStats {
        client_id: format!("client-{number}"),
        remote_address: format!("127.0.0.1:{number}"),
        user_agent: "go-nsq/1.1.0".to_owned(),
        ..ClientStats::default()
    };
    let topic = |name: &str| TopicStats {
        topic_name: name.to_owned(),
        message_count: 7,
        channels: vec![ChannelStats {
            channel_name: "c".to_owned(),
            depth: 3,
            message_count: 7,
            client_count: CLIENTS as i64,
            clients: has_clients.then(|| (0..CLIENTS).map(client).collect()),
            ..ChannelStats::default()
        }],
        ..TopicStats::default()
    };
    let names = match (first("topic"), first("topics")) {
        (Some(name), _) => vec![name],
        (None, Some(names)) => {
            names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
        }
        (None, None) => topic_names(),
    };
    let totals = first("topics").map(|_| {
        let all = StatsTotals::of(&[topic("")]);
        StatsTotals { channel_message_count: all.channel_message_count * TOPICS as u64, ..all }
    });
    let topics = Some(names.iter().map(|name| topic(name)).collect());
    go_json(&StatsDocument { topics, totals, ..StatsDocument::default() })
}
