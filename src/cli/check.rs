//! `grapevine check`: finds damage in a data path, says what it costs, and repairs it.

use std::io;
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use grapevine_broker::{FileOptions, Loss, Notice, Settings, StoredTopic, TopicOwner};
use grapevine_clock::Clock;
use grapevine_node::{Contents, Inventory, recover_shared_log};
use grapevine_process::logging;
use grapevine_process::terminal::{self, EXIT_FAILURE};
use grapevine_protocol::TopicName;
use grapevine_storage::{
    CacheBudget, Damage, DataPath, Disk, DryDisk, Fault, Flaw, Journal, Log, LogId, LogOptions,
    Mode, Position, Recovery, SavedPosition, SmallFile, TopicFiles, cut_damage,
};
use grapevine_tools::command_line::{self, Started};
use parking_lot::Mutex;

mod file;
mod replica;
mod small_files;

/// Messages read between two collections of damage. The log remembers only some of it.
const READ_TOGETHER: u64 = 1_000;

/// The ends of findings that cost nothing. The backup of a running node may have such.
const UNACKNOWLEDGED: &str = "; nothing acknowledged";
const FINISHED: &str = ", finished by all channels";

/// Memory for reading, in bytes.
const CACHE_BYTES: u64 = 16 << 20;

#[derive(Clone, Debug, Parser)]
pub(super) struct CheckFlags {
    /// remove damaged records and rewrite damaged journals; back up the data path first
    #[arg(long)]
    repair: bool,
}

/// Checks a data path whose node is stopped. Exit code 1 if something is damaged or unreadable.
/// A file instead of a directory is checked as one that a node reads.
pub(super) fn main(flags: CheckFlags, words: &[String]) -> Started {
    let [path] = words else {
        return Err("name one data path, or a config, policy, auth or key file".to_owned());
    };
    grapevine_config::values::local_path(path)?;
    let file = std::path::Path::new(path);
    let is_file = file.is_file() || !file.exists() && file.extension() == Some("toml".as_ref());
    if is_file && !flags.repair {
        return Ok(file::check(path));
    }
    logging::install("", Arc::default());
    let found = match check(&flags, path) {
        Ok(found) => found,
        Err(why) => return Ok(command_line::ended("check", Err(why))),
    };
    terminal::out(&summary(&flags, found));
    Ok(if found == Found::default() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILURE) })
}

/// The number of findings.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct Found {
    /// In files that only this node has.
    own: usize,
    /// In replicas and small files, which only a running node can repair.
    replicas: usize,
}

fn summary(flags: &CheckFlags, found: Found) -> String {
    let own = match found.own {
        0 if found.replicas > 0 => String::new(),
        0 => "Nothing is damaged.\n".to_owned(),
        count if flags.repair => {
            format!("{count} found and repaired; lost messages cannot be restored.\n")
        }
        count => format!(
            "{count} found: -repair fixes what can be fixed; lost messages are listed until all \
             channels have passed them.\n"
        ),
    };
    match found.replicas {
        0 => own,
        count => format!(
            "{own}{count} found that -repair does not change: start the node, and it fetches \
             what it needs from other nodes.\n"
        ),
    }
}

/// Checks all topics and replicas.
fn check(flags: &CheckFlags, path: &str) -> Result<Found, String> {
    let data_path = DataPath::open(path).map_err(|error| error.to_string())?;
    let failed = |error: io::Error| error.to_string();
    if ["topics", "chapters", "node.id"].iter().all(|name| !data_path.dir().join(name).exists()) {
        return Err(format!("{path} is not the data path of a node"));
    }
    data_path.check_format().map_err(failed)?;
    let redo = data_path.read_shared_log().map_err(failed)?;
    let log_fault = redo.fault();
    if flags.repair {
        recover_shared_log(&data_path).and_then(|_| data_path.mark_format()).map_err(failed)?;
    } else {
        data_path.preview_redo(redo);
    }
    let mut found = small_files::check(&data_path, flags.repair).map_err(failed)?;
    if let Some(fault) = log_fault {
        terminal::out(&format!("{fault}; messages from just before the crash may be missing\n"));
        found.own += 1;
    }
    if data_path.is_backup() {
        for file in Inventory::of(&data_path).map_err(failed)?.missing_files(&data_path) {
            terminal::out(&format!("{file:?}: missing or changed since the backup was made\n"));
            found.own += 1;
        }
    }
    let topics = data_path.topics().map_err(failed)?;
    let topics =
        topics.into_iter().map(|name| (name.clone(), data_path.topic_dir(&name).files(), false));
    let replicas = replicas_in(&data_path).map_err(failed)?.into_iter().map(|(topic, folder)| {
        let disk = data_path.chapter_dir(&topic, &folder).disk();
        let files = TopicFiles { log: disk.clone(), compacted: disk.clone(), journal: disk };
        (format!("{topic} (replica {folder})"), files, true)
    });
    for (name, files, is_replica) in topics.chain(replicas) {
        let findings = match is_replica {
            true => replica::findings(&files.log),
            false => of_topic(&name, &files, flags.repair),
        };
        let findings = findings.map_err(|error| format!("topic {name}: {error}"))?;
        for line in findings.iter() {
            terminal::out(&format!("{name}: {line}\n"));
        }
        *if is_replica { &mut found.replicas } else { &mut found.own } += findings.len();
    }
    let contents = Contents::of(&data_path).map_err(failed)?;
    terminal::out(&format!("The data path has {contents}.\n"));
    Ok(found)
}

/// The topics and folders of the replicas. A start ignores stray files among them too.
fn replicas_in(data_path: &DataPath) -> io::Result<Vec<(String, String)>> {
    let mut all = data_path.chapters()?;
    all.retain(|(topic, folder)| !data_path.chapter_dir(topic, folder).path().is_file());
    Ok(all)
}

/// The findings that cost messages or state. It prints and changes nothing.
pub(super) fn losses(data_path: &DataPath) -> io::Result<Vec<String>> {
    let mut losses = Vec::new();
    for file in SmallFile::ALL {
        if data_path.small_files().fault(file)? == Some(Fault::Lost) {
            losses.push(format!("{}: {}", file.name(), Fault::Lost));
        }
    }
    for name in data_path.topics()? {
        let lines = of_topic(&name, &data_path.topic_dir(&name).files(), false)?;
        losses.extend(lines.iter().map(|line| format!("{name}: {line}")));
    }
    for (topic, folder) in replicas_in(data_path)? {
        let lines = replica::findings(&data_path.chapter_dir(&topic, &folder).disk())?;
        losses.extend(lines.iter().map(|line| format!("{topic} (replica {folder}): {line}")));
    }
    losses.retain(|line| !line.ends_with(UNACKNOWLEDGED) && !line.ends_with(FINISHED));
    Ok(losses)
}

/// Checks the files of a topic, and repairs them if `repairs`. Returns a line for each finding.
fn of_topic<D: Disk>(name: &str, files: &TopicFiles<D>, repairs: bool) -> io::Result<Vec<String>> {
    let mut lines = Vec::new();
    let (_, saved) = Journal::open(DryDisk(files.journal.clone()))?;
    for (log_id, disk) in [(LogId::OWN, &files.log), (LogId::COMPACTED, &files.compacted)] {
        let positions = saved.positions_in(log_id);
        let damage = damage(disk, &positions)?;
        lines.extend(damage.iter().map(describe));
        if repairs {
            // This writes the headers that can be rebuilt. Only files with one can be cut.
            if damage.iter().any(|it| it.offset == 0) {
                Log::open_with_positions(disk.clone(), options(), &positions)?;
            }
            cut_damage(disk, &damage)?;
        }
    }
    // A start finds the rest: unfinished writes, the journal, files that are gone.
    let findings = Findings::default();
    match repairs {
        true => start(name, files.clone(), &findings)?,
        false => {
            let dry = |disk: &D| DryDisk(disk.clone());
            let log = dry(&files.log);
            let side = dry(&files.compacted);
            let files = TopicFiles { log, compacted: side, journal: dry(&files.journal) };
            start(name, files, &findings)?;
        }
    }
    lines.extend(findings.0.into_inner());
    Ok(lines)
}

/// Reads a whole log. Returns its damaged parts, in order.
fn damage<D: Disk>(disk: &D, saved: &[SavedPosition]) -> io::Result<Vec<Damage>> {
    let (mut log, recovery) = Log::open_with_positions(DryDisk(disk.clone()), options(), saved)?;
    let mut all = recovery.damaged;
    let mut from = Position::default();
    loop {
        let mut left = READ_TOGETHER;
        let next = log.read(from, u64::MAX, &mut |_| {
            left -= 1;
            if left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        for part in log.take_damage() {
            // Opening the log has already reported the damage in the last file.
            if !all.contains(&part) {
                all.push(part);
            }
        }
        if left > 0 || next == from {
            break;
        }
        from = next;
    }
    all.sort_by(|a, b| (&a.segment, a.offset).cmp(&(&b.segment, b.offset)));
    Ok(all)
}

/// Loads a topic as a node does, and saves it.
fn start<D: Disk>(name: &str, files: TopicFiles<D>, findings: &Findings) -> io::Result<()> {
    let name = TopicName::new(name).map_err(io::Error::other)?;
    let options = FileOptions { log: options(), compacted: options(), is_fsync: true };
    let settings = Arc::new(Settings::offline());
    let now = Clock::start().now();
    let (topic, _) = StoredTopic::load(name, files, options, settings, now, findings)?;
    topic.lock().keep_finished(); // policies with `retention` are not known here
    let is_saved = topic.save_last(now, findings);
    topic.sync_all(findings)?;
    if is_saved { Ok(()) } else { Err(io::Error::other("cannot write its journal")) }
}

fn options() -> LogOptions {
    let cache = Arc::new(CacheBudget::new(CACHE_BYTES));
    LogOptions { mode: Mode::WriteThrough, segment_bytes_max: u64::MAX, cache }
}

fn describe(damage: &Damage) -> String {
    let Damage { segment, offset, bytes, messages, reason } = damage;
    let messages = grapevine_admin::words::counted(*messages, "message");
    format!("{segment}: {bytes} bytes at {offset} cannot be read ({reason}): {messages}")
}

/// What a start reports, one line each.
#[derive(Default)]
struct Findings(Mutex<Vec<String>>);

impl TopicOwner for Findings {
    fn tell(&self, notice: Notice<'_>) {
        let line = match notice {
            Notice::Opened(Recovery { emptied: Some(file), .. }) => {
                format!("{file}: empty; any messages in it were lost in a power failure")
            }
            Notice::Opened(Recovery { torn_bytes: bytes @ 1.., .. }) => {
                format!("{bytes} bytes of an incomplete write at the end{UNACKNOWLEDGED}")
            }
            Notice::Lost(Loss::File(Flaw { file, reason })) => {
                format!("{file}: {reason}; finished messages may be redelivered")
            }
            Notice::Lost(Loss::Channel { channel, messages }) => {
                format!(
                    "channel {channel}: its state is lost; {messages} messages will be redelivered"
                )
            }
            Notice::Lost(Loss::Topic) => {
                "journal: the topic's state is lost; its next channels get all messages".to_owned()
            }
            Notice::Lost(Loss::Messages(lost)) => {
                format!(
                    "{}: deleted or truncated; {} messages are missing",
                    lost.file, lost.messages
                )
            }
            _ => return,
        };
        self.0.lock().push(line);
    }
}

#[cfg(test)]
mod tests {
    use grapevine_storage::{Batch, CHAPTER_STATE_FILE, Frame, Journal, SavedTopic};

    use super::*;

    #[test]
    fn damage_is_reported_with_its_cost_and_repaired_only_if_asked() {
        let folder = tempfile::tempdir().unwrap();
        let files = DataPath::open(folder.path()).unwrap().topic_dir("t").files();
        let (mut log, _) = Log::open(files.log.clone(), options()).unwrap();
        let mut batch = Batch::new();
        for _ in 0..10 {
            batch.push(&[b'x'; 50], 0);
        }
        log.append(&mut batch, 1 << 16, 1 << 16, 1).unwrap();
        let topic = SavedTopic { high_watermark: log.end(), ..SavedTopic::default() };
        Journal::new(files.journal.clone())
            .rewrite(&Frame { topic, ..Frame::default() }, false)
            .unwrap();
        drop((log, files));
        let flags = |repair| CheckFlags { repair };
        let path = folder.path().to_str().unwrap();
        let own = |own| Found { own, replicas: 0 };
        assert_eq!(check(&flags(false), path), Ok(own(0)));
        let policies = folder.path().join("policies");
        std::fs::write(&policies, b"\0\0").unwrap();
        assert_eq!(check(&flags(false), path), Ok(own(1)), "a node would not start");
        std::fs::remove_file(policies).unwrap();

        let topic = folder.path().join("topics/t.topic");
        let segment = topic.join("00000000000000000000.seg");
        let mut bytes = std::fs::read(&segment).unwrap();
        bytes[80 + 3 * 90 + 45] ^= 1;
        std::fs::write(&segment, &bytes).unwrap();
        let mut journal = std::fs::read(topic.join("journal")).unwrap();
        journal[50] ^= 1;
        std::fs::write(topic.join("journal"), &journal).unwrap();
        assert_eq!(check(&flags(false), path), Ok(own(2)), "a record and a frame");
        assert_eq!(std::fs::read(&segment).unwrap(), bytes, "it was only read");
        assert_eq!(check(&flags(true), path), Ok(own(2)));
        assert!(topic.join("00000000000000000004.seg").exists(), "the good rest");
        assert_eq!(check(&flags(false), path), Ok(own(0)));
        let replica = folder.path().join("chapters/t.topic/00000000000000a1-1-1");
        std::fs::create_dir_all(&replica).unwrap();
        std::fs::write(replica.join(CHAPTER_STATE_FILE), "").unwrap();
        assert_eq!(
            check(&flags(false), path),
            Ok(Found { own: 0, replicas: 1 }),
            "a power cut has emptied the state"
        );
        for path in ["/no/such".into(), topic.display().to_string()] {
            assert!(check(&flags(false), &path).is_err(), "no data path");
        }
    }
}
