//! `grapevine check -write-format=1`: the way back to builds that do not know the journal.

use std::io;
use std::ops::ControlFlow;

use grapevine_replication::ChapterState;
use grapevine_storage::{
    ChapterDir, DataDisk, DataPath, DryDisk, Found, Journal, Log, LogId, MessageKeys, Reader,
    Record, SavedTopic, format_1,
};

/// Writes all topics in format 1, and lets older builds in. Each step can be repeated: while a
/// topic has a journal, that counts.
///
/// # Errors
///
/// The disk fails, or there are records that older builds cannot read. These are found before
/// anything changes.
pub(super) fn write_format_1(data_path: &DataPath) -> Result<(), String> {
    let is_dead = |topic: &str| topic.ends_with(grapevine_broker::DEAD_SUFFIX);
    let with_letters = topics_with(data_path, is_dead, |record| !record.origin.is_empty());
    let with_letters = with_letters.map_err(|error| error.to_string())?;
    if !with_letters.is_empty() {
        return Err(format!(
            "older builds cannot read the dead letters in {}; return them (POST /dead/return) or \
             consume them, delete these topics, and stop the node again",
            with_letters.join(", ")
        ));
    }
    let with_keys = topics_with(data_path, |_| true, |it| it.keys() != MessageKeys::default());
    if let [first, ..] = &with_keys.map_err(|error| error.to_string())?[..] {
        return Err(format!(
            "older builds cannot read the keys and ids in topic {first}; take key, once, id and \
             in_order out of the policies, consume and delete the topic, and stop the node again"
        ));
    }
    let write_all = || {
        for topic in data_path.topics()? {
            write_topic(data_path, &topic)?;
        }
        for (topic, folder) in data_path.chapters()? {
            write_state(&data_path.chapter_dir(&topic, &folder))?;
        }
        data_path.mark_format_1()
    };
    write_all().map_err(|error| error.to_string())
}

/// The topics that have such a record in any of their logs, among those that `is_wanted` selects.
fn topics_with(
    data_path: &DataPath,
    is_wanted: impl Fn(&str) -> bool,
    is_such: fn(&Record<'_>) -> bool,
) -> io::Result<Vec<String>> {
    let own = data_path.topics()?.into_iter().flat_map(|topic| {
        let files = data_path.topic_dir(&topic).files();
        [(files.log, topic.clone()), (files.compacted, topic)]
    });
    let replicas = data_path.chapters()?.into_iter();
    let replicas =
        replicas.map(|(topic, folder)| (data_path.chapter_dir(&topic, &folder).disk(), topic));
    let mut topics = Vec::new();
    for (disk, topic) in own.chain(replicas) {
        if is_wanted(&topic) && has_record(disk, is_such)? {
            topics.push(topic);
        }
    }
    topics.sort_unstable();
    topics.dedup();
    Ok(topics)
}

fn has_record(disk: DataDisk, is_such: fn(&Record<'_>) -> bool) -> io::Result<bool> {
    let (mut log, _) = Log::open(DryDisk(disk), super::options())?;
    let mut is_found = false;
    log.read(log.start(), u64::MAX, &mut |record| {
        is_found = is_such(&record);
        if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(is_found)
}

fn write_topic(data_path: &DataPath, name: &str) -> io::Result<()> {
    let disk = data_path.topic_dir(name).disk();
    let (journal, found) = Journal::open(disk.clone())?;
    let Found { topic: Some(topic), chapters: parts, channels, .. } = found else { return Ok(()) };
    let channels = || channels.iter().filter_map(|(name, it)| Some((&**name, it.state.as_ref()?)));
    for (&id, part) in &parts {
        let dir = data_path.chapter_dir(name, &part.name.to_string());
        if dir.read_state()?.is_none() {
            continue; // it has only finished messages, which older builds remove
        }
        let ends = channels().filter_map(|(_, state)| Some(state.cursors.get(&id)?.known_end));
        let released = part.backlog_from.or(ends.max()).unwrap_or_default();
        let is_paused = topic.is_paused && part.backlog_from.is_some();
        format_1::write(
            &dir.disk(),
            id,
            &SavedTopic { is_paused, high_watermark: released, ..topic },
            channels(),
        )?;
        format_1::sync(&dir.disk())?;
    }
    format_1::write(&disk, LogId::OWN, &topic, channels())?;
    format_1::sync(&disk)?;
    journal.remove()
}

/// Takes the backlog out of a chapter's state. Older builds would take it for a channel.
fn write_state(dir: &ChapterDir) -> io::Result<()> {
    let Some(mut state) = dir.read_state()?.and_then(|bytes| ChapterState::decode(&bytes)) else {
        return Ok(());
    };
    let Some(released) = state.channels.remove(&Reader::Backlog) else { return Ok(()) };
    let end = Log::open(DryDisk(dir.disk()), super::options())?.0.end();
    state.is_deleted |= state.channels.is_empty() && released.first_missing(0) >= end.seq;
    dir.write_state(&state.encode(), true)
}
