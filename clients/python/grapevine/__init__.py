"""Publishes and runs jobs on a Grapevine cluster, with pynsq."""

from typing import Any

from .cluster import Cluster, log
from .errors import Hopeless, Refused, RetryAfter, Unavailable
from .job import Job
from .publisher import CancelResult, JobState, JobStatus, Publisher
from .worker import Handler, JobHandler, Worker

__all__ = [
    "CancelResult",
    "Cluster",
    "Handler",
    "Hopeless",
    "Job",
    "JobHandler",
    "JobState",
    "JobStatus",
    "Publisher",
    "Refused",
    "RetryAfter",
    "Unavailable",
    "Worker",
    "log",
]


def __getattr__(name: str) -> Any:
    """The settings of the environment, for code that also calls pynsq itself. An import reads no file."""
    if name == "GATEWAYS":
        return [gateway.host for gateway in Cluster().gateways]
    if name == "CA_FILE":
        return Cluster().ca_file
    if name == "SECRET":
        return Cluster().secret
    if name == "CONNECTION":
        return Cluster().pynsq_options()
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
