"""An etcd cluster on loopback whose members and clients authenticate each other with certificates."""

from . import tools
from .process import free_port, run, wait_for


class Etcd:
    """`members` maps each name to a directory with `fullchain.pem` and `key.pem`. Peers must have `peer_name` as CN."""

    def __init__(self, cluster, members, ca_file, peer_name):
        self._ca_file = ca_file
        peers = {name: f"https://127.0.0.1:{free_port()}" for name in members}
        self._ports = {name: free_port() for name in members}
        self._processes = []
        for name, files in members.items():
            url = f"https://127.0.0.1:{self._ports[name]}"
            flags = {"name": name, "data-dir": cluster.directory / name, "peer-cert-allowed-cn": peer_name}
            flags |= {"listen-client-urls": url, "advertise-client-urls": url, "listen-peer-urls": peers[name]}
            flags |= {"initial-advertise-peer-urls": peers[name], "heartbeat-interval": 500, "election-timeout": 5000}
            flags["initial-cluster"] = ",".join(f"{member}={address}" for member, address in peers.items())
            for side in ("", "peer-"):
                flags |= {f"{side}cert-file": files / "fullchain.pem", f"{side}key-file": files / "key.pem"}
                flags |= {f"{side}trusted-ca-file": ca_file, f"{side}client-cert-auth": "true"}
            command = [tools.etcd() / "etcd", *(f"--{flag}={value}" for flag, value in flags.items())]
            self._processes.append(cluster.spawn(name, command))

    def wait_until_healthy(self, client):
        for name, process in zip(self._ports, self._processes):
            wait_for(name, lambda: process.assert_running() or self.ctl(client, name, "endpoint", "health"))

    def ctl(self, client, member, *arguments, host="127.0.0.1"):
        """Runs `etcdctl` against one member with the files in the directory `client`, and returns its output."""
        tls = ["--cacert", self._ca_file, "--cert", client / "fullchain.pem", "--key", client / "key.pem"]
        endpoint = ["--endpoints", f"https://{host}:{self._ports[member]}", "--write-out", "json"]
        return run(tools.etcd() / "etcdctl", *tls, *endpoint, *arguments)
