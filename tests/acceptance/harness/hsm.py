"""A SoftHSM token that all nodes share, as they would a network HSM."""

import contextlib
import fcntl

from . import tools
from .process import run
from .ssh_agent import MODULE, PIN

LABEL = "chancery"


class SoftHsm:
    """Gives a cluster's nodes the token from their next start."""

    def __init__(self, cluster):
        for program in ("softhsm2-util", "pkcs11-tool"):
            tools.require(program)
        self._cluster, self._directory = cluster, cluster.directory / "hsm"
        self._tokens, self._empty = self._directory / "tokens", self._directory / "empty"
        self._tokens.mkdir(parents=True)
        self._empty.mkdir()
        self.pin_file = self._directory / "pin"
        self.pin_file.touch(0o600)
        self.pin_file.write_text(PIN)
        options = ["--free", "--label", LABEL, "--pin", PIN, "--so-pin", PIN]
        run("softhsm2-util", "--init-token", *options, env=self._environment("tool"))
        cluster.node_env = lambda node: self._environment(node) | {
            "CHANCERY_SEAL_PKCS11_MODULE": MODULE,
            "CHANCERY_SEAL_PKCS11_TOKEN": LABEL,
            "CHANCERY_SEAL_PKCS11_PIN_FILE": self.pin_file,
        }

    def tool(self, *arguments):
        """Runs pkcs11-tool with the nodes' PIN, as root on a node could."""
        login = ["--module", MODULE, "--token-label", LABEL, "--login", "--pin", PIN]
        return run("pkcs11-tool", *login, *arguments, env=self._environment("tool"))

    def remove(self, *nodes):
        """Takes the token away from these nodes, or from all."""
        for node in nodes or self._cluster.nodes:
            self._link(node, self._empty)

    def insert(self):
        """Gives the token back to all nodes."""
        for node in self._cluster.nodes:
            self._link(node, self._tokens)

    @contextlib.contextmanager
    def away(self, *nodes):
        self.remove(*nodes)
        try:
            yield
        finally:
            self.insert()

    @contextlib.contextmanager
    def hung(self):
        """Makes every call to the token block, by holding the locks of its files."""
        with contextlib.ExitStack() as files:
            for path in self._tokens.glob("*/generation"):
                fcntl.lockf(files.enter_context(path.open("r+b")), fcntl.LOCK_EX)
            yield

    def _environment(self, user):
        """Each user reaches the token through a link of its own."""
        config = self._directory / f"{user}.conf"
        if not config.exists():
            self._link(user, self._tokens)
            config.write_text(f"directories.tokendir = {self._directory / str(user)}\n")
        return {"SOFTHSM2_CONF": config}

    def _link(self, user, target):
        new = self._directory / "link"
        new.symlink_to(target)
        new.replace(self._directory / str(user))
