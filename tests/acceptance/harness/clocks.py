"""A cluster in which every process has its own wall clock, and a client of each of its APIs."""

import json
import os
import time
from base64 import b64encode

from . import tools
from .approvals import with_approval
from .cluster import Cluster, spiffe_id
from .process import CommandFailed, run, wait_for

NODES = ("node-1", "node-2", "node-3")
AGENT = "agent"
# The admins' command line.
WORKSTATION = "workstation"
# The clients that use the key: curl, OpenSSL and the command line of a workload.
APPLICATION = "application"

# The first makes changes, and the second approves them.
ADMINS = ("root", "second")
KEY = "daily"
PLAINTEXT = "order 42"


def eventually(what, check):
    """Repeats `check` until it raises no error, and returns its result."""
    return wait_for(what, lambda: [check()], retry_on=(AssertionError, OSError))[0]


class Clocks:
    """The true time of a test, and how far each process's wall clock is from it. Monotonic clocks are not changed."""

    def __init__(self, directory):
        self._directory = directory
        # How far the true time is ahead of this machine's clock, in seconds.
        self._skipped = 0
        self._errors = dict.fromkeys([*NODES, AGENT, WORKSTATION, APPLICATION], 0)
        self._write()

    def now(self):
        """The true time, in seconds since the epoch."""
        return time.time() + self._skipped

    def skip(self, seconds):
        """Advances the true time, and with it every wall clock."""
        self._skipped += seconds
        self._write()

    def set_error(self, processes, seconds):
        """Sets some wall clocks ahead of the true time, or behind it if `seconds` is negative."""
        self._errors |= dict.fromkeys(processes, seconds)
        self._write()

    def environment(self, process):
        return tools.faketime_environment(self._directory / f"{process}.clock")

    def _write(self):
        for process, error in self._errors.items():
            # A process may read its file at any time.
            (self._directory / "clock.new").write_text(f"{self._skipped + error:+}")
            (self._directory / "clock.new").rename(self._directory / f"{process}.clock")


class ClockCluster(Cluster):
    """Three nodes with backups, two admins who approve each other's changes, an agent, and a key that rotates daily."""

    def __init__(self):
        super().__init__(vault_api=True, aws_api=True)
        self.clocks = Clocks(self.directory)
        self.env = self.clocks.environment(WORKSTATION)
        self.config = self.backup_config()
        self.socket = self.directory / f"{AGENT}.sock"
        self.ca_file, self.svid = self.directory / "ca.pem", self.directory / "svid"

    def form(self):
        identity = self.init()
        self.cluster_key, self.audience = identity["cluster_key_hash"], f"urn:chancery:{identity['cluster_id']}"
        self.add_node()
        self.add_node()
        # Once an SVID exists, a new authority signs only after an hour.
        wait_for("an active authority on each node", lambda: len(self.active_authorities()) == len(NODES))
        self.ca_file.write_text(self.cli("ca", "root"))
        self.cli("key", "create", KEY, "--rotation-period", "1d")
        self.ciphertext = self.cli("encrypt", KEY, "--armor", input=PLAINTEXT)

        self.add_agent(AGENT)
        self.cli("entry", "create", "web", "--parent", f"agents/{AGENT}", "--selector", f"unix:uid:{os.getuid()}")
        self.cli("cluster", "mount", "create", "transit")
        self.cli("auth", "login-role", "create", "billing", "--role-id", "billing")
        self.create_vault_secrets()
        for name in ("web", "login/billing"):
            self.cli("role", "grant", spiffe_id(name), "key-user", "--namespace", "default")

        name = ADMINS[1]
        public_key = self.cli("auth", "operator", "key", "create", "--dangerous-unencrypted-key", credentials=name)
        self.cli("auth", "operator", "enroll", name, "--role", "admin", "--cluster-wide", input=public_key)
        self.cli("auth", "operator", "key", "join", name, *self._join_flags, credentials=name)
        self.cli("auth", "approval", "set-rules", "--required", 1)

    def create_vault_secrets(self):
        self.secret_id = self.json("auth", "login-role", "create-secret-id", "billing")["token"]
        self.fixed_token = self.json("auth", "login-role", "create-token", "billing")["token"]

    def spawn(self, name, command, env=None, **options):
        return super().spawn(name, command, env=(env or {}) | self.clocks.environment(name), **options)

    def attempt(self, *arguments, **options):
        """Runs a command that may fail, with little time for retries. Returns all that it printed."""
        try:
            return self.cli(*arguments, "--timeout", "3s", **options)
        except CommandFailed as failure:
            return failure.done.stdout + failure.done.stderr

    def cli(self, *arguments, **options):
        """Runs a command, with the other admin's approval if it needs one."""
        cli = super().cli
        return with_approval(lambda: cli(*arguments, **options), lambda *words: cli(*words, credentials=ADMINS[1]))

    def as_seal_holder(self, *arguments, credentials="none"):
        """Runs a command on the first node's machine. By default, there are no credentials."""
        env = self.clocks.environment(NODES[0]) | {"CHANCERY_CREDENTIALS": self.directory / credentials}
        return run(tools.chancery(), *arguments, "--data-dir", self.nodes[0].data, env=env)

    def status(self):
        """The output of `cluster status`, even if a node is unhealthy."""
        try:
            return self.json("cluster", "status")
        except CommandFailed as failure:
            if not failure.done.stdout:
                raise
            return json.loads(failure.done.stdout)

    def active_authorities(self):
        return {each["id"] for each in self.json("ca", "status") if each["state"] == "AUTHORITY_STATE_ACTIVE"}

    def stop(self, processes):
        """Stops those of `processes` that are nodes or the agent."""
        if AGENT in processes:
            self.agents[AGENT].stop()
        running = [node.process for node in self.nodes if str(node) in processes]
        for process in running:
            process.child.terminate()
        for process in running:
            process.stop()

    def start(self, processes):
        """Starts those of `processes` that are nodes or the agent, and does not wait for them."""
        for node in self.nodes:
            if str(node) in processes:
                node.start()
        if AGENT in processes:
            command = [tools.chancery(), "agent", "run", "--data-dir", self.directory / AGENT, "--socket", self.socket]
            self.agents[AGENT] = self.spawn(AGENT, command)

    def as_application(self, *arguments, env=None, nodes=None, **options):
        """Runs the command line without an operator's credentials, against `nodes` in their order."""
        settings = {"CHANCERY_ADDR": ",".join(node.address for node in nodes or self.nodes), "CHANCERY_TIMEOUT": "20s"}
        settings |= {"CHANCERY_CLUSTER_KEY": self.cluster_key, "SPIFFE_ENDPOINT_SOCKET": f"unix://{self.socket}"}
        settings |= self.clocks.environment(APPLICATION) | (env or {})
        return run(tools.chancery(), *arguments, env=settings, **options)

    def curl(self, address, path, body, *options):
        """Posts JSON, and returns the reply. curl verifies the node's certificate, including its dates."""
        command = ["curl", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--max-time", 20]
        command += ["--cacert", self.ca_file, *options, "--data", json.dumps(body), f"https://{address}{path}"]
        return json.loads(run(*command, env=self.clocks.environment(APPLICATION)))

    def fetch_svid(self):
        """Fetches an X.509-SVID into `svid`, and verifies it with OpenSSL."""
        self.as_application("agent", "svid", "fetch", "--out", self.svid)
        verify = ["openssl", "verify", "-CAfile", self.svid / "bundle.pem", self.svid / "svid.pem"]
        run(*verify, env=self.clocks.environment(APPLICATION))

    def use_workload_api(self):
        """Fetches an X.509-SVID, and returns a JWT-SVID that the agent has validated."""
        self.fetch_svid()
        jwt = self.as_application("agent", "svid", "token", "--audience", self.audience).strip()
        self.as_application("agent", "svid", "validate", "--audience", self.audience, input=jwt)
        return jwt

    def use_grpc(self, *nodes):
        """Decrypts the first ciphertext with an X.509-SVID."""
        assert self.as_application("--svid", "decrypt", input=self.ciphertext, nodes=nodes) == PLAINTEXT

    def use_json_api(self, node, *options, token=None):
        """Encrypts with a bearer token, or else with the X.509-SVID in `svid`."""
        certificate = ("--cert", self.svid / "svid.pem", "--key", self.svid / "key.pem")
        options += ("-H", f"Authorization: Bearer {token}") if token else certificate
        path, body = f"/v1/namespaces/default/keys/{KEY}:encrypt", {"plaintext": _base64(PLAINTEXT)}
        assert self.curl(node.address, path, body, "-H", "Content-Type: application/json", *options)["ciphertext"]

    def use_vault_api(self, node):
        """Encrypts with an AppRole login, and decrypts with the fixed token."""
        login = self.curl(node.vault, "/v1/auth/approle/login", {"role_id": "billing", "secret_id": self.secret_id})

        def transit(operation, token, **body):
            path = f"/v1/transit/{operation}/{KEY}"
            return self.curl(node.vault, path, body, "-H", f"X-Vault-Token: {token}")["data"]

        ciphertext = transit("encrypt", login["auth"]["client_token"], plaintext=_base64(PLAINTEXT))["ciphertext"]
        assert transit("decrypt", self.fixed_token, ciphertext=ciphertext)["plaintext"] == _base64(PLAINTEXT)

    def use_aws_api(self, node):
        """Encrypts with temporary credentials. curl signs the request."""
        keys = json.loads(self.as_application("--svid", "auth", "aws", "credentials", nodes=[node]))
        options = ["--aws-sigv4", "aws:amz:us-east-1:kms", "--user", f"{keys['AccessKeyId']}:{keys['SecretAccessKey']}"]
        options += ["-H", f"X-Amz-Security-Token: {keys['SessionToken']}", "-H", "X-Amz-Target: TrentService.Encrypt"]
        options += ["-H", "Content-Type: application/x-amz-json-1.1"]
        assert self.curl(node.aws, "/", {"KeyId": KEY, "Plaintext": _base64(PLAINTEXT)}, *options)["CiphertextBlob"]

    def use_every_api(self, nodes):
        jwt = self.use_workload_api()
        for node in nodes:
            self.use_grpc(node)
            self.use_json_api(node)
            self.use_json_api(node, token=jwt)
            self.use_vault_api(node)
            self.use_aws_api(node)


def _base64(text):
    return b64encode(text.encode()).decode()
