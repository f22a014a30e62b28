"""Sends unary calls to the nodes over gRPC, and keeps one connection to each node that it has used."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import CancelledError, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, TypeVar

import grpc
from google.protobuf.message import DecodeError, Message

from . import _wire
from ._checksums import add_checksums, verify_checksums
from ._credentials import CredentialSource, Tls
from ._error import Error
from ._retry import CREDENTIAL_TIMEOUT, AttemptFailed, Failover

Response = TypeVar("Response", bound=Message)
T = TypeVar("T")

_CONNECTION_FAILURES = {
    grpc.StatusCode.ABORTED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.INTERNAL,
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.UNKNOWN,
}
# Makes a node that is draining or has no lease refuse the call, instead of serving it or waiting.
_FAILOVER_HEADER = ("x-chancery-failover", "1")

# The process in which a client first used gRPC.
_grpc_pid: int | None = None
# The call of an `AsyncTransport` that this thread is running.
_async_call: contextvars.ContextVar[_Call] = contextvars.ContextVar("chancery")


class Transport:
    """Makes calls with failover. It starts no thread and opens no connection before the first call."""

    def __init__(self, addresses: Sequence[str], credentials: CredentialSource, timeout: float) -> None:
        self._credentials = credentials
        self._timeout = timeout
        self._addresses = frozenset(addresses)
        self._failover = Failover(addresses, timeout)
        self._pool = _Pool()
        self.close = weakref.finalize(self, _close, credentials, self._pool)

    def check_usable(self) -> None:
        """Raises `Error` if the client is closed, or if this process inherited gRPC's state through a fork."""
        if not self.close.alive:
            raise Error("the client is closed")
        if _is_forked():
            raise Error(
                "this process was forked after its parent called Chancery, which gRPC does not support: make the first "
                "call after the fork, or use the `spawn` start method of multiprocessing"
            )

    def call(self, method: str, request: Message, response_type: type[Response]) -> Response:
        """Calls a method of CryptoService. None of them changes the cluster's state, so all are safe to repeat."""
        global _grpc_pid
        self.check_usable()
        _grpc_pid = os.getpid()
        if request.DESCRIPTOR.name != f"{method}Request":
            raise TypeError(f"expected {method}Request, not {request.DESCRIPTOR.name}")
        copy = type(request)()
        copy.CopyFrom(request)
        add_checksums(copy)
        path, body = f"/chancery.kms.v1.CryptoService/{method}", copy.SerializeToString()
        call = _async_call.get(_Call(time.monotonic()))
        untried = set(self._addresses)

        def attempt(address: str, timeout: float) -> Response:
            untried.discard(address)
            deadline = call.started + self._timeout
            credential = self._credentials.current(min(CREDENTIAL_TIMEOUT, deadline - time.monotonic()))
            if call.is_cancelled:
                raise CancelledError
            with self._pool.connection(address, credential.tls) as connection:
                send: grpc.UnaryUnaryMultiCallable[bytes, Response]
                send = connection.channel.unary_unary(path, response_deserializer=response_type.FromString)
                try:
                    timeout = min(timeout, deadline - time.monotonic())
                    headers = (*credential.headers, _FAILOVER_HEADER) if untried else credential.headers
                    response = send(body, timeout=timeout, metadata=headers)
                except grpc.RpcError as status:
                    error, retry_after = _from_status(status)
                    if error.reason is None and status.code() not in _CONNECTION_FAILURES:
                        raise error from None
                    # A new channel resolves the name and connects at once, and does not wait on a dead connection.
                    connection.is_retired |= error.reason is None
                    raise AttemptFailed(
                        error,
                        retry_after=retry_after,
                        unreachable=error.reason is None and "connection refused" in str(error).lower(),
                        renewable=error.reason == "CREDENTIAL_REJECTED" and self._credentials.may_replace(credential),
                    ) from None
            try:
                verify_checksums(response)
            except Error as error:
                raise AttemptFailed(error) from None
            return response

        return self._failover.run(attempt, call.started)


class AsyncTransport:
    """Runs the calls of a `Transport` on threads. They are its own, so an outage cannot use up the event loop's."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._threads = ThreadPoolExecutor(32, thread_name_prefix="chancery")

    async def call(self, method: str, request: Message, response_type: type[Response]) -> Response:
        """Awaits `Transport.call`."""
        return await self.run(lambda: self._transport.call(method, request, response_type))

    async def run(self, function: Callable[[], T]) -> T:
        """Awaits a function that uses the transport. Its timeout starts now, and cancellation ends its retries."""
        self._transport.check_usable()
        call, context = _Call(time.monotonic()), contextvars.Context()
        context.run(_async_call.set, call)
        try:
            return await asyncio.get_running_loop().run_in_executor(self._threads, context.run, function)
        except asyncio.CancelledError:
            call.is_cancelled = True
            raise

    def close(self) -> None:
        """Ends each thread once it is idle."""
        self._threads.shutdown(wait=False)


@dataclass
class _Call:
    started: float
    is_cancelled: bool = False


@dataclass
class _Connection:
    channel: grpc.Channel
    tls: Tls
    calls: int = 0
    # A retired connection gets no new calls, and is closed when its last call ends.
    is_retired: bool = False


class _Pool:
    """The current connection to each node."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connections: dict[str, _Connection] = {}
        self._closed = False

    @contextlib.contextmanager
    def connection(self, address: str, tls: Tls) -> Iterator[_Connection]:
        with self._lock:
            if self._closed:
                raise Error("the client is closed")
            connection = self._connections.get(address)
            # A connection is valid only as long as the certificate from its handshake.
            if connection is None or connection.is_retired or connection.tls != tls:
                if connection:
                    _retire(connection)
                connection = self._connections[address] = _Connection(_open_channel(address, tls), tls)
            connection.calls += 1
        try:
            yield connection
        finally:
            with self._lock:
                connection.calls -= 1
                if connection.is_retired:
                    _retire(connection)

    def close(self) -> None:
        with self._lock:
            self._closed = True
            while self._connections:
                _retire(self._connections.popitem()[1])


def _retire(connection: _Connection) -> None:
    connection.is_retired = True
    if connection.calls == 0:
        connection.channel.close()


def _open_channel(address: str, tls: Tls) -> grpc.Channel:
    options: list[tuple[str, int | str]] = [
        ("grpc.enable_http_proxy", 0),
        ("grpc.enable_retries", 0),
        ("grpc.use_local_subchannel_pool", 1),
    ]
    if tls.server_name:
        options.append(("grpc.ssl_target_name_override", tls.server_name))
    return grpc.secure_channel(
        f"dns:///{address}", grpc.ssl_channel_credentials(tls.roots, tls.key, tls.chain), options
    )


def _from_status(status: grpc.RpcError) -> tuple[Error, float]:
    """Returns the error of a failed call, and the delay in seconds that the node asks for before a retry."""
    reason, delay = None, 0.0
    trailers: Any = status.trailing_metadata()
    for name, value in trailers or ():
        if name == "grpc-status-details-bin":
            with contextlib.suppress(DecodeError):
                for detail in _wire.Status.FromString(value).details:
                    if detail.type_url.endswith("/google.rpc.ErrorInfo"):
                        info = _wire.ErrorInfo.FromString(detail.value)
                        reason = info.reason if info.domain == "chancery" else reason
                    elif detail.type_url.endswith("/google.rpc.RetryInfo"):
                        duration = _wire.RetryInfo.FromString(detail.value).retry_delay
                        delay = duration.seconds + duration.nanos / 1e9
    message = status.details() or ""
    return Error(message if reason else f"{status.code().name}: {message}", reason), delay


def _is_forked() -> bool:
    return _grpc_pid not in (None, os.getpid())


def _close(credentials: CredentialSource, pool: _Pool) -> None:
    # In a forked child, the connections belong to the parent and the locks may be held forever.
    if not _is_forked():
        credentials.close()
        pool.close()
