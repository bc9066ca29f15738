//! Surroundings that misbehave, for one node: see `trouble.c`.

use std::process::Command;

use tempfile::TempDir;

use super::Nsqd;

/// A library that replaces functions of the system while it is switched on.
pub(crate) struct Trouble(TempDir);

impl Trouble {
    /// `what`: a definition for `trouble.c`, such as `CLOCK_AHEAD=60`.
    pub(crate) fn new(what: &str) -> Self {
        let dir = TempDir::new().expect("temporary folder");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/support/trouble.c");
        let mark = format!("-DMARK={:?}", dir.path().join("mark"));
        let flags = ["-shared", "-fPIC", "-o", "trouble.so", &mark, "-D", what, source];
        assert!(Command::new("cc").args(flags).current_dir(&dir).status().expect("cc").success());
        Self(dir)
    }

    /// A running node that has this trouble.
    pub(crate) fn node(&self) -> Nsqd {
        self.node_with(&[])
    }

    /// The same with flags.
    pub(crate) fn node_with(&self, flags: &[&str]) -> Nsqd {
        let mut node = Nsqd::prepare(flags);
        self.give_to(&mut node);
        node.launch();
        node
    }

    /// Gives a node this trouble, from its next launch on.
    pub(crate) fn give_to(&self, node: &mut Nsqd) {
        node.preload(self.0.path().join("trouble.so"));
    }

    pub(crate) fn begin(&self) {
        std::fs::write(self.0.path().join("mark"), "").expect("the mark");
    }

    pub(crate) fn end(&self) {
        std::fs::remove_file(self.0.path().join("mark")).expect("the mark");
    }
}
