use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::MemoryDisk;

fn files() -> (SmallFiles<MemoryDisk>, MemoryDisk) {
    let disk = MemoryDisk::new();
    (SmallFiles::new(disk.clone(), "data"), disk)
}

/// What the next process would read.
fn stored(disk: &MemoryDisk, file: SmallFile) -> Option<String> {
    let bytes = SmallFiles::new(disk.clone(), "data").read(file).unwrap()?;
    Some(String::from_utf8(bytes).unwrap())
}

#[test]
fn the_files_have_the_names_and_the_copies_that_dd3dc62_expects() {
    let (files, disk) = files();
    for (index, file) in SmallFile::ALL.into_iter().enumerate() {
        assert_eq!(file as usize, index);
        files.save(file, "x", false);
        assert_eq!(disk.read(file.name()).unwrap().unwrap(), b"x");
    }
    assert_eq!(
        disk.list().unwrap().join(" "),
        "absences absences.checked clock-steps cluster-changes cluster-changes.checked \
         cluster-pauses cluster-pauses.checked cluster.id cluster.id.checked disk-check drain \
         dropped-records dropped-records.checked \
         expected-nodes expected-nodes.checked gossip.address \
         gossip.epoch gossip.names gossip.names.checked \
         gossip.peers homes homes.checked id-pointers last-alive member-since node.id \
         pauses-and-deletions \
         pauses-and-deletions.checked policies policies.checked policies.file \
         policies.file.checked recent-settings recent-settings.checked remaining-nodes \
         replicas-of-topics replicas-of-topics.checked scrub-position separate-cluster \
         settings-horizon settings-horizon.checked starts stopped-nodes \
         stopped-nodes.checked"
    );
}

#[test]
fn the_newest_content_of_failed_writes_is_on_the_disk_once_there_is_space() {
    for file in SmallFile::ALL {
        let (files, disk) = files();
        files.save(file, "1", true);
        disk.set_free_space(Some(0));
        files.save(file, "22", true);
        files.save(file, "333", true);
        files.retry();
        assert_eq!(stored(&disk, file).unwrap(), "1");
        assert_eq!(files.read(file).unwrap().unwrap(), b"333");
        disk.set_free_space(None);
        files.retry();
        disk.crash(&mut |_| 0);
        assert_eq!(stored(&disk, file).unwrap(), "333", "{file:?}");
    }
}

#[test]
fn a_retry_does_not_undo_a_later_write_or_removal() {
    let (files, disk) = files();
    disk.set_free_space(Some(0));
    files.save(SmallFile::Drain, "old", true);
    files.save(SmallFile::Starts, "old", true);
    files.remove(SmallFile::Starts);
    disk.set_free_space(None);
    files.save(SmallFile::Drain, "new", true);
    files.retry();
    assert_eq!(stored(&disk, SmallFile::Drain).unwrap(), "new");
    assert_eq!(stored(&disk, SmallFile::Starts), None);
}

#[test]
fn retries_on_another_thread_never_bring_older_content_back() {
    let (files, disk) = files();
    let is_done = AtomicBool::new(false);
    disk.set_bad_syncs(true);
    let mut found = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                files.retry();
            }
        });
        for number in 0..2_000 {
            files.save(SmallFile::Drain, format!("{number:04}"), true);
            found.push(stored(&disk, SmallFile::Drain));
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert!(found.is_sorted());
    disk.set_bad_syncs(false);
    files.retry();
    assert_eq!(stored(&disk, SmallFile::Drain).unwrap(), "1999");
}

#[test]
fn a_flush_fails_until_the_disk_has_the_content() {
    let (files, disk) = files();
    disk.set_free_space(Some(0));
    assert!(files.stage(SmallFile::NodeId, "1", true));
    for _ in 0..2 {
        let error = files.try_flush(SmallFile::NodeId).unwrap_err();
        assert!(is_disk_full(&error) && error.to_string().starts_with("data/node.id: "));
    }
    assert!(!files.stage(SmallFile::NodeId, "2", true));
    disk.set_free_space(None);
    files.try_flush(SmallFile::NodeId).unwrap();
    assert_eq!(stored(&disk, SmallFile::NodeId).unwrap(), "2");
}

#[test]
fn a_full_disk_takes_a_new_epoch() {
    let (files, disk) = files();
    files.save(SmallFile::GossipEpoch, "no number\n", true);
    disk.set_free_space(Some(0));
    files.stage(SmallFile::GossipEpoch, "+17\n", true);
    files.try_flush(SmallFile::GossipEpoch).unwrap();
    assert_eq!(stored(&disk, SmallFile::GossipEpoch).unwrap(), "+17\n");
}

#[test]
fn a_lost_file_is_not_taken_for_an_absent_one() {
    for file in SmallFile::ALL.into_iter().filter(|file| file.has_checksum()) {
        let (files, disk) = files();
        assert_eq!(files.read_shared(file).unwrap(), SharedText::Intact(String::new()));
        files.save(file, "content", true);
        for name in disk.list().unwrap() {
            disk.damage(&name, Vec::clear);
        }
        assert!(files.read(file).is_err());
        assert_eq!(files.read_shared(file).unwrap(), SharedText::Lost);
        assert_eq!(files.fault(file).unwrap(), Some(Fault::Lost));
        files.save(file, "fetched", true);
        assert_eq!(stored(&disk, file).unwrap(), "fetched");
    }
}
