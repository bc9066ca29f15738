//! A topic with its files, in a registry.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use grapevine_broker::{
    ConsumerId, ConsumerSettings, IdSource, Locality, PullLimits, QUIET_ROUNDS_MAX, Settings,
};
use grapevine_protocol::{ChannelName, TopicName};
use grapevine_storage::{Batch, DataPath};

use super::*;
use crate::{ClusterLink, Registry, RegistryOptions, ReplicationOptions, Wake};
use grapevine_clock::Clock;
use grapevine_config::Durability;

const BY: ConsumerId = ConsumerId(1);

/// A node's topics in `folder`, with small segments.
async fn registry(folder: &Path) -> Arc<Registry> {
    let gossip = grapevine_gossip::agent::Config {
        bind: ([127, 0, 0, 1], 0).into(),
        ..grapevine_gossip::agent::Config::default()
    };
    let options = RegistryOptions {
        settings: Settings {
            mem_queue_size: 100,
            msg_timeout_max: Duration::from_secs(900),
            channel_consumers_max: 0,
            latency_window: None,
            clock_steps: Default::default(),
            order: Default::default(),
            hold: Default::default(),
        },
        durability: Durability::Os,
        segment_bytes_max: 100_000,
        sync_every: 1,
        init_grace: Duration::ZERO,
        replication: ReplicationOptions {
            replicas: Vec::new(),
            safety: Default::default(),
            config: Default::default(),
        },
    };
    Registry::new(
        DataPath::open(folder).unwrap(),
        options,
        Clock::start(),
        IdSource::new(1, 0),
        ClusterLink::new(grapevine_gossip::agent::start(gossip).await.unwrap()),
    )
}

/// A topic with its channel `c`, and a consumer.
async fn topic(folder: &Path) -> Arc<Topic> {
    let registry = registry(folder).await;
    let topic = registry.topic(&TopicName::new("t").unwrap()).await.unwrap();
    topic.channels().create(&ChannelName::new("c").unwrap());
    let settings = ConsumerSettings {
        id: BY,
        signal: Arc::new(Wake::default()),
        msg_timeout: Duration::from_secs(60),
        sample_rate: 0,
        locality: Locality::Global,
        is_topology_aware: false,
        seed: 1,
    };
    topic.channels().subscribe("c", settings).unwrap();
    topic
}

/// Publishes more than is kept in memory, then delivers and finishes all of it.
fn publish_and_finish(topic: &Arc<Topic>) {
    let now = topic.registry.now();
    for _ in 0..300 {
        let mut batch = Batch::new();
        batch.push(&[b'x'; 10_000], 0);
        topic.publish(&mut batch, now).unwrap();
    }
    let mut ids = vec![0];
    while !ids.is_empty() {
        ids.clear();
        let limits = PullLimits { messages_max: 100, bytes_max: 1 << 20 };
        topic.with_at(now, |core, now, wakes| {
            core.set_ready("c", BY, 10);
            core.pull("c", BY, limits, now, wakes, &mut |message| ids.push(message.id)).unwrap();
            for &id in ids.iter() {
                core.finish("c", BY, id, now).unwrap();
            }
        });
    }
}

fn segments(folder: &Path) -> usize {
    let names = std::fs::read_dir(folder.join("topics/t.topic")).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".seg")).count()
}

#[tokio::test]
async fn finished_segments_go_even_if_no_checkpoint_can_be_written() {
    let folder = tempfile::tempdir().unwrap();
    let topic = topic(folder.path()).await;
    // Like a full disk: the journal cannot be written.
    let checkpoint = folder.path().join("topics/t.topic/journal");
    std::fs::remove_file(&checkpoint).unwrap();
    let in_the_way = [checkpoint.clone(), checkpoint.with_extension("new")];
    for it in in_the_way.iter() {
        std::fs::create_dir_all(it.join("in the way")).unwrap();
    }

    publish_and_finish(&topic);
    assert!(segments(folder.path()) > 10);
    topic.round(false);
    assert!(!topic.registry.health().is_ok());
    assert!(segments(folder.path()) <= 2, "a full disk would stay full");

    for it in in_the_way.iter() {
        std::fs::remove_dir_all(it).unwrap();
    }
    topic.round(false);
    assert!(checkpoint.is_file(), "tried again although nothing else happened");
}

#[tokio::test]
async fn a_quiet_topic_gives_up_what_is_finished_however_little() {
    let folder = tempfile::tempdir().unwrap();
    let topic = topic(folder.path()).await;
    publish_and_finish(&topic);
    let mut batch = Batch::new();
    batch.push(b"for later", topic.registry.now().wall + 3_600_000_000_000);
    topic.publish(&mut batch, topic.registry.now()).unwrap();
    let bytes = || {
        let files = std::fs::read_dir(folder.path().join("topics/t.topic")).unwrap();
        let files = files.map(|entry| entry.unwrap());
        let segments = files.filter(|entry| entry.path().extension().is_some_and(|e| e == "seg"));
        segments.map(|entry| entry.metadata().unwrap().len()).sum::<u64>()
    };
    topic.round(false);
    assert!(bytes() > 100);
    for _ in 0..3 * QUIET_ROUNDS_MAX {
        topic.round(false);
    }
    let stats = topic.stats(&|_| true);
    assert_eq!(stats.channels[0].deferred_count, 1);
    assert!(bytes() < 100_000, "{} bytes are left", bytes());
}

#[tokio::test]
async fn a_topic_whose_folder_cannot_be_made_is_told_until_it_can() {
    let folder = tempfile::tempdir().unwrap();
    let registry = registry(folder.path()).await;
    let name = TopicName::new("t").unwrap();
    let in_the_way = folder.path().join("topics/t.topic");
    std::fs::create_dir(folder.path().join("topics")).unwrap();
    std::fs::write(&in_the_way, "").unwrap();
    registry.topic(&name).await.err().expect("its folder cannot be made");
    assert!(registry.health().text().contains("(topic t)"), "{}", registry.health().text());
    registry.try_disk(&name).unwrap_err();
    std::fs::remove_file(&in_the_way).unwrap();
    registry.try_disk(&name).unwrap();
    assert!(!in_the_way.exists(), "it was only tried");
    registry.topic(&name).await.unwrap();
    assert!(registry.health().is_ok());
}

/// A copy of the files that `topic` has written.
fn copy_of(folder: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    let to = copy.path().join("topics/t.topic");
    std::fs::create_dir_all(&to).unwrap();
    for entry in std::fs::read_dir(folder.join("topics/t.topic")).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
    copy
}

#[tokio::test]
async fn messages_stay_in_their_topic_if_the_journal_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let topic = topic(folder.path()).await;
    let mut batch = Batch::new();
    batch.push(b"message", 0);
    topic.publish(&mut batch, topic.registry.now()).unwrap();
    topic.storage().save();
    let copy = copy_of(folder.path());
    std::fs::remove_file(copy.path().join("topics/t.topic/journal")).unwrap();
    let registry = registry(copy.path()).await;
    registry.load().unwrap();
    assert_eq!(registry.existing_topic("t").unwrap().stats(&|_| true).depth, 1);
}

#[tokio::test]
async fn a_file_that_cannot_be_read_is_named() {
    let folder = tempfile::tempdir().unwrap();
    topic(folder.path()).await.storage().save();
    for name in ["00000000000000000000.seg", "journal"] {
        let copy = copy_of(folder.path());
        let path = copy.path().join("topics/t.topic").join(name);
        drop(std::fs::remove_file(&path));
        std::fs::create_dir(&path).unwrap(); // reading it fails for every user
        let error = registry(copy.path()).await.load().unwrap_err().to_string();
        assert!(error.contains("topic t ") && error.contains(name), "{error}");
        assert!(error.contains("directory"), "what the system said: {error}");
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
async fn removed_segments_are_not_kept_open() {
    let folder = tempfile::tempdir().unwrap();
    let topic = topic(folder.path()).await;
    publish_and_finish(&topic);
    topic.round(false);
    let open = std::fs::read_dir("/proc/self/fd").unwrap();
    let open = open.filter_map(|entry| std::fs::read_link(entry.unwrap().path()).ok());
    let kept: Vec<_> = open
        .filter(|path| path.starts_with(folder.path()))
        .filter(|path| path.to_string_lossy().ends_with("(deleted)"))
        .collect();
    assert!(kept.is_empty(), "{kept:?} take space on the disk");
}

#[tokio::test]
async fn a_sync_under_way_when_its_topic_is_deleted_is_no_trouble() {
    let folder = tempfile::tempdir().unwrap();
    let topic = topic(folder.path()).await;
    let mut batch = Batch::new();
    batch.push(b"message", 0);
    topic.publish(&mut batch, topic.registry.now()).unwrap();
    assert!(topic.registry.delete_topic("t"));
    assert!(topic.storage().sync_now(), "there was something to bring to the device");
    assert_eq!(topic.registry.health().text(), "OK");
    assert!(!folder.path().join("topics/t.topic").exists());
}

#[tokio::test]
async fn rounds_leave_out_2000_quiet_topics_and_still_count_their_messages() {
    let folder = tempfile::tempdir().unwrap();
    let registry = registry(folder.path()).await;
    let publish = |topic: &Arc<Topic>| {
        let mut batch = Batch::new();
        batch.push(b"message", 0);
        topic.publish(&mut batch, registry.now()).unwrap();
    };
    for number in 0..2_000 {
        let name = TopicName::new(format!("t{number}#ephemeral")).unwrap();
        let topic = registry.topic(&name).await.unwrap();
        publish(&topic);
        topic.storage().sync_now();
    }
    for _ in 0..2 * QUIET_ROUNDS_MAX {
        registry.round(false);
    }
    assert_eq!((registry.active_topics().len(), registry.backlog().unfinished), (0, 2_000));

    publish(&registry.existing_topic("t7#ephemeral").unwrap());
    assert!(registry.delete_topic("t8#ephemeral") && registry.delete_topic("t9#ephemeral"));
    registry.round(false);
    assert_eq!((registry.active_topics().len(), registry.backlog().unfinished), (1, 1_999));
}

#[tokio::test]
async fn a_topic_that_is_only_read_stays_at_rest() {
    let folder = tempfile::tempdir().unwrap();
    let topic = topic(folder.path()).await;
    topic.round(false);
    assert!(!topic.storage().is_touched());
    for _ in 0..=QUIET_ROUNDS_MAX {
        assert_eq!(topic.stats(&|_| true).channels.len(), 1);
        topic.round(false);
    }
    assert!(topic.core.quiet_rounds() > QUIET_ROUNDS_MAX);
}
