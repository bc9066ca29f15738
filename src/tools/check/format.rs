//! `grapevine check -write-format=1`: the way back to builds that do not know the journal.

use std::io;
use std::ops::ControlFlow;

use grapevine_replication::ChapterState;
use grapevine_storage::{
    BACKLOG, ChapterDir, DataPath, DirDisk, DryDisk, Found, Journal, Log, PartId, SavedTopic,
    format_1,
};

/// Writes all topics in format 1, and lets older builds in. Each step can be repeated: while a
/// topic has a journal, that counts.
///
/// # Errors
///
/// The disk fails, or there are dead letters that older builds cannot read. These are found before
/// anything changes.
pub(super) fn write_format_1(data_path: &DataPath) -> Result<(), String> {
    let with_letters = topics_with_letters(data_path).map_err(|error| error.to_string())?;
    if !with_letters.is_empty() {
        return Err(format!(
            "older builds cannot read the dead letters in {}; give them back (POST /dead/return) \
             or consume them, delete these topics, and stop the node again",
            with_letters.join(", ")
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

/// The topics that have a record with an origin, in their own log or in a copy.
fn topics_with_letters(data_path: &DataPath) -> io::Result<Vec<String>> {
    let own = data_path.topics()?.into_iter().map(|it| (data_path.topic_dir(&it).disk(), it));
    let copies = data_path.chapters()?.into_iter();
    let copies =
        copies.map(|(topic, folder)| (data_path.chapter_dir(&topic, &folder).disk(), topic));
    let mut topics = Vec::new();
    for (disk, topic) in own.chain(copies) {
        if topic.ends_with(grapevine_broker::DEAD_SUFFIX) && has_origin(disk)? {
            topics.push(topic);
        }
    }
    topics.sort_unstable();
    topics.dedup();
    Ok(topics)
}

fn has_origin(disk: DirDisk) -> io::Result<bool> {
    let (mut log, _) = Log::open(DryDisk(disk), super::options())?;
    let mut has_origin = false;
    log.read(log.start(), u64::MAX, &mut |record| {
        has_origin = !record.origin.is_empty();
        if has_origin { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(has_origin)
}

fn write_topic(data_path: &DataPath, name: &str) -> io::Result<()> {
    let disk = data_path.topic_dir(name).disk();
    let (journal, found) = Journal::open(disk.clone())?;
    let Found { topic: Some(topic), parts, channels, .. } = found else { return Ok(()) };
    let channels = || channels.iter().filter_map(|(name, it)| Some((&**name, it.state.as_ref()?)));
    for (&id, part) in &parts {
        let dir = data_path.chapter_dir(name, &part.name.to_string());
        if dir.read_state()?.is_none() {
            continue; // only history, which older builds remove
        }
        let ends = channels().filter_map(|(_, state)| Some(state.readings.get(&id)?.known_end));
        let released = part.backlog_from.or(ends.max()).unwrap_or_default();
        let is_paused = topic.is_paused && part.backlog_from.is_some();
        format_1::write(
            &dir.disk(),
            (id, &SavedTopic { is_paused, released, ..topic }),
            channels(),
        )?;
        format_1::sync(&dir.disk())?;
    }
    format_1::write(&disk, (PartId::OWN, &topic), channels())?;
    format_1::sync(&disk)?;
    journal.remove()
}

/// Takes the backlog out of a chapter's state. Older builds would take it for a channel.
fn write_state(dir: &ChapterDir) -> io::Result<()> {
    let Some(mut state) = dir.read_state()?.and_then(|bytes| ChapterState::decode(&bytes)) else {
        return Ok(());
    };
    let Some(released) = state.channels.remove(BACKLOG) else { return Ok(()) };
    let end = Log::open(DryDisk(dir.disk()), super::options())?.0.end();
    state.is_deleted |= state.channels.is_empty() && released.first_missing(0) >= end.seq;
    dir.write_state(&state.encode(), true)
}
