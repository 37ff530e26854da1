"""The handle of one job, and what its calls return."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Generic, Literal, NoReturn, TypeAlias, TypeVar

from . import _arguments as check
from . import _native
from ._arguments import Duration
from ._clock import monotonic
from ._errors import DecodeError, JobFailed, NotFound, Timeout
from ._queues import JobState
from ._wait import Expired, finish

R_co = TypeVar("R_co", covariant=True)
Cancellation: TypeAlias = Literal["cancelled", "stopping", "running", "finished"]

# It stands between the handles of the jobs of a chain.
CHAIN_SEPARATOR = "~"


@dataclass(frozen=True)
class Outcome:
    """How a job has ended. `value` is the result of one that is done, and `cause` says why one was given up."""

    state: Literal["done", "given_up", "cancelled"]
    value: bytes | None
    cause: str | None


@dataclass(frozen=True)
class JobStatus:
    """What is known of one job.

    Attributes:
        state: "unsent" is a job that is not in its topic, as while it is in an outbox. "finished" is one that has ended
            without a stored outcome.
        attempts: Counts a running attempt too.
        progress: The latest that an unfinished job has reported, decoded if it is JSON.
        outcome: A parked job has one too, until it is freed.
    """

    state: JobState | Literal["unsent", "done", "given_up", "cancelled", "finished"]
    attempts: int
    progress: Any
    outcome: Outcome | None


class BaseHandle:
    def __init__(self, native: _native.Handle, *later: _native.Handle) -> None:
        # A chain has several.
        self._jobs = native, *later
        self._native = self._jobs[-1]

    @property
    def id(self) -> str:
        """The job's id, as hooks and logs have it; of a chain, the last. To find the job again, keep `str(handle)`."""
        return self._native.id

    @property
    def queue(self) -> str:
        """The name of the job's queue."""
        return self._native.queue

    @property
    def is_duplicate(self) -> bool:
        """Whether `submit` has stored nothing, and has returned the earlier job with the same `unique`."""
        return self._native.is_duplicate

    def __str__(self) -> str:
        return CHAIN_SEPARATOR.join(it.text for it in self._jobs)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self} in {self.queue}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError("a handle cannot be pickled: pass str(handle), and call Client.job in the other process")

    @contextmanager
    def _limit(self, timeout: Duration | None) -> Iterator[float]:
        """Yield the deadline."""
        limit = math.inf if timeout is None else check.seconds("timeout", timeout)
        try:
            yield monotonic() + limit
        except Expired:
            advice = "status() has its state and attempts, and the workers log why an attempt has failed"
            raise Timeout(f"the job {self.id} has not ended within {limit:g} s; {advice}") from None

    def _result_of(self, job_id: str, outcome: Outcome) -> Any:
        if outcome.state != "done":
            ending = "was cancelled" if outcome.state == "cancelled" else f"was given up: {outcome.cause}"
            error = JobFailed(f"the job {job_id} {ending}")
            error.outcome = outcome
            raise error
        try:
            return None if outcome.value is None else json.loads(outcome.value)
        except ValueError as error:
            raise DecodeError(f"the result of the job {job_id} is not JSON, so get it from wait: {error}") from None


class JobHandle(BaseHandle, Generic[R_co]):
    """Finds one job. `str(handle)` has 63 characters at most, from which `Client.job` makes the handle again.

    The handle of a `Chain` has such a text for each job. Its calls are about the first job that is not done, or the last.
    """

    def status(self) -> JobStatus:
        """Look the job up."""
        for index, job in enumerate(self._jobs):
            status = status_of(finish(job.status()))
            if not self._goes_on(index, status.state):
                break
        return status

    def wait(self, timeout: Duration | None = None) -> Outcome:
        """Wait until the job has ended.

        Raises:
            Timeout: It has not ended in time.
            NotFound: The queue stores no outcomes, or the job has ended without one.
        """
        return self._wait(timeout)[1]

    def result(self, timeout: Duration | None = None) -> R_co:
        """Wait as `wait` does, and decode the result as JSON. A job that is given up or cancelled raises `JobFailed`."""
        result: R_co = self._result_of(*self._wait(timeout))
        return result

    def cancel(self, *, stop: bool = False) -> Cancellation:
        """Cancel the job unless it is "running" or "finished". With `stop`, a running job is "stopping".

        Raises:
            NotFound: The job is not in its topic, as while it is in an outbox.
        """
        check.flag("stop", stop)
        for index, job in enumerate(self._jobs[:-1]):
            try:
                answer = finish(job.cancel(stop))
            except NotFound:  # Retention may have deleted the job and its outcome.
                if self._goes_on(index, finish(job.status())["state"]):
                    continue
                raise
            if answer != "finished" or not self._goes_on(index, finish(job.status())["state"]):
                return answer
        return finish(self._native.cancel(stop))

    def _wait(self, timeout: Duration | None) -> tuple[str, Outcome]:
        """Return the id of the job that has the outcome, too."""
        with self._limit(timeout) as deadline:
            for index, job in enumerate(self._jobs):
                try:
                    outcome = Outcome(*finish(job.wait(), max(0, deadline - monotonic())))
                except NotFound:
                    if self._goes_on(index, "finished"):
                        continue
                    raise
                if outcome.state != "done":
                    break
        return job.id, outcome

    def _goes_on(self, index: int, state: str) -> bool:
        """Whether the job at `index` has enqueued a successor. Without its outcome, only the successor can tell."""
        if state == "finished" and index + 1 < len(self._jobs):
            return status_of(finish(self._jobs[index + 1].status())).state != "unsent"
        return state == "done"


def parse_handle(client: _native.Client, queue: str, handle: str) -> list[_native.Handle]:
    queue = _native.check_group("queue", queue)
    return [client.job(queue, it) for it in check.text("handle", handle).split(CHAIN_SEPARATOR)]


def status_of(fields: dict[str, Any]) -> JobStatus:
    progress, outcome = fields["progress"], fields["outcome"]
    try:
        progress = progress and json.loads(progress)
    except ValueError:
        pass
    return JobStatus(fields["state"], fields["attempts"], progress, outcome and Outcome(*outcome))


def queue_of(topic: str, queue: str | None) -> str:
    return _native.check_group("queue", _native.check_topic("topic", topic) if queue is None else queue)


def uniqueness(unique: str | None, unique_for: Duration | None, transaction: object) -> tuple[str, float] | None:
    if unique is None and unique_for is None:
        return None
    if transaction is not None:
        raise ValueError("unique cannot be combined with transaction, because an outbox does not look for duplicates")
    if unique is None or unique_for is None:
        raise TypeError("pass both unique and unique_for")
    return check.text("unique", unique), check.positive_seconds("unique_for", unique_for)
