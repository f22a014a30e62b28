"""The data key cache, which lets one request to the cluster cover many encryptions or decryptions."""

from __future__ import annotations

import sys
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable
from concurrent.futures import CancelledError, Future
from dataclasses import dataclass, field

from ._error import Error

_MAXIMUMS = {"max_age": 24 * 60 * 60, "max_messages": 2**32, "max_bytes": (2**32 - 1) * 65_536, "capacity": 1_000}


@dataclass(frozen=True)
class CacheLimits:
    """Limits on the reuse of data keys. They bound how much data a leaked data key exposes."""

    max_age: float = 300
    """Seconds for which a data key is used, even if its key is disabled or access is revoked. At most a day."""
    max_messages: int = 10_000
    """Number of values or streams that one data key encrypts."""
    max_bytes: int = 16 * 2**30
    """Bytes that one data key encrypts. A single value or stream may exceed this, and its key is then not reused."""
    capacity: int = 100
    """Number of data keys kept for encryption, and separately for decryption. At most 1,000."""

    def __post_init__(self) -> None:
        for name, maximum in _MAXIMUMS.items():
            if not 0 < getattr(self, name) <= maximum:
                raise Error(f"the cache limit `{name}` must be greater than 0 and at most {maximum}")


@dataclass(frozen=True)
class DataKey:
    """A data key, in plaintext and as encrypted by the cluster."""

    plaintext: bytes = field(repr=False)
    wrapped: bytes


@dataclass
class Entry:
    """A cached data key, or a request for one that is in flight."""

    expires: float
    key: Future[DataKey] = field(default_factory=Future)
    messages: int = 0
    bytes: int = 0


def since_boot() -> float:
    """Returns a monotonic time in seconds. On Linux, it includes the time that the machine was suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


class DataKeyCache:
    """A thread-safe cache that evicts the least recently used key."""

    def __init__(self, limits: CacheLimits, clock: Callable[[], float] = since_boot) -> None:
        self._limits = limits
        self._clock = clock
        self._lock = threading.Lock()
        self._entries: OrderedDict[Hashable, Entry] = OrderedDict()

    def get(self, name: Hashable, load: Callable[[], DataKey], encrypts: int | None = None) -> Entry:
        """Returns an entry whose key is loaded. Concurrent callers share one `load`, and its error.

        To encrypt, pass the number of bytes as `encrypts`, which counts one message against the limits.
        """
        with self._lock:
            now = self._clock()
            entry = self._entries.get(name)
            if entry is None or entry.expires <= now or (encrypts is not None and self._is_used_up(entry, encrypts)):
                self._entries = OrderedDict(item for item in self._entries.items() if item[1].expires > now)
                entry = self._entries[name] = Entry(now + self._limits.max_age)
                is_new = True
            else:
                is_new = False
            self._entries.move_to_end(name)
            if len(self._entries) > self._limits.capacity:
                self._entries.popitem(last=False)
            if encrypts is not None:
                entry.messages += 1
                entry.bytes += encrypts
        if is_new:
            self._load(name, entry, load)
        # Only the caller that started the load was cancelled, so the others start another.
        if isinstance(entry.key.exception(), CancelledError):
            return self.get(name, load, encrypts)
        entry.key.result()
        return entry

    def add_bytes(self, entry: Entry, count: int) -> None:
        """Counts more bytes of a stream."""
        with self._lock:
            entry.bytes += count

    def clear(self) -> None:
        """Drops every key."""
        with self._lock:
            self._entries.clear()

    def _is_used_up(self, entry: Entry, size: int) -> bool:
        return entry.messages >= self._limits.max_messages or entry.bytes + max(size, 1) > self._limits.max_bytes

    def _load(self, name: Hashable, entry: Entry, load: Callable[[], DataKey]) -> None:
        try:
            entry.key.set_result(load())
        except BaseException as failure:
            with self._lock:
                if self._entries.get(name) is entry:
                    del self._entries[name]
            # Do not raise one thread's KeyboardInterrupt in the others.
            shared = failure if isinstance(failure, Exception) else Error("the request for a data key was interrupted")
            entry.key.set_exception(shared)
            raise
