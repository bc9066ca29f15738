//! A disk that is only read.

use std::io;

use crate::disk::{Disk, SyncHandle};
use crate::rewrite::read_around_bad_pages;

/// Reads another disk. Writes seem to succeed and change nothing.
///
/// A check opens a data path with it, and sees the repairs that a start would make.
#[derive(Clone, Debug)]
pub struct DryDisk<D>(pub D);

/// Syncs nothing.
#[derive(Clone, Copy, Debug)]
pub struct NothingToSync;

impl SyncHandle for NothingToSync {
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

impl<D: Disk> Disk for DryDisk<D> {
    type Handle = NothingToSync;

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        self.0.len(name)
    }

    fn append(&self, _: &str, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn overwrite(&self, _: &str, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn write_in_place(&self, _: &str, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn preallocate(&self, _: &str, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn truncate(&self, _: &str, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn read_at(&self, name: &str, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        read_around_bad_pages(&self.0, name, at, buffer)
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.0.read(name)
    }

    fn replace(&self, _: &str, _: &[u8], _: bool) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_handle(&self, _: &[&str]) -> NothingToSync {
        NothingToSync
    }

    fn sync_replaced(&self, _: &[&str]) -> io::Result<()> {
        Ok(())
    }

    fn restore(&self, name: &str, at: u64) -> io::Result<()> {
        // This changes nothing that the file was told to have.
        self.0.restore(name, at)
    }

    fn close_idle(&self) {
        self.0.close_idle();
    }

    fn reopen(&self) -> Self {
        Self(self.0.reopen())
    }
}
