"""A file system on a loop device, which can lose what was not synced."""

import fcntl
import os
import struct
import subprocess
from pathlib import Path

# EXT4_IOC_SHUTDOWN and XFS_IOC_GOINGDOWN, with which xfstests simulates a power failure, are the same request.
SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = 2

SIZE = 400 << 20


class Disk:
    def __init__(self, folder: Path, file_system: str = "ext4") -> None:
        self.folder = folder
        self.image = folder.with_suffix(".img")
        with self.image.open("wb") as image:
            image.truncate(SIZE)
        subprocess.run([f"mkfs.{file_system}", "-q", self.image], check=True)
        self.is_mounted = False

    def mount(self) -> None:
        subprocess.run(["mount", "-o", "loop", self.image, self.folder], check=True)
        self.is_mounted = True

    def cut_power(self) -> None:
        """Nothing more reaches the device, until it is unmounted and mounted again."""
        folder = os.open(self.folder, os.O_RDONLY)
        try:
            fcntl.ioctl(folder, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(folder)

    def unmount(self) -> None:
        if self.is_mounted:
            subprocess.run(["umount", self.folder], check=True)
            self.is_mounted = False
