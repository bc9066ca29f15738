"""The Debian package and its unit, under a real systemd."""

from pathlib import Path

import clients
from clients import DIRECT
from deliveries import expect_progress, report
from harness.ledger import Ledger
from harness.wire import request
from steps import LOGS, attempt, expect, play, shell, wait_for

CONFIG = Path("/etc/grapevine/grapevine.toml")
TCP, HTTP = ("127.0.0.1", 4150), ("127.0.0.1", 4151)

CHANNELS = [DIRECT]
ledger = Ledger()


def unit(name: str) -> str:
    return shell(f"systemctl show grapevine --value -p {name}")


def expect_ready() -> None:
    """Does not wait, because systemctl has."""
    request(HTTP, "GET", "/health/ready")


def wait_for_journal(priority: str, text: str) -> None:
    command = f"journalctl -u grapevine -o cat -p {priority}..{priority}"
    wait_for(f"the journal has {text!r} as {priority}", lambda: text in shell(command), seconds=20)


def install_and_start() -> None:
    shell("dpkg -i $RIG/grapevine.deb")
    expect(unit("ActiveState") == "inactive", "the package has started the node")
    shell("systemctl enable --now grapevine")
    expect_ready()
    wait_for_journal("info", "INFO: TCP: listening")
    clients.create_channels(HTTP, CHANNELS)


def restart_crash_and_upgrade_under_load() -> None:
    with clients.running(*clients.publishers(TCP, ledger)):
        for command in "systemctl restart grapevine", "systemctl kill -s KILL grapevine", "dpkg -i $RIG/grapevine.deb":
            process = unit("MainPID")
            shell(command)
            expect_progress(ledger)
            expect(unit("MainPID") != process, f"`{command}` has not restarted the node")


def fail_on_a_bad_config_file() -> None:
    good = CONFIG.read_text()
    CONFIG.write_text(f'{good}msg_timeout = "soon"\n')
    expect(attempt("systemctl restart grapevine").returncode != 0, "systemctl reports success")
    expect(unit("ActiveState") == "failed", f"the unit is {unit('ActiveState')}")
    wait_for_journal("crit", 'msg_timeout = "soon"')
    CONFIG.write_text(f"{good}replica = 2\n")
    shell("systemctl restart grapevine")
    expect_ready()
    wait_for_journal("warning", "replica")
    CONFIG.write_text(good)


def move_the_data_path() -> None:
    shell("systemctl stop grapevine; mkdir -p /mnt; cp -a /var/lib/grapevine /mnt/queue")
    CONFIG.write_text(CONFIG.read_text().replace('"/var/lib/grapevine"', '"/mnt/queue"'))
    expect(attempt("systemctl start grapevine").returncode != 0, "systemctl reports success")
    wait_for_journal("crit", "ReadWritePaths=")
    override = Path("/etc/systemd/system/grapevine.service.d/override.conf")
    override.parent.mkdir()
    override.write_text("[Service]\nReadWritePaths=/mnt/queue\n")
    shell("systemctl daemon-reload; systemctl restart grapevine")
    expect_ready()


def come_back_after_a_drain_that_exits() -> None:
    process = unit("MainPID")
    with clients.running(clients.direct_consumer(HTTP, ledger)):
        shell("grapevine drain -yes -wait -exit-when-empty n1:4151")
        report(ledger, CHANNELS)
    wait_for("the node is back", lambda: unit("MainPID") not in (process, "0") and unit("ActiveState") == "active")
    expect_ready()


def remove_the_package() -> None:
    shell("dpkg --purge grapevine")
    expect(unit("ActiveState") == "inactive", "the node still runs")
    expect(any(Path("/var/lib/grapevine").iterdir()), "the messages are gone")


if __name__ == "__main__":
    steps = [
        install_and_start,
        restart_crash_and_upgrade_under_load,
        fail_on_a_bad_config_file,
        move_the_data_path,
        come_back_after_a_drain_that_exits,
        remove_the_package,
    ]
    try:
        play(steps, "systemctl status grapevine --lines=20")
    finally:
        shell("journalctl -u grapevine >$LOGS/journal.txt")
        ledger.write(LOGS / "ledger.txt")
