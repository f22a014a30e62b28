"""A cluster in which every process has its own wall clock, and a client of each of its APIs."""

import contextlib
import json
import os
import signal
import ssl
import time
from base64 import b64encode, urlsafe_b64decode

from . import tools
from .approvals import with_approval
from .cluster import DAY, Cluster, spiffe_id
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


class ExpiredSvid(Exception):
    """The agent handed out an expired SVID. This is no `AssertionError`, so that no wait retries it."""


def eventually(what, check):
    """Repeats `check` until it raises no error, and returns its result."""
    return wait_for(what, lambda: [check()], retry_on=(AssertionError, OSError))[0]


class Clocks:
    """The true time of a test, and how far each process's wall clock is from it.

    Monotonic clocks are not changed, so to every process they seem to stand still during the time that is skipped.
    """

    def __init__(self, directory):
        self._directory = directory
        # How far the true time is ahead of this machine's clock, in seconds. It starts so late that a clock can be a
        # year behind and still be after the date of the build.
        self._skipped = 2 * 365 * DAY
        self.errors = dict.fromkeys([*NODES, AGENT, WORKSTATION, APPLICATION], 0)
        self._write()

    def now(self, process=None):
        """The true time, or the time on the clock of a process, in seconds since the epoch."""
        return time.time() + self._skipped + (self.errors[process] if process else 0)

    def skip(self, seconds):
        """Advances the true time, and with it every wall clock."""
        self._skipped += seconds
        self._write()

    def set_errors(self, errors):
        """Sets the clock of each of these processes ahead of the true time, or behind it if its error is negative."""
        self.errors |= errors
        self._write()

    def drift(self, errors, seconds):
        """Makes correct clocks run fast or slow for `seconds`, after which they have these errors."""
        start = time.monotonic()
        while (share := (time.monotonic() - start) / seconds) < 1:
            self.set_errors({process: error * share for process, error in errors.items()})
            time.sleep(0.05)
        self.set_errors(errors)

    def environment(self, process):
        return tools.faketime_environment(self._directory / f"{process}.clock")

    def _write(self):
        for process, error in self.errors.items():
            # A process may read its file at any time.
            (self._directory / "clock.new").write_text(f"{self._skipped + error:+.3f}")
            (self._directory / "clock.new").rename(self._directory / f"{process}.clock")


class ClockCluster(Cluster):
    """Voters with backups, two admins who approve each other's changes, an agent, and a key that rotates daily."""

    def __init__(self, size):
        super().__init__(vault_api=True, aws_api=True)
        self.size = size
        self.clocks = Clocks(self.directory)
        self.env = self.clocks.environment(WORKSTATION)
        self.config = self.backup_config()
        self.socket = self.directory / f"{AGENT}.sock"
        self.ca_file, self.svid = self.directory / "ca.pem", self.directory / "svid"

    def form(self):
        identity = self.init()
        self.cluster_key, self.audience = identity["cluster_key_hash"], f"urn:chancery:{identity['cluster_id']}"
        while len(self.nodes) < self.size:
            self.add_node()
        # Once an SVID exists, a new authority signs only after an hour.
        wait_for("an active authority on each node", lambda: len(self.active_authorities()) == self.size)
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

    def as_seal_holder(self, *arguments, credentials):
        """Runs a command on the first node's machine."""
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

    @contextlib.contextmanager
    def paused(self, processes):
        """Freezes those of `processes` that are nodes or the agent, as the pause of a virtual machine does."""
        running = {str(node): node.process for node in self.nodes} | self.agents
        children = [process.child for name, process in running.items() if name in processes]
        for child in children:
            child.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for child in children:
                child.send_signal(signal.SIGCONT)

    def as_application(self, *arguments, env=None, nodes=None, **options):
        """Runs the command line without an operator's credentials, against `nodes` in their order."""
        settings = {"CHANCERY_ADDR": ",".join(node.address for node in nodes or self.nodes), "CHANCERY_TIMEOUT": "10s"}
        settings |= {"CHANCERY_CLUSTER_KEY": self.cluster_key, "SPIFFE_ENDPOINT_SOCKET": f"unix://{self.socket}"}
        settings |= self.clocks.environment(APPLICATION) | (env or {})
        return run(tools.chancery(), *arguments, env=settings, **options)

    def curl(self, address, path, body, *options):
        """Posts JSON, and returns the reply. curl verifies the node's certificate, including its dates."""
        command = ["curl", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--max-time", 10]
        command += ["--cacert", self.ca_file, *options, "--data", json.dumps(body), f"https://{address}{path}"]
        return json.loads(run(*command, env=self.clocks.environment(APPLICATION)))

    def fetch_svid(self):
        """Fetches an X.509-SVID into `svid`."""
        asked = self.clocks.now(AGENT)
        self.as_application("agent", "svid", "fetch", "--out", self.svid)
        end = run("openssl", "x509", "-noout", "-enddate", "-in", self.svid / "svid.pem").strip().split("=")[1]
        _check_not_expired("an X.509-SVID", ssl.cert_time_to_seconds(end), asked)

    def fetch_jwt(self):
        asked = self.clocks.now(AGENT)
        jwt = self.as_application("agent", "svid", "token", "--audience", self.audience).strip()
        _check_not_expired("a JWT-SVID", json.loads(urlsafe_b64decode(jwt.split(".")[1] + "=="))["exp"], asked)
        return jwt

    def use_svid(self):
        """Fetches an X.509-SVID, which must be valid by the application's clock and chain to the agent's bundle."""
        self.fetch_svid()
        verify = ["openssl", "verify", "-CAfile", self.svid / "bundle.pem", self.svid / "svid.pem"]
        run(*verify, env=self.clocks.environment(APPLICATION))

    def use_workload_api(self):
        """Fetches an X.509-SVID, and returns a JWT-SVID that the agent has validated."""
        self.use_svid()
        jwt = self.fetch_jwt()
        self.as_application("agent", "svid", "validate", "--audience", self.audience, input=jwt)
        return jwt

    def agent_health(self):
        return self.as_application("agent", "health")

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

    def use_every_api(self, nodes, retry=eventually):
        """Calls each API on each node through `retry`, which gets a description and the call."""
        retry("the Workload API", self.use_workload_api)
        for node in nodes:
            retry(f"gRPC on {node}", lambda: self.use_grpc(node))
            retry(f"an X.509-SVID on {node}", lambda: (self.use_svid(), self.use_json_api(node)))
            retry(f"a JWT-SVID on {node}", lambda: self.use_json_api(node, token=self.fetch_jwt()))
            retry(f"the Vault API on {node}", lambda: self.use_vault_api(node))
            retry(f"the AWS API on {node}", lambda: self.use_aws_api(node))


def _check_not_expired(what, expiry, now):
    if expiry < now:
        raise ExpiredSvid(f"the agent handed out {what} that expired {now - expiry:.0f} s ago by its own clock")


def _base64(text):
    return b64encode(text.encode()).decode()
