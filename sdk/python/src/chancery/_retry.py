"""The retry and failover policy (docs/spec/errors.md). It does no I/O itself."""

from __future__ import annotations

import itertools
import random
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

from ._error import Error

T = TypeVar("T")

CREDENTIAL_TIMEOUT = 10.0
"""Seconds that a call waits for the agent to deliver an SVID, or to replace one that a node has rejected."""

_FIRST_ATTEMPT_TIMEOUT = 2.0
# If every node refuses connections, this is no failover, and waiting for the call's full timeout would not help.
_UNREACHABLE_TIMEOUT = 2.0
_TRANSIENT = {
    "AUDIT_UNAVAILABLE",
    "CHECKSUM_MISMATCH",
    "CONFLICT",
    "DISK_FULL",
    "DRAINING",
    "PROTECTION_PENDING",
    "NODE_NOT_READY",
    "NO_AUTHORITY",
    "NO_QUORUM",
    "PROPAGATION_PENDING",
    "REMOVED",
}
# Another node may be able to serve, but if all of them say this, an operator has to act.
_NEEDS_OPERATOR = {"NOT_INITIALIZED", "SEALED"}


class AttemptFailed(Exception):
    """One attempt on one node failed. Without a reason, the connection failed or timed out."""

    def __init__(
        self, error: Error, *, retry_after: float = 0, unreachable: bool = False, renewable: bool = False
    ) -> None:
        self.error = error
        # The minimum delay that the node asked for, in seconds.
        self.retry_after = retry_after
        # Whether the host refused the connection.
        self.unreachable = unreachable
        # Whether the node rejected a credential that has been or may soon be replaced.
        self.renewable = renewable


def backoff(round_number: int) -> float:
    """Returns the delay after a round, counted from 0. It doubles from 50 ms to 1 s, less up to half for jitter."""
    return min(0.05 * 2.0 ** min(round_number, 8), 1.0) * random.uniform(0.5, 1)


class Failover:
    """Tries each node in turn, starting with the last one that responded, and repeats until the timeout."""

    def __init__(
        self,
        addresses: Sequence[str],
        timeout: float,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._addresses = list(addresses)
        self._preferred = 0
        self._timeout = timeout
        self._clock = clock
        self._sleep = sleep

    def run(self, attempt: Callable[[str, float], T], started: float) -> T:
        """Returns the first result of `attempt(address, timeout)`, for a call that began at the time `started`."""
        deadline, count = started + self._timeout, len(self._addresses)
        any_reachable, rejected_until = False, deadline
        refusal: Error | None = None
        failures: dict[str, Error] = {}
        for round_number in itertools.count():
            delay, first = backoff(round_number), self._preferred
            for index in (*range(first, count), *range(first)):
                address, remaining = self._addresses[index], deadline - self._clock()
                if remaining <= 0:
                    break
                # A node that hangs must not use up the call's time, and a slow call must eventually get enough of it.
                limit = min(_FIRST_ATTEMPT_TIMEOUT, self._timeout / count) * 2 ** min(round_number, 8)
                try:
                    result = attempt(address, min(limit, remaining) if count > 1 else remaining)
                except AttemptFailed as failed:
                    error = failed.error
                    # An attempt that the deadline cuts short must not hide why the earlier ones failed.
                    if address not in failures or self._clock() < deadline:
                        failures[address] = error
                    any_reachable |= not failed.unreachable
                    delay = max(delay, failed.retry_after)
                    if failed.renewable:
                        rejected_until = min(rejected_until, self._clock() + CREDENTIAL_TIMEOUT)
                    elif error.reason not in (None, "RATE_LIMITED", *_TRANSIENT, *_NEEDS_OPERATOR):
                        raise error from None
                    if error.reason:
                        refusal = error
                    if failed.renewable and self._clock() >= rejected_until:
                        raise error from None
                    # Other nodes would reject the credential too, and must not get the load of a rate-limited caller.
                    if failed.renewable or error.reason == "RATE_LIMITED":
                        self._preferred = index
                        break
                else:
                    self._preferred = index
                    return result
            needs_operator = sum(error.reason in _NEEDS_OPERATOR for error in failures.values()) == count
            give_up = deadline if any_reachable else min(deadline, started + _UNREACHABLE_TIMEOUT)
            if needs_operator or self._clock() + delay >= give_up:
                break
            self._sleep(delay)
        details = "; ".join(f"{address}: {error}" for address, error in failures.items())
        raise refusal or Error(f"no node responded: {details or 'the call timed out'}")
