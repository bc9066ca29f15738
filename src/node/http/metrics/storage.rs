//! Metrics of the disk: its space and its failures.

use grapevine_storage::Wait;

use super::exposition::Exposition;
use crate::node::Registry;

/// Writes the metrics of the disk. If the file system does not answer, its sizes are left out.
pub(super) fn write(page: &mut Exposition, registry: &Registry) {
    let disk = Wait::Unlikely.run(|| rustix::fs::statvfs(registry.data_path().dir())).ok();
    let bytes = disk.map(|disk| {
        let of = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        (of(disk.f_blocks), of(disk.f_bavail))
    });
    let help = "Size of the file system of the data path.";
    let mut size = page.metric("grapevine_disk_size_bytes", help);
    bytes.iter().for_each(|(bytes, _)| size.add(&[], bytes));
    let help = "Room that is left there for this user.";
    let mut available = page.metric("grapevine_disk_available_bytes", help);
    bytes.iter().for_each(|(_, bytes)| available.add(&[], bytes));
    let help = "1 if little room is left for messages, on the disk or until -max-disk-bytes.";
    page.metric("grapevine_disk_low", help).add(&[], u64::from(registry.room.is_low()));
    let bound = registry.room.figures();
    let help = "Most bytes of messages on the disk (-max-disk-bytes).";
    let mut max = page.metric("grapevine_disk_max_bytes", help);
    bound.iter().for_each(|(bytes_max, _)| max.add(&[], bytes_max));
    let help = "Bytes of messages on the disk, if there is such a bound.";
    let mut used = page.metric("grapevine_disk_used_bytes", help);
    bound.iter().for_each(|(_, bytes)| used.add(&[], bytes));
    let figures = registry.health().figures();
    let help = "What the disk refused to do since the start, by task.";
    let mut failures = page.metric("grapevine_storage_failures_total", help);
    for (task, count, _) in figures {
        failures.add(&[("task", task.name())], count);
    }
    let help = "Topics for which a task does not work at the moment.";
    let mut troubles = page.metric("grapevine_storage_troubles", help);
    for (task, _, count) in figures {
        troubles.add(&[("task", task.name())], count);
    }
}
