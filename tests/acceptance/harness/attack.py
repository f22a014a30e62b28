"""Measures attacks from the outside, and prints the times next to those that the cluster recorded."""

import calendar
import contextlib
import http.client
import threading
import time

from .process import TIMEOUT

POLL_SECONDS = 0.1


class Attack:
    """A context manager to enter just before the first malicious call. It notes when a finding first appears."""

    def __init__(self, shop, name, subject):
        self.name, self.subject = name, subject
        # Seconds from the first call.
        self.detected = self.refused = None
        self._shop = shop
        self._abandoned = threading.Event()
        self._watcher = threading.Thread(target=self._watch)

    def __enter__(self):
        self._started = time.monotonic()
        self._watcher.start()
        return self

    def __exit__(self, kind, error, traceback):
        self._watcher.join(0 if error else TIMEOUT)
        self._abandoned.set()
        self._watcher.join()
        assert error or self.detected, f"{self.name}: no finding about {self.subject} after {TIMEOUT} s"

    def repeat_until(self, refusal, call, pause=POLL_SECONDS):
        """Repeats a call that policy permits until it returns the status `refusal`."""
        deadline = time.monotonic() + TIMEOUT
        while (status := call()) != refusal:
            assert time.monotonic() < deadline, f"{self.name}: got {status}, {self._shop.findings(self.subject)}"
            time.sleep(pause)
        self.refused = self.refused or time.monotonic() - self._started

    def _watch(self):
        while not self._abandoned.wait(POLL_SECONDS):
            with contextlib.suppress(OSError, http.client.HTTPException):
                if self._shop.findings(self.subject):
                    self.detected = time.monotonic() - self._started
                    return


def format_times(shop, attacks):
    """A table of each attack's times."""
    rows = [("Attack", "the finding", "the first refusal", "time to detect", "time to respond")]
    for attack in attacks:
        for finding in shop.findings(attack.subject)[-1:]:
            created, effective = parse_time(finding["createTime"]), finding.get("response", {}).get("effectiveTime")
            recorded = created - parse_time(finding["firstEventTime"]), effective and parse_time(effective) - created
            times = (attack.detected, attack.refused, *recorded)
            rows.append((attack.name, *("-" if each is None else f"{each:.2f} s" for each in times)))
    heading = f"{'':34}{'Measured from the first call to':38}Recorded by the cluster"
    return "\n".join([heading, *("{:34}{:19}{:19}{:19}{}".format(*row) for row in rows)])


def parse_time(timestamp):
    """Converts an RFC 3339 time in UTC to seconds."""
    whole, _, fraction = timestamp.removesuffix("Z").partition(".")
    return calendar.timegm(time.strptime(whole, "%Y-%m-%dT%H:%M:%S")) + float(f"0.{fraction}")
