//! The events of brokers and their clients.

use grapevine_gossip::NodeId;

use crate::broker::clients::Reply;
use crate::broker::process::Answer;

/// An event of a client, or as a [`Task`](crate::world::queue::Task) one of a broker.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum BrokerEvent {
    /// A producer publishes.
    Publish { number: u32 },
    /// The publishers of named topics get the backlogs.
    Backlogs,
    /// A publisher of a named topic gets a message.
    NewMessage { topic: u32, turn: u32 },
    /// Such a publisher sends its oldest message.
    Send { publisher: u32 },
    /// A fast consumer asks `/lookup` for producers.
    Poll { consumer: u32, number: u32 },
    /// A stock consumer does something.
    Stock(StockEvent),
    /// Something happens to a service, or an operator looks at its topic.
    Service(ServiceEvent),
    /// A consumer connects to a node.
    Connect { consumer: u32, node: u32 },
    /// A connection pulls messages.
    Pull { conn: u32 },
    /// An answer to a message arrives.
    Answer { reply: Reply },
    /// TCP tries again in a connection of a consumer that has stalled.
    Retransmit { stall: u32 },
    /// The regular work of gateways and their consumers.
    GatewayTick { number: u32 },
    /// A gateway's commands arrive at a node.
    Commands { leg: u32 },
    /// A node's frames arrive at a gateway.
    Frames { leg: u32 },
    /// A deadline of a consumer's session is due.
    SessionDue { consumer: u32 },
    /// A consumer at a gateway answers a message.
    JobDone { consumer: u32, session: u32, id: u64, answer: Answer },
    /// A job crashes a consumer at a node's own port.
    CrashAtNode { conn: u32, number: u64 },
    /// A job crashes a consumer at a gateway.
    CrashAtGateway { consumer: u32, session: u32, number: u64 },
    /// A publish that has found too few nodes looks again.
    StoreAgain { attempt: u32 },
    /// A round of checkpoints.
    Round,
    /// A background sync.
    Sync,
    /// A sync that publishers wait for ends.
    Synced { topic: u32 },
    /// A deadline is due.
    Due,
    /// A node has heard from the cluster.
    Heard,
    /// Its gossip has found channels that it has missed.
    MissedChannels,
    /// `--init-grace` is over.
    Grace,
    /// The next request goes on that has waited for the cluster or the grace.
    ResumeRequest,
    /// The regular work for replication.
    ReplicationTick { number: u32 },
    /// The next frame of stream `number` arrives.
    Frame { from: u32, number: u32 },
    /// The stream to another node has ended.
    Lost { of: u32 },
    /// TCP keepalive finds that the machine of this node is gone.
    Vanished { node: NodeId },
    /// TCP keepalive ends the streams across this partition, if it still lasts.
    Partitioned { fault: u32 },
    /// A node that stops takes its next step.
    StopStep,
    /// The operator goes on with a procedure.
    Procedure,
    /// A week ends.
    Week { number: u32 },
    /// The disk of a fault damages a file.
    Rot { fault: u32 },
    /// An operator asks for something.
    Operation { number: u32 },
    /// An operator asks the whole cluster for something.
    ClusterRequest { number: u32 },
    /// The settings of another node arrive.
    Settings { from: u32 },
    /// All nodes must follow all requests by now.
    CompareSettings,
    /// An operator gives the topics their retention.
    SetRetention,
    /// An operator ends the pause of a topic or a channel.
    Resume { topic: u32, channel: Option<u32> },
    /// A retry or a cancellation goes on.
    JobCommand,
    /// An operator rewinds a channel.
    Seek { number: u32 },
    /// An operator creates a channel with `from=oldest`.
    LateChannel { topic: u32, channel: u32 },
    /// An operator ends a drain.
    EndDrain,
    /// The disk has done a batch of work on replicas.
    IoBatchEnded,
    /// It has done a batch of saves that other topics have passed.
    PassedSavesEnded,
    /// It has done the bookkeeping that waited.
    Bookkeeping,
    /// A node takes the next step with a batch for a home.
    Step { batch: u32 },
    /// Such a batch, or its answer, arrives from another node.
    Forwarded { attempt: u32, from: u32 },
    /// A node looks at its disk, which hangs.
    DiskWatch { periods: u32 },
    /// A node exports messages for their home.
    Gather,
}

/// An event of the consumers that behave like client libraries.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum StockEvent {
    /// A consumer starts.
    Start { consumer: u32 },
    /// Its regular poll is due.
    Poll { consumer: u32, number: u32 },
    /// go-nsq polls, because it has lost a connection.
    ExtraPoll { consumer: u32 },
    /// A consumer may move its RDY to other nodes.
    Redistribute { consumer: u32 },
    /// The nodes look whether their lookup consumers want other legs.
    FollowNodes,
    /// All consumers become fast ones.
    BecomeFast,
}

/// An event of a run with `services`.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum ServiceEvent {
    /// A consumer in a crash loop crashes.
    Crash { consumer: u32 },
    /// Its supervisor starts it again.
    Restart { consumer: u32 },
    /// An operator starts `nsq_tail`.
    BeginTail { number: u32 },
    /// That tool ends.
    EndTail { topic: u32, conn: u32 },
}

impl BrokerEvent {
    /// Two numbers for the hash chain.
    pub(super) const fn link(self) -> (u8, u32) {
        match self {
            Self::Publish { number } => (64, number),
            Self::Poll { consumer, number } => (65, consumer << 16 | (number & 0xffff)),
            Self::Connect { consumer, .. } => (66, consumer),
            Self::Pull { conn } => (67, conn),
            Self::Answer { reply } => (68, reply.number as u32),
            Self::Round => (69, 0),
            Self::Sync => (70, 0),
            Self::Synced { topic } => (71, topic),
            Self::Due => (72, 0),
            Self::Heard => (73, 0),
            Self::Grace => (74, 0),
            Self::ResumeRequest => (74, 1),
            Self::ReplicationTick { number } => (75, number),
            Self::Frame { from, .. } => (76, from),
            Self::Lost { of } => (77, of),
            Self::Vanished { .. } => (109, 0),
            Self::Partitioned { fault } => (110, fault),
            Self::StopStep => (78, 0),
            Self::IoBatchEnded => (79, 0),
            Self::Procedure => (80, 0),
            Self::Rot { fault } => (81, fault),
            Self::Operation { number } => (82, number),
            Self::EndDrain => (83, 0),
            Self::Step { batch } => (84, batch),
            Self::Forwarded { attempt, .. } => (85, attempt),
            Self::Gather => (86, 0),
            Self::DiskWatch { periods } => (87, periods),

            Self::Backlogs => (88, 0),
            Self::NewMessage { topic, .. } => (89, topic),
            Self::Send { publisher } => (90, publisher),
            Self::ClusterRequest { number } => (91, number),
            Self::Settings { from } => (92, from),
            Self::CompareSettings => (93, 0),
            Self::PassedSavesEnded => (94, 0),
            Self::Bookkeeping => (95, 0),
            Self::GatewayTick { number } => (96, number),
            Self::Commands { leg } => (97, leg),
            Self::Frames { leg } => (98, leg),
            Self::SessionDue { consumer } => (99, consumer),
            Self::JobDone { consumer, .. } => (100, consumer),
            Self::StoreAgain { attempt } => (101, attempt),
            Self::CrashAtNode { conn, .. } => (102, conn),
            Self::CrashAtGateway { consumer, .. } => (103, consumer),
            Self::Week { number } => (104, number),
            Self::SetRetention => (105, 0),
            Self::Seek { number } => (106, number),
            Self::LateChannel { topic, .. } => (107, topic),
            Self::Resume { topic, .. } => (108, topic),
            Self::JobCommand => (111, 0),
            Self::Stock(StockEvent::Start { consumer }) => (112, consumer),
            Self::Stock(StockEvent::Poll { consumer, .. }) => (113, consumer),
            Self::Stock(StockEvent::ExtraPoll { consumer }) => (114, consumer),
            Self::Stock(StockEvent::Redistribute { consumer }) => (115, consumer),
            Self::Stock(StockEvent::BecomeFast) => (116, 0),
            Self::Service(ServiceEvent::Crash { consumer }) => (117, consumer),
            Self::Service(ServiceEvent::Restart { consumer }) => (118, consumer),
            Self::Service(ServiceEvent::BeginTail { number }) => (119, number),
            Self::Service(ServiceEvent::EndTail { conn, .. }) => (120, conn),
            Self::MissedChannels => (121, 0),
            Self::Stock(StockEvent::FollowNodes) => (122, 0),
            Self::Retransmit { stall } => (123, stall),
        }
    }
}
