"""A Kubernetes API server and its etcd on loopback, without controllers or nodes."""

import base64
import json
import secrets

from . import kubernetes_tools, tools
from .process import free_port, run, wait_for


class ApiServer:
    """Runs in the directory of a Chancery `cluster`, which also stops it. The users are `admin` and `chancery`."""

    def __init__(self, cluster):
        self._cluster, self._programs = cluster, kubernetes_tools.kubernetes()
        self._directory = cluster.directory / "kubernetes"
        self._directory.mkdir()
        self._port, self._etcd, peers = free_port(), *(f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self.url = f"https://127.0.0.1:{self._port}"
        self.ca_file = self._directory / "apiserver.crt"
        self.tokens = {user: secrets.token_hex() for user in ("admin", "chancery")}
        self.process = None
        users = f"{self.tokens['admin']},admin,1,system:masters\n{self.tokens['chancery']},chancery,2\n"
        (self._directory / "users.csv").write_text(users)
        run(tools.require("openssl"), "genrsa", "-out", self._directory / "accounts.key", 2048)
        listen = ["--listen-client-urls", self._etcd, "--advertise-client-urls", self._etcd]
        data = ["--data-dir", self._directory / "etcd", "--listen-peer-urls", peers]
        cluster.spawn("etcd", [self._programs / "etcd", *listen, *data])

    def start(self, *flags):
        """Starts the API server, in place of a running one, and waits until it is ready."""
        if self.process:
            self.process.kill()
        settings = {
            "etcd-servers": self._etcd,
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "secure-port": self._port,
            "endpoint-reconciler-type": "none",
            "service-cluster-ip-range": "10.96.0.0/24",
            "cert-dir": self._directory,
            "token-auth-file": self._directory / "users.csv",
            "authorization-mode": "RBAC",
            "service-account-issuer": "https://kubernetes.default.svc",
            "service-account-key-file": self._directory / "accounts.key",
            "service-account-signing-key-file": self._directory / "accounts.key",
        }
        command = [self._programs / "kube-apiserver", *(f"--{name}={value}" for name, value in settings.items())]
        self.process = self._cluster.spawn("kube-apiserver", [*command, *flags])
        ready = ["get", "--raw", "/readyz"]
        wait_for("the API server", lambda: self.process.assert_running() or self.kubectl(*ready), timeout=300)
        wait_for("the default namespace", lambda: self.kubectl("get", "namespace", "default"))

    def kubectl(self, *arguments, **options):
        """Runs `kubectl` as the admin."""
        server = ["--server", self.url, "--certificate-authority", self.ca_file, "--token", self.tokens["admin"]]
        local = ["--kubeconfig", "/dev/null", "--cache-dir", self._directory / "cache"]
        return run(self._programs / "kubectl", *server, *local, *arguments, **options)

    def stored(self, key):
        """The bytes that etcd holds for `key`, such as /registry/secrets/default/NAME."""
        output = run(self._programs / "etcdctl", "--endpoints", self._etcd, "get", key, "--write-out", "json")
        return base64.b64decode(json.loads(output)["kvs"][0]["value"])
