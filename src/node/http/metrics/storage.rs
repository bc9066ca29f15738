//! Metrics of the disk: its space and its failures.

use grapevine_broker::HoldLimit;
use grapevine_storage::Wait;

use super::exposition::Exposition;
use crate::Registry;
use crate::disk_space::size_and_free;

/// Writes the metrics of the disk. If the file system does not answer, its sizes are left out.
/// Without `may_wait` they are those of the last measurement.
pub(super) fn write(page: &mut Exposition, registry: &Registry, may_wait: bool) {
    let disk = match may_wait {
        true => Wait::Unlikely.run(|| size_and_free(registry.data_path())),
        false => registry.disk_space().size_and_free(),
    };
    let help = "Size of the file system of the data path.";
    page.metric("grapevine_disk_size_bytes", help).maybe(disk.map(|disk| disk.size));
    let help = "Disk space available to the node on that file system.";
    page.metric("grapevine_disk_available_bytes", help).maybe(disk.map(|disk| disk.free));
    let help = "1 if less than a tenth of the disk or of -max-disk-bytes is left.";
    page.metric("grapevine_disk_low", help).add(&[], u64::from(registry.disk_space().is_low()));
    let (bytes_max, used) = registry.disk_space().limit_and_used().unzip();
    let help = "Limit on the bytes of messages on disk (-max-disk-bytes).";
    page.metric("grapevine_disk_max_bytes", help).maybe(bytes_max);
    let help = "Bytes of messages on disk, if -max-disk-bytes is set.";
    page.metric("grapevine_disk_used_bytes", help).maybe(used);
    let help = "Bytes of finished messages that are held because a member is silent.";
    page.metric("grapevine_held_bytes", help).add(&[], registry.held_bytes());
    let help = "Times that a limit has ended the hold of finished messages, by limit.";
    let ends = HoldLimit::ALL.map(|limit| (limit.name(), registry.settings().hold.ends_by(limit)));
    page.metric("grapevine_hold_limits_total", help).by("limit", ends);
    let of_tasks = registry.health().failures();
    let help = "Failed disk operations since startup, by task.";
    let failures = of_tasks.map(|it| (it.task.name(), it.total));
    page.metric("grapevine_storage_failures_total", help).by("task", failures);
    let help = "Topics for which a task is currently failing.";
    let troubles = of_tasks.map(|it| (it.task.name(), it.topics));
    page.metric("grapevine_storage_troubles", help).by("task", troubles);
}
