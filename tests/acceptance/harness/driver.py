"""Drives a program that uses one of the SDKs, with one long-lived client and no data key cache.

The program configures its SDK from the environment, and answers each JSON line on its input with one on its output:

    {"op": OPERATION, "key": SHORT_NAME, "context": {NAME: VALUE}, "aad": BASE64, "data": BASE64}
    {"data": BASE64} or {"error": TEXT}

The operations are `encrypt_value`, `decrypt_value`, `encrypt_stream`, `decrypt_stream` and `rewrap`. With an empty key,
`rewrap` keeps the key of the data.
"""

import json
import os
import select
import subprocess
import threading
import time
import uuid
from base64 import b64decode, b64encode

from . import audit
from .process import TIMEOUT, CommandFailed, wait_for


class Driver:
    """One running program."""

    def __init__(self, cluster, name, command, env):
        self.name = name
        self._process = cluster.spawn(name, command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def call(self, operation, data, key="orders", context=None, aad=b""):
        """Returns the output of one operation, or raises `CommandFailed` with the SDK's error."""
        request = {"op": operation, "key": key, "context": context or {}}
        request |= {"aad": b64encode(aad).decode(), "data": b64encode(data).decode()}
        child = self._process.child
        print(json.dumps(request), file=child.stdin, flush=True)
        line = child.stdout.readline() if select.select([child.stdout], [], [], TIMEOUT)[0] else ""
        assert line, f"{self.name} did not reply:\n{self._process.log.read_text()}"
        reply = json.loads(line)
        if "error" in reply:
            raise CommandFailed(f"{self.name}: {operation} failed: {reply['error']}")
        return b64decode(reply["data"])


class Traffic:
    """A context manager that makes a driver encrypt and decrypt continuously. It never retries."""

    def __init__(self, cluster, driver):
        self.name = driver.name
        self.longest_round = 0
        self._cluster, self._driver = cluster, driver
        # The marker in the encryption context of each completed round.
        self._markers = []
        self._error = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, kind, error, traceback):
        self._stopping.set()
        self._thread.join()
        if error is None:
            self.rounds()

    def rounds(self):
        """The number of completed rounds. Fails if any call has failed."""
        if self._error:
            raise AssertionError(f"the {self.name} application saw an error: {self._error}") from self._error
        return len(self._markers)

    def advance(self):
        """Waits for a round that starts after now."""
        target = self.rounds() + 2
        wait_for(f"{self.name} to complete a round", lambda: self.rounds() >= target)

    def record(self):
        """An audit record of a round that starts after now. It shows which node was called, and with which SVID."""
        self.advance()
        marker = self._markers[-1]
        return wait_for(f"an audit record of {self.name}", lambda: audit.find(self._cluster, marker))

    def _run(self):
        try:
            # The pause limits the load.
            while not self._stopping.wait(0.1):
                context, started = {"marker": uuid.uuid4().hex}, time.monotonic()
                for kind, size in (("value", 20), ("stream", 70_000)):
                    plaintext = os.urandom(size)
                    ciphertext = self._driver.call(f"encrypt_{kind}", plaintext, context=context)
                    assert self._driver.call(f"decrypt_{kind}", ciphertext, context=context) == plaintext
                self.longest_round = max(self.longest_round, time.monotonic() - started)
                self._markers.append(context["marker"])
        except Exception as error:
            self._error = error
