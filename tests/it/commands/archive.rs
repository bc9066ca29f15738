//! `nsq_to_file` and `nsq_tail`: every finished message is in a file or was printed.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use flate2::read::MultiGzDecoder;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::{Nsqd, Running, command_of, eventually, run_to_exit, set_policy};

const MESSAGES: usize = 10_000;

fn tool(name: &str, node: &Nsqd, flags: &[&str]) -> Command {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.args([name, "-topic=t", &format!("-nsqd-tcp-address={}", node.tcp())]).args(flags);
    command
}

/// The body of a message. Some are longer than a page, because a kill can tear only those.
fn record(number: usize) -> String {
    format!(
        "{number} {}",
        "x".repeat(if number.is_multiple_of(20) { 10_000 } else { number % 100 })
    )
}

fn publish_all(node: &Nsqd) {
    for start in (0..MESSAGES).step_by(1000) {
        let lines: Vec<String> = (start..start + 1000).map(record).collect();
        node.post_ok("/mpub?topic=t", lines.join("\n").as_bytes());
    }
}

/// Bytes of all files below `folder`.
fn size(folder: &Path) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// The numbers of the records in all files. Panics if a record is torn.
fn read(folder: &Path) -> BTreeSet<usize> {
    let mut numbers = BTreeSet::new();
    for file in fs::read_dir(folder).expect("the folder is there") {
        let path = file.expect("an entry").path();
        let mut text = String::new();
        let bytes = fs::read(&path).expect("a file");
        if path.extension().is_some_and(|extension| extension == "gz") {
            MultiGzDecoder::new(&bytes[..]).read_to_string(&mut text).expect("whole members");
        } else {
            text = String::from_utf8(bytes).expect("text");
        }
        assert!(text.is_empty() || text.ends_with('\n'), "{} ends in a record", path.display());
        for line in text.lines() {
            let number = line.split(' ').next().and_then(|number| number.parse().ok());
            let number = number.unwrap_or_else(|| panic!("a torn record: {line:.80}"));
            assert_eq!(line, record(number), "a torn record");
            numbers.insert(number);
        }
    }
    numbers
}

#[track_caller]
fn archive_and_kill(flags: &[&str]) {
    let node = Nsqd::start(&[]);
    // Without a policy, the messages of the third kill would wait for a minute.
    set_policy(&node, "channel = \"*\"\nbackoff = [\"1ms\"]");
    let folder = TempDir::new().expect("temporary folder");
    node.create_channel("t", "nsq_to_file");
    publish_all(&node);
    let out = folder.path().join("out");
    let work = folder.path().join("work");
    let start = || -> Child {
        let mut command = tool("nsq_to_file", &node, flags);
        command.arg(format!("-output-dir={}", out.display()));
        command.args(["-sync-interval=50ms", "-consumer-opt=msg_timeout,1s"]);
        if flags.contains(&"-rotate-size=100000") {
            command.arg(format!("-work-dir={}", work.display()));
        }
        command.stderr(Stdio::null()).spawn().expect("the program starts")
    };
    for _ in 0..5 {
        let before = size(&out) + size(&work);
        let mut run = start();
        eventually("it writes", || size(&out) + size(&work) > before);
        run.kill().expect("killed");
        run.wait().expect("reaped");
    }
    let mut last = start();
    // How long all messages take depends on the machine. Each further one must come soon.
    let depth = || node.channel_stats("t", "nsq_to_file")["depth"].as_u64().expect("a number");
    let mut left = depth();
    while left > 0 {
        eventually("it takes more", || depth() < left);
        left = depth();
    }
    node.wait_for_stat("t", "nsq_to_file", "in_flight_count", 0);
    kill_process(Pid::from_child(&last), Signal::TERM).expect("SIGTERM sent");
    assert!(last.wait().expect("reaped").success());
    assert_eq!(read(&out), (0..MESSAGES).collect());
    assert_eq!(fs::read_dir(&work).map_or(0, Iterator::count), 0, "nothing is left to hand over");
}

#[test]
fn an_archive_that_is_killed_again_and_again_is_complete_and_whole() {
    archive_and_kill(&[]);
}

#[test]
fn so_is_one_that_is_compressed_and_handed_over() {
    archive_and_kill(&["-gzip", "-rotate-size=100000"]);
}

#[test]
fn a_tail_finishes_what_it_shows_and_gives_back_the_rest() {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    node.post_ok("/mpub?topic=t", b"a\nb\nc\nd\ne\nf");
    let shown = run_to_exit(tool("nsq_tail", &node, &["-channel=c", "-n=4", "-print-topic"]));
    assert_eq!((shown.code, shown.stdout.lines().count()), (Some(0), 4), "{}", shown.stderr);
    assert!(shown.stdout.lines().all(|line| line.starts_with("t | ")), "{}", shown.stdout);
    node.wait_for_stat("t", "c", "depth", 2);
    node.wait_for_stat("t", "c", "in_flight_count", 0);
}

#[test]
fn an_ordered_channel_is_archived_without_waiting_for_the_sync_interval() {
    let node = Nsqd::start(&[]);
    set_policy(&node, "channel = \"*\"\nin_order = true");
    node.create_channel("t", "nsq_to_file");
    node.post_ok("/mpub?topic=t", "x\n".repeat(100).as_bytes());
    let folder = TempDir::new().expect("temporary folder");
    let output = format!("-output-dir={}", folder.path().display());
    let _archiver = Running::start(tool("nsq_to_file", &node, &[&output]));
    node.wait_for_stat("t", "nsq_to_file", "depth", 0);
    node.wait_for_stat("t", "nsq_to_file", "in_flight_count", 0);
}
