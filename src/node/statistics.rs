//! Statistics that several outputs show: memory of the process, latencies at quantiles.

use grapevine_admin::health::Resources;
use grapevine_protocol::documents::MemoryStats;
use hdrhistogram::Histogram;

/// Unit of the broker's latencies, in nanoseconds.
const LATENCY_UNIT_NS: u64 = 1_000;

/// The latency at `quantile`, which is in (0, 1], in nanoseconds; 0 while there is none.
pub(crate) fn latency_ns(histogram: &Histogram<u64>, quantile: f64) -> u64 {
    histogram.value_at_quantile(quantile).saturating_mul(LATENCY_UNIT_NS)
}

/// Memory of the process, in the fields of Go's garbage collector.
///
/// `heap_in_use_bytes` is the resident size of the process; the rest is 0. The keys stay because
/// nsqadmin and dashboards read them. `None` where the system does not tell, as without `/proc`.
pub(crate) fn memory() -> Option<MemoryStats> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = resident.and_then(|text| text.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    Some(MemoryStats { heap_in_use_bytes: kib? * 1_024, ..MemoryStats::default() })
}

/// The memory and the open files of the process. `None` where the system does not tell.
pub(crate) fn resources(open_files_max: u64) -> Option<Resources> {
    const OPEN_FILES: &str = "/proc/self/fd";
    // Since Linux 6.2, the size is the number of entries. That saves listing each connection.
    let open_files = match std::fs::metadata(OPEN_FILES).ok()?.len() {
        0 => std::fs::read_dir(OPEN_FILES).ok()?.count() as u64,
        count => count,
    };

    Some(Resources { memory: memory()?.heap_in_use_bytes, open_files, open_files_max })
}
