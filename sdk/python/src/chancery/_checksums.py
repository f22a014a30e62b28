"""CRC32C checksums, which detect corruption inside a process or a proxy. Field `x_crc32c` holds that of field `x`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import google_crc32c
from google.protobuf.message import Message

from ._error import Error

_SUFFIX = "_crc32c"


def add_checksums(request: Message) -> None:
    """Sets the checksum of each data field that is not empty. Keeps checksums that the caller computed."""
    for message in _with_items(request):
        for field, data in message.ListFields():
            name = field.name + _SUFFIX
            if hasattr(message, name) and not message.HasField(name):
                setattr(message, name, _crc32c(data))


def verify_checksums(response: Message) -> None:
    """Raises CHECKSUM_MISMATCH if a checksum is present and does not match."""
    for message in _with_items(response):
        for field, checksum in message.ListFields():
            name = field.name.removesuffix(_SUFFIX)
            if name != field.name and _crc32c(getattr(message, name)) != checksum:
                text = f"`{name}` does not match its CRC32C checksum: the data was corrupted in transit"
                raise Error(text, "CHECKSUM_MISMATCH")


def _with_items(message: Any) -> Iterator[Any]:
    """Yields a message and, if it is a batch, its items or the responses of its results."""
    yield message
    yield from getattr(message, "items", ())
    yield from (result.response for result in getattr(message, "results", ()))


def _crc32c(data: bytes) -> int:
    return int(google_crc32c.value(data))
