"""Runs commands and background processes, and waits for conditions."""

import contextlib
import itertools
import os
import random
import shlex
import signal
import socket
import subprocess
import time

# Generous, because the machine may be busy.
TIMEOUT = 120

# Below the ephemeral range, so that the ports of a stopped node stay free.
_ports = itertools.count(random.randrange(10_000, 30_000))


class CommandFailed(AssertionError):
    """A command exited with a non-zero status. The message contains its output."""

    def __init__(self, message, done=None):
        super().__init__(message)
        # The `CompletedProcess`, if `run` raised this.
        self.done = done


def run(*command, env=None, input="", timeout=TIMEOUT, **options):
    """Runs a command to completion and returns its standard output."""
    command = [str(part) for part in command]
    done = subprocess.run(
        command, env=environment(env), input=input, timeout=timeout, capture_output=True, text=True, **options
    )
    if done.returncode != 0:
        message = f"`{shlex.join(command)}` exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        raise CommandFailed(message, done)
    return done.stdout


def environment(extra):
    """Our environment plus `extra`, without the caller's settings for the clouds, Chancery and PostgreSQL."""
    prefixes = ("AWS_", "AZURE_", "GOOGLE_", "CHANCERY_", "PG")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}
    return inherited | {name: str(value) for name, value in (extra or {}).items()}


def wait_for(what, condition, timeout=TIMEOUT, retry_on=(CommandFailed, OSError)):
    """Returns the first true result of `condition`. By default, a failed command or connection counts as false."""
    deadline = time.monotonic() + timeout
    while True:
        error = None
        try:
            if result := condition():
                return result
        except retry_on as failure:
            error = failure
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out after {timeout} s waiting for {what}") from error
        time.sleep(0.2)


def step(description):
    """Reports progress."""
    print(f"  {time.strftime('%H:%M:%S')} {description}", flush=True)


def free_port():
    """A loopback port that is free and that this run has not used."""
    while True:
        port = next(_ports)
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
                return port
            except OSError:
                continue


class Process:
    """A background process that appends its output to a log file."""

    def __init__(self, command, log, env=None, stop_signal=signal.SIGTERM, **options):
        self.log = log
        self._stop_signal = stop_signal
        with open(log, "ab") as output:
            options = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output} | options
            self.child = subprocess.Popen([str(part) for part in command], env=environment(env), **options)

    def assert_running(self):
        if self.child.poll() is not None:
            tail = "\n".join(self.log.read_text(errors="replace").splitlines()[-20:])
            raise AssertionError(f"{self.log.stem} exited with {self.child.returncode}:\n{tail}")

    def resident_bytes(self):
        """The process's resident memory."""
        self.assert_running()
        with open(f"/proc/{self.child.pid}/statm") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def wait_for_peak_bytes(self):
        """Waits for the process to exit, and returns its peak resident memory."""
        # The `ru_maxrss` of a child would include our own memory from before it executed its program.
        peak, deadline = 0, time.monotonic() + TIMEOUT
        while self.child.poll() is None:
            assert time.monotonic() < deadline, f"{self.log.stem} did not exit within {TIMEOUT} s"
            with open(f"/proc/{self.child.pid}/status") as file:
                peak = next((int(line.split()[1]) * 1024 for line in file if line.startswith("VmHWM:")), peak)
            time.sleep(0.01)
        return peak

    def kill(self):
        self.child.kill()
        self.child.wait()

    def stop(self):
        self.child.send_signal(self._stop_signal)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.child.wait(timeout=20)
        # Leaving the block closes the pipes and reaps the process.
        with contextlib.suppress(BrokenPipeError), self.child:
            self.child.kill()
