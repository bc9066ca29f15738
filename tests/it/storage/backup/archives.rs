//! Backups that are fetched as archives, and restored from them.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{REPLICAS, cluster, publish, take_all};
use crate::support::{Nsqd, Outcome, assert_says, command_of, run_to_exit, tool};

/// Backs up all nodes into `folder`. Returns the archive of each.
pub(super) fn fetch(nodes: &[Nsqd], folder: &Path) -> Vec<PathBuf> {
    let line = format!("backup -json -remove -output \"{}\"", folder.display());
    let (code, said) = tool(&nodes[0], &line);
    assert!(code == Some(0) && said.contains(": fetched "), "{said}");
    let done: Value = serde_json::from_str(said.lines().next().expect("a line")).expect("JSON");
    nodes.iter().map(|node| done[node.http()]["archive"].as_str().expect("a path").into()).collect()
}

pub(super) fn restore(archive: &Path, node: &Nsqd, flags: &[&str]) -> Outcome {
    let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
    command.arg("restore").args(flags).arg(archive).arg(node.data_path());
    run_to_exit(command)
}

#[test]
fn a_cluster_is_restored_from_its_archives() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = &mut cluster(&REPLICAS).nodes;
    let bodies = Vec::from_iter(nodes.iter().flat_map(|node| publish(node, &node.http(), 100)));
    let archives = fetch(nodes, folder.path());
    assert_eq!(nodes[0].get("/backup").status, 404);
    assert_says(&nodes[0], "delete -yes t", 0, "");

    assert!(restore(&archives[0], &nodes[0], &["-replace"]).stderr.contains("stop its node"));
    nodes.iter_mut().for_each(Nsqd::kill);
    assert!(restore(&archives[0], &nodes[0], &[]).stderr.contains("is not empty"));
    let stranger = Nsqd::prepare(&[]);
    fs::create_dir_all(stranger.data_path().join("photos")).unwrap();
    let refused = restore(&archives[0], &stranger, &["-replace", "-discard"]);
    assert!(refused.stderr.contains("leave out -discard"), "{refused:?}");
    for (node, archive) in nodes.iter_mut().zip(&archives) {
        let restored = restore(archive, node, &["-replace"]);
        assert!(restored.stdout.contains("before-restore.1"), "{restored:?}");
        node.launch();
    }
    take_all(nodes, bodies);
}

#[test]
fn an_archive_of_several_pieces_passes_pipes_and_a_damaged_one_changes_nothing() {
    let mut node = Nsqd::start(&[]);
    for _ in 0..9 {
        node.post_ok("/pub?topic=t", &vec![b'x'; 1_000_000]);
    }
    assert_says(&node, "backup -existing", 1, "it has no backup");
    let mut backup = command_of(env!("CARGO_BIN_EXE_grapevine"));
    backup.args(["backup", "-output=-", "-nsqd-http-address", &node.http()]);
    let archive = backup.output().unwrap().stdout;
    node.post_ok("/pub?topic=t", b"later");
    node.kill();

    let file = tempfile::NamedTempFile::new().unwrap();
    let restore_piped = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        let mut command = command_of(env!("CARGO_BIN_EXE_grapevine"));
        command.args(["restore", "-replace", "-"]).arg(node.data_path());
        let output = command.stdin(file.reopen().unwrap()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert!(restore_piped(&archive[..5_000_000]).contains("incomplete"));
    assert!(!node.data_path().join("before-restore.1").exists());
    assert!(restore_piped(&archive).contains("with 9 messages"));
}

#[test]
fn a_download_does_not_go_on_in_the_next_backup() {
    let node = Nsqd::start(&[]);
    node.post_ok("/backup", b"");
    let id = node.get("/backup/files").json()["id"].take();
    let piece = format!("/backup/data?offset=0&id={}", id.as_str().unwrap());
    assert_eq!(node.get(&piece).status, 200);
    node.post_ok("/backup", b"");
    assert_eq!(node.get(&piece).status, 409);
}

#[test]
fn a_folder_with_a_missing_shortened_or_changed_file_replaces_nothing() {
    let node = Nsqd::start(&[]);
    node.create_channel("t", "c");
    publish(&node, "job", 100);
    node.post_ok("/backup", b"");
    let backup = node.data_path().join("backup");
    let target = Nsqd::prepare(&[]);
    assert!(restore(&backup, &target, &[]).stdout.contains("with 100 messages"));

    let mut files =
        fs::read_dir(backup.join("topics/t.topic")).unwrap().map(|it| it.unwrap().path());
    let segment = files.find(|it| it.extension().is_some_and(|it| it == "seg")).unwrap();
    let bytes = fs::read(&segment).unwrap();
    let mut changed = bytes.clone();
    changed[bytes.len() / 2] ^= 1;
    for content in [Some(&changed[..]), Some(&bytes[..bytes.len() - 1]), None] {
        fs::remove_file(&segment).unwrap();
        content.inspect(|content| fs::write(&segment, content).unwrap());
        let refused = restore(&backup, &target, &["-replace", "-discard"]);
        assert!(refused.code == Some(1) && refused.stderr.contains("incomplete"), "{refused:?}");
        let kept = target.data_path().join(segment.strip_prefix(&backup).unwrap());
        assert_eq!(fs::read(kept).unwrap(), bytes);
    }
}

#[test]
fn a_key_beside_the_data_is_neither_archived_nor_discarded() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = [Nsqd::start(&[])];
    let key = nodes[0].data_path().join("node.key");
    fs::write(&key, "PRIVATE KEY").unwrap();
    for (output, why) in [("s3://bucket/monday", "is a URL"), ("~/backups", "$HOME")] {
        assert_says(&nodes[0], &format!("backup -output={output}"), 2, why);
    }
    let archive = fetch(&nodes, folder.path()).remove(0);
    assert!(!String::from_utf8_lossy(&fs::read(&archive).unwrap()).contains("PRIVATE KEY"));
    nodes[0].kill();
    assert_eq!(restore(&archive, &nodes[0], &["-replace", "-discard"]).code, Some(0));
    assert!(key.exists());
    fs::write(&archive, b"\xfd7zXZ\0").unwrap();
    assert!(restore(&archive, &nodes[0], &["-replace"]).stderr.contains("xzcat"));
}
