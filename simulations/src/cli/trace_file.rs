//! Trace files: one JSON object for each event of a run, with the fields in a fixed order.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use super::answer::at;
use crate::case::COMMIT;
use crate::packed::{Packer, Unpacker};
use crate::plan::{self, Plan};
use crate::trace::{Record, Recorder};

/// Maximum size of the plan in a trace. A plan of 1000 nodes has about 100 KB.
const PLAN_BYTES_MAX: u64 = 16 << 20;

/// A recorder that writes each event to a file.
pub(super) struct TraceFile {
    path: PathBuf,
    file: Box<dyn io::Write>,
    /// The first error. Nothing is written after it.
    error: Option<io::Error>,
}

impl TraceFile {
    /// Creates the file and writes the plan first. `.zst` at the end of the name: compressed.
    pub(super) fn create(path: &Path, plan: &Plan) -> Result<Self, String> {
        let file = BufWriter::new(File::create(path).map_err(at(path))?);
        let file: Box<dyn io::Write> =
            if is_packed(path) { Box::new(Packer::new(file)) } else { Box::new(file) };
        let mut created = Self { path: path.to_owned(), file, error: None };
        created.line(&json!({ "k": "run", "commit": COMMIT, "plan": plan }));
        Ok(created)
    }

    fn line(&mut self, value: &Value) {
        if self.error.is_none() {
            self.error = self.file.write_all((value.to_string() + "\n").as_bytes()).err();
        }
    }

    /// Writes the buffered rest. Returns the first error of all writes.
    pub(super) fn finish(mut self) -> Result<(), String> {
        self.error.map_or_else(|| self.file.flush(), Err).map_err(at(&self.path))
    }
}

impl Recorder for TraceFile {
    fn record(&mut self, record: &Record) {
        self.line(&object(record));
    }
}

fn is_packed(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "zst")
}

/// Whether a file's name is that of a trace.
pub(super) fn is_name(path: &Path) -> bool {
    let name = path.to_string_lossy();
    name.ends_with(".jsonl") || name.ends_with(".jsonl.zst")
}

/// The run that a trace describes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Head {
    /// The plan that was executed.
    pub(super) plan: Plan,
    /// Commit of the program that wrote the trace.
    pub(super) commit: String,
    /// Hash of the last event. `None` if the file is cut off.
    pub(super) last: Option<String>,
}

/// Reads the plan, the commit and the last hash of a trace.
pub(super) fn read(path: &Path) -> Result<Head, String> {
    let file = File::open(path).map_err(at(path))?;
    let reader: Box<dyn io::Read> = if is_packed(path) {
        Box::new(Unpacker::new(BufReader::new(file)).map_err(at(path))?)
    } else {
        Box::new(file)
    };
    let mut reader = BufReader::new(reader);
    let mut line = String::new();
    (&mut reader).take(PLAN_BYTES_MAX).read_line(&mut line).map_err(at(path))?;
    let value: Value = serde_json::from_str(&line).map_err(at(path))?;
    let plan = value.get("plan").cloned().unwrap_or_default();
    let plan: Plan =
        serde_json::from_value(plan).map_err(|_| at(path)("it does not begin with a plan"))?;
    plan::check(&plan).map_err(at(path))?;
    let commit = value["commit"].as_str().unwrap_or("unknown").to_owned();
    Ok(Head { plan, commit, last: last_hash(reader) })
}

/// The hash in the last line.
fn last_hash(mut reader: impl io::BufRead) -> Option<String> {
    let mut line = Vec::new();
    let mut last = Vec::new();
    while reader.read_until(b'\n', &mut line).ok()? > 0 {
        std::mem::swap(&mut line, &mut last);
        line.clear();
    }
    let value: Value = serde_json::from_slice(&last).ok()?;
    Some(value.get("h")?.as_str()?.to_owned())
}

/// A hash as a trace has it.
pub(super) fn hash_text(hash: u64) -> String {
    format!("{hash:016x}")
}

/// One event as JSON: `{"i":812,"t":20.104233,"k":"recv","n":3,...,"lamport":77,"h":"9f.."}`. Time
/// is in seconds. The hash is hex, since many JSON readers round large numbers.
pub(super) fn object(record: &Record) -> Value {
    let mut line = Map::new();
    line.insert("i".to_owned(), record.i.into());
    line.insert("t".to_owned(), (record.t as f64 / 1e9).into());
    if let Ok(Value::Object(mut fields)) = serde_json::to_value(&record.what) {
        line.insert("k".to_owned(), fields.shift_remove("k").unwrap_or_default());
        line.insert("n".to_owned(), record.n.into());
        line.append(&mut fields);
    }
    line.insert("lamport".to_owned(), record.lamport.into());
    line.insert("h".to_owned(), hash_text(record.h).into());
    Value::Object(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::failing_plan;
    use crate::trace::What;

    fn record() -> Record {
        let what = What::Recv { id: 9, from: 1, msg: "deltas", sz: 212, stream: false };
        Record { i: 812, t: 20_104_233_000, n: Some(3), lamport: 77, what, h: u64::MAX - 1 }
    }

    #[test]
    fn a_line_has_its_fields_in_a_fixed_order() {
        assert_eq!(
            object(&record()).to_string(),
            concat!(
                r#"{"i":812,"t":20.104233,"k":"recv","n":3,"id":9,"from":1,"msg":"deltas","#,
                r#""sz":212,"stream":false,"lamport":77,"h":"fffffffffffffffe"}"#
            )
        );
    }

    #[test]
    fn a_file_may_be_compressed_by_its_name() {
        let dir = tempfile::TempDir::new().unwrap();
        for name in ["t.jsonl", "t.jsonl.zst"] {
            let path = dir.path().join(name);
            let mut file = TraceFile::create(&path, &failing_plan()).unwrap();
            file.record(&record());
            file.record(&record());
            file.finish().unwrap();
            let mut bytes = std::fs::read(&path).unwrap();
            if name.ends_with("zst") {
                let mut text = Vec::new();
                Unpacker::new(bytes.as_slice()).unwrap().read_to_end(&mut text).unwrap();
                bytes = text;
            }
            assert_eq!(String::from_utf8(bytes.clone()).unwrap().lines().count(), 3, "{name}");
            assert!(is_name(&path));
            let last = Some("fffffffffffffffe".to_owned());
            let head = Head { plan: failing_plan(), commit: COMMIT.to_owned(), last };
            assert_eq!(read(&path).unwrap(), head);
            if name == "t.jsonl" {
                let cut = &bytes[..bytes.len() - 9];
                std::fs::write(&path, cut).unwrap();
                assert_eq!(read(&path).unwrap(), Head { last: None, ..head });
            }
        }
    }
}
