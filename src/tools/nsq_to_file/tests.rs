//! Tests of the files that complete runs and killed runs leave.

use std::fs::{self, OpenOptions};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::read::MultiGzDecoder;
use tempfile::TempDir;

use super::archive::{Archive, FileFlags};
use super::datetime::DateTimeFormat;
use super::leftovers::repair_leftovers;
use super::names::NameFlags;
use super::rotation::{Now, Rotation};

struct Folder {
    root: TempDir,
    flags: FileFlags,
}

impl Folder {
    /// Files called `t.log`, or `t-000000.log` and so on with `has_revisions`.
    fn new(has_revisions: bool) -> Self {
        let root = tempfile::tempdir().unwrap();
        let names = NameFlags {
            format: "<TOPIC><REV>.log".to_owned(),
            datetime: DateTimeFormat::new(""),
            host: String::new(),
            pid: 1,
            is_gzip: false,
            has_revisions,
        };
        let flags = FileFlags {
            output: root.path().join("out"),
            work: None,
            names,
            rotation: Rotation::default(),
            gzip: None,
            skip_empty: false,
        };
        Self { root, flags }
    }

    fn with_work() -> Self {
        let mut new = Self::new(true);
        new.flags.work = Some(new.root.path().join("work"));
        new
    }

    fn gzip() -> Self {
        let mut new = Self::new(true);
        new.flags.gzip = Some(6);
        new.flags.names.is_gzip = true;
        new
    }

    fn start(&self) -> Archive {
        repair_leftovers(&self.flags);
        Archive::new(Arc::new(self.flags.clone()), "t").unwrap()
    }

    fn put(&self, path: &str, text: &str) -> PathBuf {
        let path = self.root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    /// Every file with its text, decompressed if necessary.
    fn texts(&self) -> Vec<(String, String)> {
        let mut texts = Vec::new();
        for folder in ["out", "work"] {
            for entry in fs::read_dir(self.root.path().join(folder)).into_iter().flatten() {
                let path = entry.unwrap().path();
                let name = path.strip_prefix(&self.root).unwrap().to_str().unwrap().to_owned();
                texts.push((name, text(&path)));
            }
        }
        texts.sort();
        texts
    }

    #[track_caller]
    fn assert(&self, expected: &[(&str, &str)]) {
        let texts = self.texts();
        let texts: Vec<_> = texts.iter().map(|(name, text)| (&name[..], &text[..])).collect();
        assert_eq!(texts, expected);
    }
}

fn text(path: &Path) -> String {
    let mut text = String::new();
    let bytes = fs::read(path).unwrap();
    if path.extension().is_some_and(|extension| extension == "gz") {
        MultiGzDecoder::new(&bytes[..]).read_to_string(&mut text).unwrap();
    } else {
        text = String::from_utf8(bytes).unwrap();
    }
    text
}

fn add(archive: &mut Archive, bodies: &[&str]) {
    let bodies = bodies.iter().map(|body| body.as_bytes());
    archive.add(bodies, &Now::read()).unwrap();
}

fn add_and_sync(archive: &mut Archive, bodies: &[&str]) {
    add(archive, bodies);
    assert!(archive.sync().unwrap(), "all is on the device");
}

/// Ends a run as a kill during a write does: only `torn`, the first part, was written.
fn kill(archive: Archive, path: &Path, torn: &[u8]) {
    drop(archive);
    let len = fs::metadata(path).unwrap().len();
    let mark = format!("{len} {}", len + torn.len() as u64 + 1);
    let mut file = OpenOptions::new().append(true).open(path).unwrap();
    assert!(super::attribute::set(&file, mark.as_bytes(), false), "the run has left a mark");
    file.write_all(torn).unwrap();
}

#[test]
fn records_are_lines_behind_those_of_earlier_runs() {
    let folder = Folder::new(false);
    for bodies in [["a", "b"], ["c\n", ""]] {
        let mut archive = folder.start();
        add_and_sync(&mut archive, &bodies);
        archive.close().unwrap();
    }
    folder.assert(&[("out/t.log", "a\nb\nc\n\n\n")]);
}

#[test]
fn a_file_grows_until_it_is_larger_than_allowed() {
    let mut folder = Folder::new(true);
    folder.flags.rotation.size = Some(10);
    folder.put("out/t-000000.log", "longer than that\n");
    folder.put("out/t-000001.log", "short\n");
    add_and_sync(&mut folder.start(), &["1234", "5", "next", "123456", "last"]);
    folder.assert(&[
        ("out/t-000000.log", "longer than that\n"),
        ("out/t-000001.log", "short\n1234\n"),
        ("out/t-000002.log", "5\nnext\n123456\n"),
        ("out/t-000003.log", "last\n"),
    ]);
}

#[test]
#[cfg_attr(target_os = "freebsd", ignore = "needs extended attributes")]
fn a_torn_record_is_cut_off_and_whole_ones_stay() {
    let folder = Folder::new(false);
    let mut archive = folder.start();
    add_and_sync(&mut archive, &["whole"]);
    kill(archive, &folder.flags.output.join("t.log"), b"a record with\na newline");
    add_and_sync(&mut folder.start(), &["next"]);
    folder.assert(&[("out/t.log", "whole\nnext\n")]);
}

#[test]
#[cfg_attr(target_os = "freebsd", ignore = "needs extended attributes")]
fn a_torn_file_is_repaired_even_if_nothing_is_added_to_it() {
    let folder = Folder::gzip();
    let mut archive = folder.start();
    add_and_sync(&mut archive, &["one"]);
    add_and_sync(&mut archive, &["two"]);
    kill(archive, &folder.flags.output.join("t-000000.log.gz"), &[0x1f, 0x8b, 8]);
    let mut archive = folder.start();
    folder.assert(&[("out/t-000000.log.gz", "one\ntwo\n")]);
    add_and_sync(&mut archive, &["three"]);
    folder.assert(&[("out/t-000000.log.gz", "one\ntwo\n"), ("out/t-000001.log.gz", "three\n")]);
}

#[test]
fn a_compressed_file_without_records_can_be_unpacked() {
    let folder = Folder::gzip();
    let mut archive = folder.start();
    archive.tick(&Now::read()).unwrap();
    drop(archive);
    folder.start();
    let path = folder.flags.output.join("t-000000.log.gz");
    assert_eq!((fs::metadata(&path).unwrap().len() > 0, text(&path)), (true, String::new()));
}

#[test]
fn an_unfinished_line_of_unknown_origin_stays_a_line_of_its_own() {
    let folder = Folder::new(false);
    folder.put("out/t.log", "somebody else's");
    add_and_sync(&mut folder.start(), &["next"]);
    folder.assert(&[("out/t.log", "somebody else's\nnext\n")]);
}

#[test]
fn a_run_repairs_no_file_that_another_writes_to() {
    let folder = Folder::new(false);
    let mut one = folder.start();
    let mut other = folder.start();
    add(&mut one, &["a"]);
    add(&mut other, &["b"]);
    add_and_sync(&mut one, &["c"]);
    add_and_sync(&mut other, &["d"]);
    drop((one, other));
    add_and_sync(&mut folder.start(), &["e"]);
    folder.assert(&[("out/t.log", "a\nb\nc\nd\ne\n")]);
}

#[test]
fn a_finished_file_moves_to_the_output_folder_and_replaces_none() {
    let folder = Folder::with_work();
    let mut archive = folder.start();
    add_and_sync(&mut archive, &["mine"]);
    folder.put("out/t-000000.log", "precious");
    archive.close().unwrap();
    archive.close().unwrap();
    add_and_sync(&mut archive, &["more"]);
    folder.assert(&[
        ("out/t-000000.log", "precious"),
        ("out/t-000001.log", "mine\n"),
        ("work/t-000002.log", "more\n"),
    ]);
}

#[test]
#[cfg_attr(target_os = "freebsd", ignore = "needs extended attributes")]
fn what_a_killed_run_left_in_the_work_folder_is_handed_over() {
    let folder = Folder::with_work();
    let mut archive = folder.start();
    add_and_sync(&mut archive, &["whole"]);
    kill(archive, &folder.root.path().join("work/t-000000.log"), b"torn");
    let other = folder.put("work/other-000000.log", "of another topic\n");
    folder.start();
    folder.assert(&[
        ("out/t-000000.log", "whole\n"),
        ("work/other-000000.log", "of another topic\n"),
    ]);

    // Killed between the two steps of a move: the file has both names.
    fs::remove_file(other).unwrap();
    let work = folder.root.path().join("work/t-000000.log");
    fs::hard_link(folder.flags.output.join("t-000000.log"), work).unwrap();
    folder.start();
    folder.assert(&[("out/t-000000.log", "whole\n")]);
}

#[test]
fn a_work_folder_that_is_the_output_folder_by_another_name_loses_nothing() {
    let folder = Folder::with_work();
    fs::create_dir(&folder.flags.output).unwrap();
    std::os::unix::fs::symlink(&folder.flags.output, folder.root.path().join("work")).unwrap();
    let mut archive = folder.start();
    add_and_sync(&mut archive, &["kept"]);
    archive.close().unwrap();
    assert_eq!(text(&folder.flags.output.join("t-000000.log")), "kept\n");
}

#[test]
fn records_of_a_file_that_was_deleted_are_not_kept() {
    let folder = Folder::new(false);
    let mut archive = folder.start();
    add(&mut archive, &["gone"]);
    fs::remove_file(folder.flags.output.join("t.log")).unwrap();
    assert!(!archive.sync().unwrap(), "they must come again");
    add_and_sync(&mut archive, &["gone", "next"]);
    folder.assert(&[("out/t.log", "gone\nnext\n")]);
}

#[test]
fn each_time_has_its_file_unless_empty_ones_are_skipped() {
    let mut folder = Folder::new(false);
    folder.flags.skip_empty = true;
    folder.start().tick(&Now::read()).unwrap();
    folder.assert(&[]);
    folder.flags.skip_empty = false;
    folder.start().tick(&Now::read()).unwrap();
    folder.assert(&[("out/t.log", "")]);
}

#[test]
fn an_error_names_the_file_and_the_cause() {
    let folder = Folder::new(false);
    let file = folder.put("out", "not a folder");
    let error = folder.start().add([&b"x"[..]], &Now::read()).unwrap_err().to_string();
    assert!(error.contains(file.to_str().unwrap()) && error.contains("xists"), "{error}");
}
