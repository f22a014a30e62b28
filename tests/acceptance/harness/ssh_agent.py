"""OpenSSH's ssh-agent, with keys in SoftHSM as a stand-in for a smart card."""

import os
import tempfile
from pathlib import Path

from . import tools
from .process import Process, run, wait_for

MODULE = "/usr/lib/softhsm/libsofthsm2.so"
PIN = "123456"


class SshAgent:
    """A running agent. Commands that use it need the variables in `env`."""

    def __init__(self, directory):
        for program in ("ssh-agent", "softhsm2-util", "pkcs11-tool"):
            tools.require(program)
        self._directory, self._module = Path(tempfile.mkdtemp(prefix="ssh-", dir=directory)), os.path.realpath(MODULE)
        (self._directory / "tokens").mkdir()
        config, askpass = self._directory / "softhsm2.conf", self._directory / "askpass"
        config.write_text(f"directories.tokendir = {self._directory / 'tokens'}\n")
        askpass.write_text(f"#!/bin/sh\necho {PIN}\n")
        askpass.chmod(0o700)
        # The path of a socket must be short.
        self._sockets = tempfile.TemporaryDirectory()
        socket = Path(self._sockets.name) / "agent"
        self.env = {"SSH_AUTH_SOCK": str(socket)}
        self._env = self.env | {"SOFTHSM2_CONF": config, "SSH_ASKPASS": askpass, "SSH_ASKPASS_REQUIRE": "force"}
        command = ["ssh-agent", "-D", "-a", socket, "-P", self._module]
        self._process = Process(command, self._directory / "ssh-agent.log", self._env)
        wait_for("ssh-agent", socket.exists)

    def add_token_key(self, label):
        """Generates a P-256 key in a new token, and returns the path of its OpenSSH public key. Call it only once."""
        run("softhsm2-util", "--init-token", "--free", "--label", label, "--pin", PIN, "--so-pin", PIN, env=self._env)
        token = ["--module", self._module, "--token-label", label, "--login", "--pin", PIN]
        run("pkcs11-tool", *token, "--keypairgen", "--key-type", "EC:prime256v1", "--id", "01", env=self._env)
        run("ssh-add", "-s", self._module, env=self._env)
        path = self._directory / f"{label}.pub"
        path.write_text(run("ssh-add", "-L", env=self._env).splitlines()[-1] + "\n")
        return path

    def stop(self):
        self._process.stop()
        self._sockets.cleanup()
