"""Follows the runbook of an alert on a test cluster."""

import re
import subprocess

from . import tools
from .process import TIMEOUT, environment, run, step
from .prometheus import runbook_urls

# The test's processes do not run under systemd. These functions give what its commands would show.
SYSTEMD = """
journalctl() { cat "$LOG"; }
systemctl() { ps -p "$PID" || echo inactive; }
timedatectl() { date; }
"""


class Runbook:
    """The runbook of `alert`, followed on the host of `node`. `values` replace the words in capitals, and examples.

    `process` is what the host's journal shows, by default the node. With `page`, `alert` is a heading on that page.
    """

    def __init__(self, cluster, alert, node, process=None, values=None, page=None):
        path = page or runbook_urls()[alert].split("#")[0]
        text = (tools.REPOSITORY / path).read_text().split(f"\n## {alert}\n")[1].split("\n## ")[0]
        self._diagnosis = re.search(r"(?s)\*\*Diagnosis.*?```sh\n(.*?)```", text)[1].splitlines()
        self._fix = " ".join(text.split("**Fix.**")[1].split())
        self._cluster, self._node, self._process = cluster, node, process or node.process
        self._values = {
            "--config /etc/chancery/chancery.toml": " ".join(map(str, node.flags())),
            "/var/lib/chancery": node.data,
            "127.0.0.1:7445": node.health,
            # Only the number of samples differs.
            "vmstat 1 10": "vmstat 1 1",
        } | (values or {})

    def diagnose(self):
        """Runs every command of the diagnosis and returns the output. A command may report the fault by failing."""
        output = ""
        for line in self._diagnosis:
            options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": TIMEOUT}
            done = subprocess.run(self._command(line), env=environment(self._env()), **options)
            # 2 is a usage error, and 127 an unknown command.
            assert done.returncode not in (2, 127), f"`{line}` exited with {done.returncode}:\n{done.stdout}"
            output += done.stdout
        return output

    def fix(self, command, values=None):
        """Runs a command that the fix must contain, and returns its output."""
        assert f"`{command}`" in self._fix, f"the runbook does not say `{command}`: {self._fix}"
        self._values |= values or {}
        step(command)
        return run(*self._command(command), env=self._env(), cwd=self._cluster.directory)

    def says(self, advice):
        """Checks that the fix contains the advice that the test is about to follow."""
        assert advice in self._fix, f"the runbook does not say `{advice}`: {self._fix}"

    def _command(self, line):
        pattern = "|".join(rf"(?<![A-Z]){re.escape(name)}(?![A-Z])" for name in self._values)
        line = re.sub(pattern, lambda match: str(self._values[match[0]]), line)
        return ["bash", "-c", f'{SYSTEMD}chancery() {{ "$PROGRAM" "$@"; }}\n{line}']

    def _env(self):
        host = {"PROGRAM": tools.chancery(), "LOG": self._process.log, "PID": self._process.child.pid, "no_proxy": "*"}
        return self._cluster.cli_environment() | host | {"CHANCERY_TIMEOUT": "15s"}
