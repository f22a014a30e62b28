"""Reads the commands of a guide in docs/, and compares their output with the guide's."""

import contextlib
import os
import re
import select
import signal
import subprocess
import textwrap
from dataclasses import dataclass

from . import tools
from .process import CommandFailed, environment, step, wait_for

BLOCK = re.compile(r"```sh\n(.*?) *```(?:\s*```text\n(.*?) *```)?", re.DOTALL)


@dataclass
class Block:
    """A block of commands, the paragraph that introduces it, and the output that follows it, if any."""

    prose: str
    script: str
    expected: str


def blocks(page, section=None, replace=("", "")):
    """The blocks of a page or of one section, after replacing one string with another."""
    text = (tools.REPOSITORY / "docs" / page).read_text().replace(*replace)
    if section:
        text = text.split(f"\n## {section}\n")[1].split("\n## ")[0]
    found = []
    for match in BLOCK.finditer(text):
        prose = re.split(r"\n\n|\n(?=\d+\. )", text[: match.start()].strip())[-1]
        found.append(Block(" ".join(prose.split()), textwrap.dedent(match[1]), textwrap.dedent(match[2] or "")))
    assert found, f"{page} has no commands in `{section}`"
    return found


class Terminal:
    """One shell, which keeps its variables, directory and background jobs from one script to the next."""

    def __init__(self, directory, env):
        self._script, self._log = directory / "script.sh", directory / "terminal.log"
        self._log.touch()
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        self._shell = subprocess.Popen(["bash"], cwd=directory, env=environment(env), start_new_session=True, **pipes)
        print("set -o pipefail; trap 'status=$?' ERR", file=self._shell.stdin)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with self._shell, contextlib.suppress(ProcessLookupError):
            os.killpg(self._shell.pid, signal.SIGKILL)

    def run(self, script):
        """Returns the script's output and errors, or raises `CommandFailed` if any of its commands failed."""
        start = self._log.stat().st_size
        self._script.write_text(script)
        print(f"status=0; . {self._script} </dev/null >>{self._log} 2>&1; echo $status", file=self._shell.stdin)
        assert select.select([self._shell.stdout], [], [], tools.INSTALL_TIMEOUT)[0], f"timed out:\n{script}"
        status, output = int(self._shell.stdout.readline()), self._log.read_bytes()[start:].decode()
        if status != 0:
            done = subprocess.CompletedProcess(script, status, output)
            raise CommandFailed(f"exited with {status}:\n{script}\n{output}", done)
        return output


class Reader:
    """Follows a guide as a person would. Where an expected output has one of `placeholders`, the reader remembers the
    actual value, and uses it in later commands."""

    def __init__(self, placeholders=()):
        self.values = dict.fromkeys(placeholders)
        self.scripts_run = set()

    def follow(self, block, execute):
        """Runs a block with `execute`, which takes a script and returns its output or raises `CommandFailed`.

        The block must fail if and only if its output shows an error. It runs once, unless the prose says to repeat it.
        """
        step(block.script.splitlines()[0])
        script = block.script
        for name, value in self.values.items():
            script = script.replace(name, value or name)

        def attempt():
            should_fail = re.search("^error", block.expected, re.MULTILINE)
            try:
                output = execute(script)
                assert not should_fail, f"expected an error from:\n{script}"
            except CommandFailed as failure:
                if not should_fail:
                    raise
                output = failure.done.stdout
            self._compare(block.expected, output)
            return True

        if re.search(r"[Rr]epeats? this until", block.prose):
            wait_for(f"`{block.prose}`", attempt, timeout=400, retry_on=AssertionError)
        else:
            attempt()
        self.scripts_run.add(block.script)

    def _compare(self, expected, output):
        """Each expected line must be a line of the output, in order. `…` matches anything, and spacing is ignored."""
        lines = iter(output.splitlines())
        for wanted in expected.splitlines():
            pattern = re.escape(" ".join(wanted.split())).replace("…", ".*")
            for name in self.values:
                pattern = pattern.replace(name, rf"(?P<{name}>[\w.-]+)")
            match = next(filter(None, (re.fullmatch(pattern, " ".join(line.split())) for line in lines)), None)
            assert match, f"expected `{wanted}` in:\n{output}"
            self.values |= match.groupdict()
