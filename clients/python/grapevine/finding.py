"""Finds and cancels jobs. Both block."""

from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum

from .errors import Unavailable
from .http_api import Call


class JobState(StrEnum):
    WAITING = "waiting"
    DEFERRED = "deferred"
    RUNNING = "running"
    # Its paused topic holds it back.
    PAUSED = "paused"
    # It is finished, cancelled or a dead letter, or was never published.
    NOT_FOUND = "not_found"


@dataclass(frozen=True)
class JobStatus:
    state: JobState
    attempts: int = 0
    # The end of its delay, or of its timeout if it is running.
    due: datetime | None = None


class CancelResult(StrEnum):
    # It will not run.
    CANCELLED = "cancelled"
    RUNNING = "running"
    PAUSED = "paused"
    NOT_FOUND = "not_found"
    # An attempt got no clear answer. It may have cancelled the job, or the job may have run or may still run.
    UNKNOWN = "unknown"


_STATE_OF_CODE = {"JOB_IS_RUNNING": "running", "TOPIC_IS_PAUSED": "paused", "JOB_NOT_FOUND": "not_found"}


def find(call: Call, topic: str, channel: str, id: str) -> JobStatus:
    answer = call.post("/message/find", {"topic": topic, "channel": channel, "job_id": id})
    if answer.code in _STATE_OF_CODE:
        return JobStatus(JobState(_STATE_OF_CODE[answer.code]))
    answer.check()
    job = answer.document["jobs"][0]
    state = JobState.RUNNING if job["state"] == "in_flight" else JobState(job["state"])
    due = datetime.fromtimestamp(job["due"] / 1e9, UTC) if job["due"] else None
    return JobStatus(state, job["attempts"], due)


def cancel(call: Call, topic: str, channel: str, id: str) -> CancelResult:
    try:
        answer = call.post("/message/cancel", {"topic": topic, "channel": channel, "job_id": id})
    except Unavailable:
        if call.is_in_doubt:
            return CancelResult.UNKNOWN
        raise
    if answer.code == "JOB_NOT_FOUND" and call.is_in_doubt:
        return CancelResult.UNKNOWN
    if answer.code in _STATE_OF_CODE:
        return CancelResult(_STATE_OF_CODE[answer.code])
    answer.check()
    return CancelResult.CANCELLED
