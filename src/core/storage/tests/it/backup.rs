//! A backup has the files of one moment, whatever happens to them later.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use grapevine_storage::{BackupError, DataPath, Disk as _, ForEachFolder, SmallFile};
use tempfile::TempDir;

const IN_TURN: ForEachFolder = |folders, work| folders.iter().for_each(work);

const FIRST: &str = "00000000000000000000.seg";
const LAST: &str = "00000000000000000009.seg";

/// A data path whose topic `t` has two segments and a journal.
fn data_path() -> (TempDir, DataPath) {
    let folder = tempfile::tempdir().expect("a folder");
    let data_path = DataPath::open(folder.path()).expect("a data path");
    for name in [FIRST, LAST, "journal"] {
        data_path.topic_dir("t").disk().append(name, 0, b"old").expect("written");
    }
    (folder, data_path)
}

/// Makes a backup, and calls `meanwhile` right after its moment.
fn back_up(data_path: &DataPath, meanwhile: impl FnOnce()) -> PathBuf {
    let backup = data_path.begin_backup().expect("begun");
    backup.fix_moment();
    meanwhile();
    backup.write(&["left-out"]).expect("written");
    backup.finish(b"{}", IN_TURN).expect("finished");
    data_path.backup_dir()
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a folder").flatten();
    let mut names = Vec::from_iter(entries.map(|it| it.file_name().to_string_lossy().into_owned()));
    names.sort();
    names
}

#[track_caller]
fn assert_unchanged(backup: &Path) {
    let topic = backup.join("topics/t.topic");
    for name in [FIRST, LAST, "journal"] {
        assert_eq!(fs::read(topic.join(name)).expect("a file"), b"old", "{name}");
    }
}

#[test]
fn only_closed_segments_are_shared_and_no_backup_holds_another() {
    let (folder, data_path) = data_path();
    for name in ["node.id", "reserve", "left-out", "policies.1.tmp"] {
        fs::write(folder.path().join(name), "x").unwrap();
    }
    data_path.mark_format().unwrap();
    back_up(&data_path, || ());
    let backup = back_up(&data_path, || ());
    assert_eq!(names(&backup), ["backup.json", "format", "node.id", "topics"]);
    let topic = backup.join("topics/t.topic");
    let links = Vec::from_iter(names(&topic).iter().map(|it| topic.join(it).metadata().unwrap()));
    assert_eq!(Vec::from_iter(links.iter().map(|it| it.nlink())), [2, 1, 1]);
    assert!(
        data_path.remove_backup(IN_TURN).unwrap() && !data_path.remove_backup(IN_TURN).unwrap()
    );
    assert!(!names(folder.path()).iter().any(|name| name.starts_with("backup")));
}

#[test]
fn no_change_after_the_moment_is_in_the_backup() {
    let changes: [fn(&DataPath) -> std::io::Result<()>; 9] = [
        |it| it.topic_dir("t").disk().append(LAST, 3, b"new"),
        |it| it.topic_dir("t").disk().append("journal", 0, b"new"),
        |it| it.topic_dir("t").disk().overwrite(LAST, 5, b"new"),
        |it| it.topic_dir("t").disk().truncate(FIRST, 1),
        |it| it.topic_dir("t").disk().replace("journal", b"new", false),
        |it| it.topic_dir("t").disk().rename("journal", "journal.old"),
        |it| it.topic_dir("t").disk().remove(FIRST),
        |it| it.topic_dir("t").files().compacted.append(FIRST, 0, b"new"),
        |it| it.topic_dir("t").remove_all(false),
    ];
    for change in changes {
        let (_folder, data_path) = data_path();
        let chapter = data_path.chapter_dir("t", "a-1-1");
        chapter.write_state(b"old", false).unwrap();
        fs::write(chapter.path().with_file_name("stray"), "").unwrap();
        let backup = back_up(&data_path, || {
            change(&data_path).unwrap();
            chapter.remove_all(false).unwrap();
            data_path.topic_dir("new").disk().append(FIRST, 0, b"new").unwrap();
        });
        assert_unchanged(&backup);
        assert_eq!(names(&backup.join("topics")), ["t.topic"]);
        assert_eq!(names(&backup.join("topics/t.topic")).len(), 3);
        assert_eq!(fs::read(backup.join("chapters/t.topic/a-1-1/chapter.state")).unwrap(), b"old");
    }
}

#[test]
fn later_records_in_preallocated_space_are_not_in_the_backup() {
    let (_folder, data_path) = data_path();
    let disk = data_path.topic_dir("t").disk();
    disk.preallocate(LAST, 4096).unwrap();
    let backup = back_up(&data_path, || {
        disk.append(LAST, 3, b"new").unwrap();
        disk.truncate(LAST, 6).unwrap();
    });
    let copy = fs::read(backup.join("topics/t.topic").join(LAST)).unwrap();
    assert_eq!(copy, [&b"old"[..], &[0; 4093]].concat());
}

#[test]
fn neither_a_node_nor_one_on_its_backup_changes_the_files_of_the_other() {
    let change = |data_path: &DataPath| {
        let disk = data_path.topic_dir("t").disk();
        disk.truncate(FIRST, 2).unwrap();
        disk.append(FIRST, 2, b"new").unwrap();
        assert_eq!(disk.read(FIRST).unwrap().unwrap(), b"olnew");
    };
    let (_folder, original) = data_path();
    let backup = back_up(&original, || ());
    change(&original);
    assert_unchanged(&backup);

    let (folder, original) = data_path();
    change(&DataPath::open(back_up(&original, || ())).unwrap());
    assert_unchanged(folder.path());
}

#[test]
fn a_message_that_moves_between_folders_is_always_in_one() {
    let (_folder, data_path) = data_path();
    let disks = Vec::from_iter((0..20).map(|it| data_path.topic_dir(&format!("t{it}")).disk()));
    for disk in &disks {
        disk.append("journal", 0, b"x").unwrap();
    }
    disks[0].append(FIRST, 0, b"message").unwrap();
    let is_over = AtomicBool::new(false);
    let copies = std::thread::scope(|scope| {
        scope.spawn(|| {
            let steps = disks.iter().cycle().zip(disks.iter().cycle().skip(1));
            for (from, to) in steps.take_while(|_| !is_over.load(Ordering::Relaxed)) {
                to.append(FIRST, 0, b"message").unwrap();
                from.remove(FIRST).unwrap();
            }
        });
        let copies = Vec::from_iter((0..50).map(|_| {
            let backup = data_path.begin_backup().ok()?;
            backup.fix_moment();
            let topics = backup.write(&[]).ok()?.join("topics");
            let has_it = |it: &usize| topics.join(format!("t{it}.topic/{FIRST}")).exists();
            Some((0..disks.len()).filter(has_it).count())
        }));
        is_over.store(true, Ordering::Relaxed);
        copies
    });
    assert!(copies.iter().all(|it| matches!(it, Some(1 | 2))), "{copies:?}");
}

#[test]
fn a_backup_that_fails_or_is_cut_short_leaves_the_last_one() {
    let (folder, data_path) = data_path();
    let last = back_up(&data_path, || ());
    let failing = data_path.begin_backup().unwrap();
    assert!(matches!(data_path.begin_backup(), Err(BackupError::Busy)));
    failing.fix_moment();
    data_path.topic_dir("t").disk().truncate(LAST, 1).unwrap();
    assert!(failing.write(&[]).unwrap_err().to_string().contains("truncated meanwhile"));
    drop(failing);
    assert_eq!(names(folder.path()), ["backup", "topics"]);

    // A crash between the two renames.
    fs::rename(&last, folder.path().join("backup.old.tmp")).unwrap();
    fs::create_dir(folder.path().join("backup.new.tmp")).unwrap();
    data_path.clean_up_backups().unwrap();
    assert_eq!(names(folder.path()), ["backup", "topics"]);
    assert_unchanged(&last);
}

#[test]
fn a_backup_on_which_a_node_runs_or_has_run_is_not_replaced() {
    let (_folder, data_path) = data_path();
    let restored = DataPath::open(back_up(&data_path, || ())).unwrap();
    assert!(matches!(data_path.begin_backup(), Err(BackupError::InUse(_))));
    restored.clean_up_backups().unwrap();
    drop(restored);
    assert!(matches!(data_path.begin_backup(), Err(BackupError::Foreign(_))));
    assert!(matches!(data_path.remove_backup(IN_TURN), Err(BackupError::Foreign(_))));
    assert_unchanged(&data_path.backup_dir());
}

#[test]
fn a_small_file_that_is_being_replaced_is_whole_in_the_backup() {
    let (folder, data_path) = data_path();
    let file = SmallFile::GossipNames;
    data_path.small_files().save(file, "old\n", true);
    data_path.small_files().save(file, "new\n", true);
    // The copy with the checksum is replaced first.
    fs::write(folder.path().join(file.name()), "old\n").unwrap();
    let backup = DataPath::open(back_up(&data_path, || ())).unwrap();
    assert_eq!(backup.small_files().fault(file).unwrap(), None);
    assert_eq!(fs::read(backup.dir().join(file.name())).unwrap(), b"new\n");
}
