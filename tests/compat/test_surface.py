"""This build still offers everything that an earlier one did."""

import surface
from support import HERE, builds_with


def recorded(name):
    return {line for build in builds_with(name) for line in (HERE / build / name).read_text().splitlines()}


def test_no_command_or_flag_is_gone():
    gone = sorted(recorded("surface.txt") - surface.command_line())
    assert not gone, "\n".join(gone)


def test_no_route_field_or_metric_is_gone():
    gone = sorted(recorded("answers.txt") - surface.http_api())
    assert not gone, "\n".join(gone)
