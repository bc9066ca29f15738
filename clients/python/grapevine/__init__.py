"""Publishes and runs jobs on a Grapevine cluster."""

from .blocking import BlockingPublisher
from .cluster import Cluster, log
from .errors import Hopeless, QueueFull, Refused, RetryAfter, Unavailable
from .finding import CancelResult, JobState, JobStatus
from .job import Job
from .publisher import Publisher
from .worker import Handler, JobHandler, Worker

__all__ = [
    "BlockingPublisher",
    "CancelResult",
    "Cluster",
    "Handler",
    "Hopeless",
    "Job",
    "JobHandler",
    "JobState",
    "JobStatus",
    "Publisher",
    "QueueFull",
    "Refused",
    "RetryAfter",
    "Unavailable",
    "Worker",
    "log",
]
