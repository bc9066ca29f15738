"""The exceptions with which a test fails."""


class Failure(Exception):
    """The cluster did not do what it should, or a measurement cannot be made."""

    kind = "stuck"


class Exited(Failure):
    """A process ended without being told to."""
