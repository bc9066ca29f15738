//! `grapevine cluster -demo`: a stream of messages through a partition and the crash of a node.

mod consumer;
mod tally;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use grapevine_client::{Options, Producer};
use grapevine_net::task::Tasks;
use grapevine_process::terminal;
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_simulations::plan::Partition;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::consumer::consume;
use self::tally::{BATCH_LEN, Tally};
use super::action::Action;
use super::local_cluster::{LocalCluster, POLL_INTERVAL, SETTLING_MAX};
use super::local_node::LocalNode;
use super::lookups::{ANSWER_MAX, Lookups, NodeSet};
use super::ports::Service;

const TOPIC: &str = "demo";
const CHANNEL: &str = "readers";

/// Time between two messages. 10 ms shows a gap, and any machine keeps up.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);

/// Time between two rows of the table.
const ROW_INTERVAL: Duration = Duration::from_secs(1);

/// Time until every node knows that the consumer takes no messages.
const BREAK_DELAY: Duration = Duration::from_millis(300);

/// Runs the demo. Returns whether every acknowledged message was consumed.
///
/// # Errors
///
/// The cluster does not do what the demo shows.
pub(super) async fn run(cluster: &mut LocalCluster, duration: Duration) -> io::Result<bool> {
    let nodes = cluster.nodes();
    let node_count = nodes.len();
    let tally = Arc::new(Mutex::new(Tally::default()));
    let (preferred, prefers) = watch::channel(Some(0));
    let (ready, is_ready) = watch::channel(true);
    let topic = TopicName::new(TOPIC).map_err(io::Error::other)?;
    let channel = ChannelName::new(CHANNEL).map_err(io::Error::other)?;
    let lookups = nodes.iter().map(|node| node.address(Service::Http).to_string()).collect();
    let producer = |node: &LocalNode| {
        Producer::new(&node.address(Service::Tcp).to_string(), Options::default())
    };
    let producers: Vec<_> = nodes.iter().map(producer).collect();
    // Dropping the set at the end of this function stops its tasks.
    let mut tasks = Tasks::default();
    let consuming = consume(topic.clone(), channel, lookups, Arc::clone(&tally), is_ready);
    tasks.spawn(async { drop(consuming.await) });
    tasks.spawn(publish(producers.clone(), topic.clone(), Arc::clone(&tally), prefers));

    let mut show = Show { cluster, tally, started: Instant::now(), next_row: ROW_INTERVAL };
    show.header();
    let share = duration / u32::try_from(node_count).expect("few nodes");
    for index in 0..node_count {
        preferred.send_replace(Some(index));
        show.rows_for(share).await;
    }

    preferred.send_replace(Some(0));
    show.partition(node_count - 1).await?;

    let victim = 1;
    let name = show.name_of(victim);
    show.say(&format!("the consumer takes a break; {name} takes {BATCH_LEN} messages more"));
    ready.send_replace(false);
    tokio::time::sleep(BREAK_DELAY).await;
    let batch = Vec::from_iter((0..BATCH_LEN).map(|_| show.tally.lock().next()));
    let bodies: Vec<_> = batch.iter().copied().map(body).collect();
    producers[victim].publish_all(&topic, &bodies).await.map_err(io::Error::other)?;
    show.tally.lock().acknowledge(victim, &batch);
    show.cluster.apply(&[Action::Kill(victim)]).await?;
    ready.send_replace(true);
    show.say(&format!("kill -9 {name}: nobody has read those; publishing goes on elsewhere"));
    let hidden_after = show.rows_until_settled().await?;
    show.say(&format!("no /lookup names {name} any more, {:.1} s later", secs(hidden_after)));
    show.rows_for(ROW_INTERVAL).await;

    show.cluster.apply(&[Action::Start(victim)]).await?;
    show.say(&format!("{name} starts again, with the files it had"));
    let back_after = show.rows_until_settled().await?;
    show.say(&format!("every /lookup names {name} again, {:.1} s later", secs(back_after)));
    preferred.send_replace(Some(victim));
    show.rows_for(share.min(3 * ROW_INTERVAL)).await;

    preferred.send_replace(None);
    show.say("the publisher stops");
    show.rows_until_consumed().await;
    show.summary(&name, hidden_after, back_after)
}

/// Publishes a message every [`PUBLISH_INTERVAL`] through the preferred node. If that node does not
/// answer, the next one gets the message.
async fn publish(
    producers: Vec<Producer>,
    topic: TopicName,
    tally: Arc<Mutex<Tally>>,
    prefers: watch::Receiver<Option<usize>>,
) {
    let mut interval = tokio::time::interval(PUBLISH_INTERVAL);
    let mut message = tally.lock().next();
    loop {
        interval.tick().await;
        let Some(preferred) = *prefers.borrow() else { continue };
        for index in (0..producers.len()).map(|step| (preferred + step) % producers.len()) {
            let publishing = producers[index].publish(&topic, body(message));
            if let Ok(Ok(())) = tokio::time::timeout(ANSWER_MAX, publishing).await {
                tally.lock().acknowledge(index, &[message]);
                message = tally.lock().next();
                break;
            }
            // Not acknowledged: this node may have stored it or not, so the next one gets it too.
        }
    }
}

/// A message is a number in decimal.
fn body(number: u64) -> Bytes {
    number.to_string().into()
}

/// Writes the progress of the demo to the terminal.
struct Show<'a> {
    cluster: &'a mut LocalCluster,
    tally: Arc<Mutex<Tally>>,
    started: Instant,
    /// Time from `started` to the next row.
    next_row: Duration,
}

impl Show<'_> {
    fn name_of(&self, node: usize) -> String {
        self.cluster.nodes()[node].name().to_owned()
    }

    /// Cuts a node off until both sides have noticed it, and heals the network again.
    async fn partition(&mut self, node: usize) -> io::Result<()> {
        self.cluster.apply(&[Action::Cut(Partition::Split(vec![vec![node]]))]).await?;
        self.say(&format!("a partition cuts {} off from the other nodes", self.name_of(node)));
        let waited = secs(self.rows_until_settled().await?);
        self.say(&format!("each side answers /lookup with its own nodes, {waited:.1} s later"));
        self.rows_for(2 * ROW_INTERVAL).await;

        self.cluster.apply(&[Action::Heal]).await?;
        self.say("the partition heals");
        let waited = secs(self.rows_until_settled().await?);
        self.say(&format!("every /lookup names all nodes again, {waited:.1} s later"));
        self.rows_for(ROW_INTERVAL).await;
        Ok(())
    }

    fn header(&self) {
        let nodes = self.cluster.nodes().iter();
        let names: Vec<_> = nodes.map(|node| format!("{:<11}", node.name())).collect();
        terminal::out(&format!(
            "Messages go in through one node after the other. A consumer asks any node who has \
             the\ntopic, and reads from all of them. The right half is what each node answers.\n\n\
             \x20time  published through                \
             consumed   nodes in /lookup?topic={TOPIC} of\n{:<54}{}\n",
            "",
            names.join("").trim_end()
        ));
    }

    /// Writes a line between the rows.
    fn say(&self, what: &str) {
        terminal::out(&format!("{:4.0}s  -- {what}\n", secs(self.started.elapsed())));
    }

    /// Shows rows for `duration`.
    async fn rows_for(&mut self, duration: Duration) {
        let end = self.started.elapsed() + duration;
        while self.next_row <= end {
            self.row_at_its_time().await;
        }
        tokio::time::sleep(end.saturating_sub(self.started.elapsed())).await;
    }

    /// Shows rows until the lookups settle, and returns how long that took.
    async fn rows_until_settled(&mut self) -> io::Result<Duration> {
        let began = Instant::now();
        loop {
            let lookups = self.cluster.lookups(Some(TOPIC)).await;
            if self.cluster.is_settled(&lookups) {
                return Ok(began.elapsed());
            }
            if began.elapsed() > SETTLING_MAX {
                self.cluster.note_exits();
                let what = format!("the lookups have not settled after {SETTLING_MAX:?}");
                return Err(io::Error::other(what));
            }
            if self.started.elapsed() >= self.next_row {
                self.row(&lookups);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Shows rows until every acknowledged message is consumed, at most for [`SETTLING_MAX`].
    async fn rows_until_consumed(&mut self) {
        let end = self.started.elapsed() + SETTLING_MAX;
        while self.tally.lock().missing() > 0 && self.started.elapsed() < end {
            self.row_at_its_time().await;
        }
        self.row_at_its_time().await;
    }

    async fn row_at_its_time(&mut self) {
        let wait = self.next_row.saturating_sub(self.started.elapsed());
        tokio::time::sleep(wait).await;
        let lookups = self.cluster.lookups(Some(TOPIC)).await;
        self.row(&lookups);
    }

    fn row(&mut self, lookups: &Lookups) {
        let elapsed = self.started.elapsed();
        while self.next_row <= elapsed {
            self.next_row += ROW_INTERVAL;
        }
        let mut tally = self.tally.lock();
        let through: Vec<_> = std::mem::take(&mut tally.row)
            .iter()
            .map(|(node, count)| format!("{} {count}", self.name_of(*node)))
            .collect();
        let views = (0..self.cluster.nodes().len()).map(|node| lookups.topics()[TOPIC].get(&node));
        let views: Vec<_> = views.map(|view| format!("{:<11}", show_view(view))).collect();
        terminal::out(&format!(
            "{:4.0}s {:>7}  {:<28} {:>8}   {}\n",
            secs(elapsed),
            tally.acknowledged.len(),
            through.join(", "),
            tally.consumed.len(),
            views.join("").trim_end()
        ));
    }

    /// Writes the results. Returns whether no message was lost.
    fn summary(&self, name: &str, hidden: Duration, back: Duration) -> io::Result<bool> {
        let tally = self.tally.lock();
        let missing = tally.missing();
        terminal::out(&format!(
            "\n{name} was gone from every /lookup {:.1} s after kill -9, \
             and back {:.1} s after its start.\n\
             {} messages were acknowledged, {} of them consumed, {} were delivered twice.\n",
            secs(hidden),
            secs(back),
            tally.acknowledged.len(),
            tally.acknowledged.len() - missing,
            tally.repeated_count
        ));
        if missing == 0 {
            terminal::out("Nothing was lost.\n");
        } else {
            terminal::out(&format!("LOST: {missing} messages.\n"));
        }
        Ok(missing == 0)
    }
}

/// `1 2 3`: the nodes by their numbers.
fn show_view(view: Option<&NodeSet>) -> String {
    match view {
        None => "down".to_owned(),
        Some(view) if view.is_empty() => "-".to_owned(),
        Some(view) => {
            view.iter().map(|index| (index + 1).to_string()).collect::<Vec<_>>().join(" ")
        }
    }
}

fn secs(duration: Duration) -> f64 {
    duration.as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_shown_by_their_numbers() {
        assert_eq!(show_view(Some(&[0, 2].into())), "1 3");
        assert_eq!(show_view(Some(&NodeSet::new())), "-");
        assert_eq!(show_view(None), "down");
    }
}
