"""Adapters between file objects and iterators of byte strings."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer


class Readable(Protocol):
    """A blocking binary stream, such as an open file or the body of an HTTP response."""

    def read(self, size: int, /) -> bytes | None:
        """Returns up to `size` bytes, and no bytes only at the end."""


class Input:
    """Reads exact amounts from a stream that may return less than was requested."""

    def __init__(self, source: Readable) -> None:
        self._source = source
        self._buffer = b""
        self._ended = False

    def peek(self, size: int) -> bytes:
        """Returns the next `size` bytes, or fewer at the end, without consuming them."""
        parts, missing = [self._buffer], size - len(self._buffer)
        while missing > 0 and not self._ended:
            part = self._source.read(missing)
            if part is None:
                raise BlockingIOError("the input stream is non-blocking: pass a blocking one")
            self._ended = not part
            parts.append(part)
            missing -= len(part)
        self._buffer = b"".join(parts)
        return self._buffer[:size]

    def read(self, size: int) -> bytes:
        """Returns the next `size` bytes, or fewer at the end."""
        data = self.peek(size)
        self._buffer = self._buffer[size:]
        return data


class ChunkReader(io.RawIOBase):
    """A stream of the chunks of an iterator."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._chunk = memoryview(b"")
        self._failure: BaseException | None = None

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        # A generator that has raised is exhausted, so another read would otherwise report a clean end of the stream.
        if self._failure is not None:
            raise self._failure
        while not self._chunk:
            try:
                self._chunk = memoryview(next(self._chunks))
            except StopIteration:
                return 0
            except BaseException as failure:
                self._failure = failure
                raise
        target = memoryview(buffer).cast("B")
        size = min(len(target), len(self._chunk))
        target[:size] = self._chunk[:size]
        self._chunk = self._chunk[size:]
        return size
