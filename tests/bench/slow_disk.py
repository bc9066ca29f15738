"""The loads of a job queue on a simulated cloud disk, where the number of syncs decides the latency."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import jobs
from harness.failures import Failure
from loads import Results
from servers import running_process
from settings import Settings
from tables import in_turn, number, print_head, print_row

# The three nodes share the disk, so this stands for three volumes of 3,000 IOPS.
IOPS = 9_000
WRITE_MICROSECONDS = 600
DISK_BYTES = 6 << 30

LEVELS = ["machine", "power"]
WORKS = [
    jobs.Work("one", "one topic", 2_000, 1),
    jobs.Work("many", "100 topics", 2_000, 100),
    jobs.Work("most", "1,000 topics", 2_000, 1_000),
]

# A load lasts this many times `--duration`, so that it includes the syncs that a node defers, such as those for reusing
# a file of its shared log.
DURATION_FACTOR = 10


@dataclass(frozen=True)
class Disk:
    folder: Path
    # The kernel's counters of the block device.
    statistics: Path


@dataclass(frozen=True)
class Tools:
    generator: Path
    disk_server: Path


def check_requirements() -> None:
    missing = [] if os.geteuid() == 0 else ["root"]
    missing += [device for device in ("/dev/fuse", "/dev/loop-control") if not Path(device).exists()]
    missing += [program for program in ("cc", "go", "losetup", "mkfs.ext4") if not shutil.which(program)]
    if missing:
        raise Failure(
            "the simulated disk needs root, FUSE, a loop device, and cc, go, losetup and mkfs.ext4 in PATH. "
            f"Missing here: {', '.join(missing)}. `--skip slow-disk` leaves this section out"
        )


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failure(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
    return done.stdout.strip()


def build_disk_server(folder: Path) -> Path:
    program = folder / "slow_disk"
    run("cc", "-O2", "-o", program, Path(__file__).with_suffix(".c"))
    return program


@contextmanager
def mounted_disk(disk_server: Path) -> Iterator[Disk]:
    """An empty ext4 with a journal, on a loop device, on the file that slow_disk.c serves."""
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="grapevine-bench-")))
        image = scratch / "image"
        image.touch()
        limits = [str(DISK_BYTES), str(IOPS), str(WRITE_MICROSECONDS)]
        server = stack.enter_context(running_process([disk_server, image, *limits]))
        server.wait_until("FUSE is mounted", lambda: image.stat().st_size == DISK_BYTES)
        # Lazily, because a loop device lets go of its file only a moment after it is detached.
        stack.callback(run, "umount", "--lazy", image)

        # Without direct I/O, the loop device would pass on one write at a time.
        device = run("losetup", "--find", "--show", "--direct-io=on", "--sector-size=512", image)
        stack.callback(run, "losetup", "--detach", device)
        sysfs = Path("/sys/block") / Path(device).name
        # A cloud disk has no volatile cache, and so gets no flushes. The setting would outlast this use of the device.
        cache = sysfs / "queue/write_cache"
        stack.callback(cache.write_text, cache.read_text())
        cache.write_text("write through")

        run("mkfs.ext4", "-q", "-O", "has_journal", "-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1", device)
        folder = scratch / "disk"
        folder.mkdir()
        # The kernel would otherwise zero the inode tables during the load, and those writes would be counted.
        run("mount", "-o", "noinit_itable", device, folder)
        stack.callback(run, "umount", folder)
        yield Disk(folder, sysfs / "stat")


def measure(settings: Settings, tools: Tools, work: jobs.Work, level: str) -> Results:
    """Each load gets a fresh disk and cluster, so that it pays for no writes of an earlier one."""
    with ExitStack() as stack:
        disk = stack.enter_context(mounted_disk(tools.disk_server))
        cluster = jobs.start_grapevine(stack, settings, level, parent=disk.folder)
        flags = [*work.flags(settings, DURATION_FACTOR * settings.seconds), f"-device-statistics={disk.statistics}"]
        return jobs.put_load(tools.generator, cluster, work.name, flags)


def slow_disk(settings: Settings) -> None:
    check_requirements()
    with tempfile.TemporaryDirectory() as folder:
        tools = Tools(jobs.build_generator(Path(folder)), build_disk_server(Path(folder)))
        print_head("2,000 a second; milliseconds, p50 / p99", *(jobs.SYSTEMS[level] for level in LEVELS))
        for work in WORKS:
            results = in_turn(LEVELS, settings.rounds, partial(measure, settings, tools, work))
            print_row(f"{work.label}: acknowledged", *(jobs.percentiles(it, "acknowledged") for it in results))
            print_row("... at the worker", *(jobs.percentiles(it, "delivered") for it in results))
            print_row("... device writes for each publish", *(number(it["device_writes"]) for it in results))
            first_second = (jobs.percentiles(it, "first_acknowledged") for it in results)
            print_row("... acknowledged in the first second", *first_second)
