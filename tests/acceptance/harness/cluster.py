"""A cluster of real nodes and agents on loopback, administered through the command line."""

import contextlib
import hashlib
import http.client
import json
import re
import shutil
import tempfile
import unittest
from base64 import b64decode
from pathlib import Path

from . import tools
from .process import Process, free_port, run, wait_for

TRUST_DOMAIN = "example.org"
SERVER_ID = f"spiffe://{TRUST_DOMAIN}/chancery/server"
DAY = 24 * 60 * 60


def spiffe_id(name):
    """The SPIFFE ID of an entry in the default namespace."""
    return f"spiffe://{TRUST_DOMAIN}/ns/default/{name}"


class Cluster:
    """A context manager that stops every process on exit, and keeps the logs if there was an error.

    With `clock_offset` (seconds), nodes, agents and the command line run under libfaketime. With `disk_size`
    (bytes), each node has its own ext4 file system, which needs root. With `vault_api`, `aws_api` or `kmip`, nodes
    also serve that API.
    """

    def __init__(self, clock_offset=None, disk_size=None, vault_api=False, aws_api=False, kmip=False):
        # Not under target/: socket paths must be short, and other users must be able to reach delivered files.
        self.directory = Path(tempfile.mkdtemp(prefix="chancery-acceptance-"))
        self.directory.chmod(0o755)
        self.nodes = []
        # The agents' processes by name.
        self.agents = {}
        self.env = {}
        self.disk_size = disk_size
        self.vault_api = vault_api
        self.aws_api = aws_api
        self.kmip = kmip
        # The configuration file (TOML) that nodes read from their next start.
        self.config = ""
        # Whether nodes keep serving for the default drain period when they are stopped.
        self.drains = False
        # The seal type of new nodes.
        self.seal = "file"
        # The program that nodes run from their next start.
        self.server_program = tools.chancery()
        # Called with a node as soon as a wait for its readiness ends.
        self.on_ready = lambda node: None
        # Returns more environment variables for a node that is about to start.
        self.node_env = lambda node: {}
        # These exist once `backup_config` has been called.
        self.backups, self.backup_key = self.directory / "backups", self.directory / "backup.key"
        self._recipient = None
        self._started_nodes = 0
        self._join_flags = []
        self._cleanup = contextlib.ExitStack()
        if clock_offset is not None:
            self.set_clock_offset(clock_offset)
            self.env = tools.faketime_environment(self.directory / "clock")

    def __enter__(self):
        return self

    def __exit__(self, kind, error, traceback):
        self._cleanup.close()
        if error is None:
            shutil.rmtree(self.directory)
        else:
            print(f"\nlogs and data are in {self.directory}", flush=True)

    def form(self):
        """Starts three voters and creates the admin `root`."""
        self.init()
        self.add_node()
        self.add_node()

    def init(self, *flags):
        """Starts the first node, creates the admin `root`, and returns the output of `init`."""
        first = self._new_node()
        first.start()
        wait_for("the admin socket", (first.data / "admin.sock").exists)
        flags = ["--trust-domain", TRUST_DOMAIN, "--dangerous-unencrypted-key", *flags]
        output = self.json("init", "--data-dir", first.data, *flags)
        first.wait_until_ready()
        self._join_flags = ["--cluster", output["cluster_id"], "--cluster-key", output["cluster_key_hash"]]
        return output

    def add_history(self):
        """Makes the cluster look used, since some defects appear only then.

        Afterwards it has a disabled key `retired`, a revoked operator, three voters (one a replacement, one restarted)
        and a learner.
        """
        self.cli("key", "create", "retired")
        self.cli("key", "disable", "retired")
        public_key = self.cli("auth", "operator", "key", "create", "--dangerous-unencrypted-key", credentials="former")
        self.cli("auth", "operator", "enroll", "former", "--role", "admin", "--cluster-wide", input=public_key)
        self.cli("auth", "operator", "revoke", "operators/former")
        self.add_node(replaces=self.nodes[1])
        self.add_node(learner=True)
        self.nodes[0].restart()

    def add_node(self, learner=False, replaces=None):
        """Joins a node, and returns it once it is ready and has its role."""
        token = self.directory / f"node-{self._started_nodes + 1}.token"
        if replaces:
            self.cli("cluster", "replace", replaces.id, "--out", token)
        else:
            self.cli("cluster", "token", "create", "--for", "node", "--out", token)
        node = self._new_node()
        node.start("--join", token, *(["--learner"] if learner else []))
        node.wait_until_ready()
        wait_for(f"{node} to have its role", lambda: self.members()[node.id]["voting"] != learner)
        if replaces:
            wait_for(f"the removal of {replaces}", lambda: replaces.id not in self.members())
            replaces.process.stop()
            self.nodes.remove(replaces)
        return node

    def backup_config(self, **settings):
        """Returns a line of `config` that backs up to `backups`, unless `settings` have a `url`, for `backup_key`."""
        if not self._recipient:
            self._recipient = run(tools.chancery(), "backup", "keygen", "--out", self.backup_key).split()[0]
        if "url" not in settings:
            self.backups.mkdir(exist_ok=True)
            settings["dir"] = str(self.backups)
        settings["recipients"] = [self._recipient]
        return f"backup = {{ {', '.join(f'{name} = {json.dumps(value)}' for name, value in settings.items())} }}\n"

    def restore(self, *flags):
        """Stops every node, and restores one new node with `backup_key`. The cluster assigns it another `id`."""
        while self.nodes:
            self.nodes.pop().process.stop()
        node = self._new_node()
        self.cli("backup", "restore", "--backup-key", self.backup_key, *flags, *node.flags())
        node.start()
        node.wait_until_ready()

    def add_operator(self, name, role, namespace="default"):
        """Enrolls an operator with one role. Its credentials are then available as `credentials=name`."""
        public_key = self.cli("auth", "operator", "key", "create", "--dangerous-unencrypted-key", credentials=name)
        self.cli("auth", "operator", "enroll", name, "--role", role, "--namespace", namespace, input=public_key)
        self.cli("auth", "operator", "key", "join", name, *self._join_flags, credentials=name)

    def add_agent(self, name, files=(), namespace=None, config=""):
        """Starts an agent and returns its socket. `namespace` may be several, separated by spaces.

        Each item of `files` is a `[[program]]` table to add to `config`.
        """
        token, socket = self.directory / f"{name}.token", self.directory / f"{name}.sock"
        scope = [part for each in (namespace or "").split() for part in ("--allowed-namespace", each)]
        self.cli("cluster", "token", "create", "--for", "agent", "--agent", name, *scope, "--out", token)
        command = ["agent", "run", "--data-dir", self.directory / name, "--socket", socket, "--join", token]
        if files or config:
            lines = [config]
            for table in files:
                lines += ["[[program]]", *(f"{key} = {json.dumps(value, default=str)}" for key, value in table.items())]
            command += ["--config", self.write(f"{name}.toml", "\n".join(lines))]
        agent = self.agents[name] = self.spawn(name, [tools.chancery(), *command], env=self.env)
        wait_for(f"agent {name}", lambda: agent.assert_running() or self.cli("agent", "health", "--socket", socket))
        return socket

    def cli(self, *arguments, credentials="root", node=None, **options):
        """Runs `chancery` as an operator, against `node` or any node, and returns its standard output."""
        return run(tools.chancery(), *arguments, env=self.cli_environment(credentials, node), **options)

    def cli_environment(self, credentials="root", node=None):
        return self.env | {
            "CHANCERY_CREDENTIALS": self.directory / credentials,
            "CHANCERY_ADDR": ",".join(each.address for each in ([node] if node else self.nodes)),
            "CHANCERY_TIMEOUT": "60s",
        }

    def json(self, *arguments, **options):
        return json.loads(self.cli(*arguments, "-o", "json", **options))

    def members(self):
        """The rows of `cluster status` by node ID. Fails while a node is unhealthy."""
        rows = self.json("cluster", "status")["nodes"]
        return {int(row["node"].removeprefix("node-")): row for row in rows}

    def leader(self):
        """Waits until a running node is the leader, and returns it."""
        running = [node for node in self.nodes if node.process.child.poll() is None]
        return wait_for("a leader", lambda: next((node for node in running if node.metric("raft_leader")), None))

    def authority_of(self, certificate):
        """The ID of the CA in the bundle that signed a certificate, which is the SHA-256 of its public key."""
        openssl = tools.require("openssl")
        wanted = run(openssl, "x509", "-noout", "-ext", "authorityKeyIdentifier", input=certificate).split()[-1]
        for root in re.findall(r"-----BEGIN.*?-----END CERTIFICATE-----", self.cli("ca", "bundle", "show"), re.DOTALL):
            described = run(openssl, "x509", "-noout", "-ext", "subjectKeyIdentifier", "-pubkey", input=root)
            if wanted in described:
                key = re.search(r"BEGIN PUBLIC KEY-----(.*)-----END", described, re.DOTALL)[1]
                return hashlib.sha256(b64decode(key)).hexdigest()
        raise AssertionError(f"no CA in the bundle signed this certificate:\n{certificate}")

    def set_clock_offset(self, seconds):
        """Moves the wall clock of every process. A node is not ready if that is before the date of its build."""
        (self.directory / "clock.new").write_text(f"{seconds:+}")
        (self.directory / "clock.new").rename(self.directory / "clock")

    def write(self, name, text):
        """Writes a file in the cluster's directory and returns its path."""
        path = self.directory / name
        path.write_text(text)
        return path

    def spawn(self, name, command, **options):
        """Starts a process that logs to NAME.log and is stopped with the cluster."""
        process = Process(command, self.directory / f"{name}.log", **options)
        self._cleanup.callback(process.stop)
        return process

    def on_exit(self, function, *arguments):
        """Calls a function when the cluster is stopped, after stopping the processes that are started later."""
        self._cleanup.callback(function, *arguments)

    def mount_disk(self, name, size):
        """Mounts a new ext4 file system of `size` bytes, and returns its mount point. Needs root."""
        image, mount_point = self.directory / f"{name}.img", self.directory / name
        mount_point.mkdir()
        with open(image, "wb") as file:
            file.truncate(size)
        # With -m 0, root can use no more space than other users.
        run(tools.require("mke2fs"), "-t", "ext4", "-q", "-m", "0", image)
        run("mount", "-o", "loop", image, mount_point)
        self._cleanup.callback(run, "umount", mount_point)
        return mount_point

    def _new_node(self):
        self._started_nodes += 1
        parent = self.mount_disk(f"disk-{self._started_nodes}", self.disk_size) if self.disk_size else self.directory
        self.nodes.append(Node(self, self._started_nodes, parent))
        return self.nodes[-1]


class Node:
    """One `chancery server`. Nodes join one at a time, so `id` is also the ID that the cluster assigns."""

    def __init__(self, cluster, id, parent, host="127.0.0.1"):
        self.id = id
        self.data = parent / str(self)
        self.address, self.peer, self.health = (f"{host}:{free_port()}" for _ in range(3))
        self.vault = f"{host}:{free_port()}" if cluster.vault_api else None
        self.aws = f"{host}:{free_port()}" if cluster.aws_api else None
        self.kmip = f"{host}:{free_port()}" if cluster.kmip else None
        self.process = None
        # Tables (TOML) that follow the cluster's configuration from this node's next start.
        self.config = ""
        # Additional environment variables from this node's next start.
        self.env = {}
        self._cluster = cluster

    def __str__(self):
        return f"node-{self.id}"

    def flags(self):
        """The node's settings, as flags of `server` and `backup restore`."""
        listen = ["--api-listen", self.address, "--peer-listen", self.peer, "--health-listen", self.health]
        listen += ["--vault-listen", self.vault] if self.vault else []
        listen += ["--aws-listen", self.aws] if self.aws else []
        listen += ["--kmip-listen", self.kmip] if self.kmip else []
        settings = self._cluster.config + self.config
        config = ["--config", self._cluster.write(f"{self}.toml", settings)] if settings else []
        return ["--data-dir", self.data, "--seal", self._cluster.seal, *listen, *config]

    def start(self, *flags):
        command = [self._cluster.server_program, "server", *self.flags(), *flags]
        env = self._cluster.env | ({} if self._cluster.disk_size else {"CHANCERY_AUDIT_RESERVE_BYTES": 1 << 20})
        env |= {} if self._cluster.drains else {"CHANCERY_DRAIN_PERIOD": "0s"}
        self.process = self._cluster.spawn(str(self), command, env=env | self._cluster.node_env(self) | self.env)

    def restart(self):
        self.process.stop()
        self.start()
        self.wait_until_ready()

    def is_ready(self):
        self.process.assert_running()
        return self._get("/readyz")[0] == 200

    def readiness(self):
        """The body of `/readyz`."""
        return self._get("/readyz")[1].strip()

    def metric(self, name):
        """The value of the metric `chancery_NAME`, where NAME includes any labels, or None if it is absent."""
        match = re.search(rf"^chancery_{re.escape(name)} (\S+)$", self._get("/metrics")[1], re.MULTILINE)
        return match and float(match[1])

    def wait_until_ready(self):
        wait_for(f"{self} to be ready", self.is_ready)
        self._cluster.on_ready(self)

    def _get(self, path):
        with contextlib.closing(http.client.HTTPConnection(self.health, timeout=10)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()


class ClusterCase(unittest.TestCase):
    """Tests that share a `cluster`, which `prepare` sets up. Its logs are kept if that or a test fails."""

    @classmethod
    def setUpClass(cls):
        cls.cluster, cls._failure = Cluster(), "the setup failed"
        cls.addClassCleanup(lambda: cls.cluster.__exit__(None, cls._failure, None))
        cls.prepare()
        cls._failure = None

    def run(self, result):
        before = len(result.failures + result.errors)
        super().run(result)
        if len(result.failures + result.errors) > before:
            type(self)._failure = f"{self} failed"
