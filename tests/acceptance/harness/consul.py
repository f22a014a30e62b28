"""Runs a Consul server whose mesh has a server of the Vault API as its CA."""

import contextlib
import http.client
import json

from . import tools
from .process import TIMEOUT, free_port, wait_for

VERSION = "1.7.3"


class Consul:
    """One server, which keeps its data when it is stopped and started again."""

    def __init__(self, cluster, vault, root_mount, intermediate_mount):
        self.cluster, self.port = cluster, free_port()
        ca = {"address": vault.url, "token": vault.token, "ca_file": str(vault.ca_file)}
        ca |= {"root_pki_path": root_mount, "intermediate_pki_path": intermediate_mount}
        config = {
            "server": True,
            "bootstrap": True,
            "node_name": "consul",
            "bind_addr": "127.0.0.1",
            "data_dir": str(cluster.directory / "consul-data"),
            "disable_update_check": True,
            "performance": {"raft_multiplier": 1},
            "ports": {"http": self.port, "server": free_port(), "serf_lan": free_port(), "serf_wan": -1, "dns": -1},
            "connect": {"enabled": True, "ca_provider": "vault", "ca_config": ca},
        }
        self._config = cluster.write("consul.json", json.dumps(config))
        self.start()

    def start(self):
        program = tools.conda(f"consul-{VERSION}", f"consul={VERSION}") / "bin/consul"
        self.process = self.cluster.spawn("consul", [program, "agent", "-config-file", self._config])

    def leaf(self, service):
        """Waits for a service's certificate. Returns its SPIFFE ID, the file of its chain, and that of the roots."""
        leaf = wait_for(f"a certificate for {service}", lambda: self._get(f"agent/connect/ca/leaf/{service}"))
        roots = "\n".join(root["RootCert"] for root in self._get("connect/ca/roots")["Roots"])
        files = self.cluster.write(f"{service}.pem", leaf["CertPEM"]), self.cluster.write("consul-roots.pem", roots)
        return leaf["ServiceURI"], *files

    def _get(self, path):
        self.process.assert_running()
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)) as connection:
            connection.request("GET", f"/v1/{path}")
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None
