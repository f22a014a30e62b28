"""Real faults for a cluster's disks, memory and network, and a client that keeps calling a node."""

import collections
import contextlib
import http.client
import json
import os
import queue
import socket
import ssl
import threading
import time

from . import tools
from .process import free_port, run

Call = collections.namedtuple("Call", "start seconds status body")


@contextlib.contextmanager
def frozen(*mount_points):
    """Blocks every write to some file systems. No write fails."""
    with contextlib.ExitStack() as stack:
        for mount_point in mount_points:
            # fsfreeze would freeze whichever file system contains the path.
            assert os.path.ismount(mount_point), mount_point
            run(tools.require("fsfreeze"), "--freeze", mount_point)
            stack.callback(run, "fsfreeze", "--unfreeze", mount_point)
        yield


@contextlib.contextmanager
def unusable(directory):
    """Puts a file in the place of a directory, so that even root can create nothing in it."""
    moved = directory.rename(directory.with_suffix(".moved"))
    directory.touch()
    try:
        yield
    finally:
        directory.unlink()
        moved.rename(directory)


@contextlib.contextmanager
def slow_syncs(cluster, node, seconds):
    """Delays each of a node's syncs."""
    inject = f"inject=fdatasync,fsync:delay_enter={int(seconds * 1e6)}"
    command = [tools.require("strace"), "-qq", "-f", "-o", os.devnull, "-e", "trace=fdatasync,fsync", "-e", inject]
    strace = cluster.spawn("strace", [*command, "-p", node.process.child.pid])
    try:
        yield
        strace.assert_running()
    finally:
        strace.stop()


def corrupt_memory(process, old, new):
    """Replaces bytes wherever they are in a process's heap, as faulty memory would change them."""
    pid, count = process.child.pid, 0
    with open(f"/proc/{pid}/maps") as maps, open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        for addresses, permissions, *_ in map(str.split, maps.readlines()):
            start, end = (int(address, 16) for address in addresses.split("-"))
            # A region may be unmapped in the meantime.
            with contextlib.suppress(OSError):
                data = os.pread(memory.fileno(), end - start, start) if permissions == "rw-p" else b""
                at = -1
                while (at := data.find(old, at + 1)) >= 0:
                    count += os.pwrite(memory.fileno(), new, start + at) > 0
    assert count, f"{old} is not in the memory of {process.log.stem}"


class SlowLink:
    """A TCP proxy at `address` that delays each direction by `delay` seconds."""

    def __init__(self, cluster, target):
        self.delay = 0
        self._target = target.split(":")
        self._listener = socket.create_server(("127.0.0.1", free_port()))
        self.address = "%s:%d" % self._listener.getsockname()
        cluster.on_exit(self._listener.close)
        _start_thread(self._accept)

    def _accept(self):
        while self._listener.fileno() >= 0:
            with contextlib.suppress(OSError):
                _start_thread(self._serve, self._listener.accept()[0])

    def _serve(self, client):
        with contextlib.suppress(OSError), client, socket.create_connection(self._target) as server:
            other_direction = _start_thread(self._copy, server, client)
            self._copy(client, server)
            other_direction.join()

    def _copy(self, source, destination):
        pending = queue.Queue()

        def send():
            with contextlib.suppress(OSError):
                destination.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                for due, data in iter(pending.get, None):
                    time.sleep(max(0, due - time.monotonic()))
                    destination.sendall(data)
            with contextlib.suppress(OSError):
                destination.shutdown(socket.SHUT_RDWR)

        sender = _start_thread(send)
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                pending.put((time.monotonic() + self.delay, data))
        pending.put(None)
        sender.join()


class Load:
    """A context manager that keeps posting to one node with the credentials of a `Curl`, and records the `calls`."""

    def __init__(self, curl, node, path, body, pause=0.05):
        """`body` may be a function of the call's number."""
        self.calls = []
        self._tls = ssl.create_default_context(cafile=curl.ca_file)
        self._tls.load_cert_chain(curl.certificate, curl.key)
        self._arguments = node.address, path, body, pause
        self._stop = threading.Event()

    def __enter__(self):
        self._thread = _start_thread(self._run, *self._arguments)
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()

    def succeeded_since(self, start):
        """The first successful call that began after a monotonic time, if any."""
        return next((call for call in self.calls if call.start > start and call.status == 200), None)

    def _run(self, address, path, body, pause):
        with contextlib.closing(http.client.HTTPSConnection(address, context=self._tls, timeout=60)) as connection:
            while not self._stop.wait(pause):
                start = time.monotonic()
                message = body(len(self.calls)) if callable(body) else body
                try:
                    connection.request("POST", path, json.dumps(message), {"Content-Type": "application/json"})
                    response = connection.getresponse()
                    result = response.status, response.read().decode()
                except (OSError, http.client.HTTPException) as error:
                    connection.close()
                    result = None, repr(error)
                self.calls.append(Call(start, time.monotonic() - start, *result))


def _start_thread(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread
