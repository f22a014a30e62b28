"""Network namespaces whose packets to each other are delayed, and can be dropped. Requires root.

Each namespace has one TUN device, and a process copies packets between them. Unlike `tc netem`, which many kernels
lack, that works wherever /dev/net/tun exists.
"""

import collections
import contextlib
import ctypes
import fcntl
import multiprocessing
import os
import select
import struct
import time

from . import tools
from .process import run

# From linux/sched.h and linux/if_tun.h.
CLONE_NEWNET, TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x4000_0000, 0x4004_54CA, 0x0001, 0x1000


class Network:
    """A context manager with a namespace for each of `names`, and no route outside. `round_trip` is in seconds."""

    def __init__(self, names, round_trip):
        self._names, self._round_trip = list(names), round_trip
        self._namespaces = {}
        # For each namespace, the others that it was disconnected from. The forwarder shares this memory.
        self._cuts = [multiprocessing.RawArray("b", len(self._names)) for _ in self._names]

    def __enter__(self):
        if os.geteuid() != 0:
            raise RuntimeError("this suite creates network namespaces, so it must run as root")
        with contextlib.ExitStack() as stack:
            devices = [stack.enter_context(self._create(name)) for name in self._names]
            arguments = devices, self._cuts, self._round_trip / 2, os.getpid()
            forwarder = multiprocessing.get_context("fork").Process(target=_forward, args=arguments)
            forwarder.start()
            stack.callback(forwarder.join)
            stack.callback(forwarder.kill)
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._cleanup.close()

    def address(self, name):
        """The IP address of a namespace."""
        return f"192.0.2.{self._names.index(name) + 1}"

    @contextlib.contextmanager
    def inside(self, name):
        """Moves this thread into a namespace. The sockets, threads and processes that it creates stay there."""
        with _returning():
            _libc("setns", self._namespaces[name].fileno(), CLONE_NEWNET)
            yield

    def disconnect(self, name, *others):
        """Silently drops new packets between `name` and `others`, or all others. Those in flight still arrive."""
        self._cuts[self._names.index(name)][:] = [each in (others or self._names) for each in self._names]

    def reconnect(self, name):
        """Undoes `disconnect(name)`, but not that of another namespace."""
        self._cuts[self._names.index(name)][:] = [False] * len(self._names)

    @contextlib.contextmanager
    def _create(self, name):
        """Creates a namespace, and yields the file descriptor of its device."""
        with contextlib.ExitStack() as files:
            with _returning():
                _libc("unshare", CLONE_NEWNET)
                self._namespaces[name] = files.enter_context(open("/proc/thread-self/ns/net"))
                device = files.enter_context(open("/dev/net/tun", "r+b", buffering=0))
                fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN | IFF_NO_PI))
                setup = f"link set lo up\naddress add {self.address(name)}/24 dev wan\nlink set wan up\n"
                run(tools.require("ip"), "-batch", "-", input=setup)
            yield device.fileno()


def _forward(devices, cuts, delay, parent):
    """Copies each IPv4 packet to the device of its destination after `delay`, while the parent process lives."""
    in_flight = collections.deque()
    while os.getppid() == parent:
        timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else 1
        for device in select.select(devices, [], [], timeout)[0]:
            packet = os.read(device, 1 << 16)
            # Byte 19 is the last one of the destination address (RFC 791 §3.1).
            version, source, destination = packet[0] >> 4, devices.index(device), packet[19] - 1
            is_routable = version == 4 and destination in range(len(devices))
            if is_routable and not (cuts[source][destination] or cuts[destination][source]):
                in_flight.append((time.monotonic() + delay, devices[destination], packet))
        while in_flight and in_flight[0][0] <= time.monotonic():
            os.write(*in_flight.popleft()[1:])


@contextlib.contextmanager
def _returning():
    """Returns this thread to its current namespace afterward."""
    with open("/proc/thread-self/ns/net") as original:
        try:
            yield
        finally:
            _libc("setns", original.fileno(), CLONE_NEWNET)


def _libc(function, *arguments):
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), f"{function} failed: {os.strerror(ctypes.get_errno())}")
