"""Runs a SPIRE server and hosts with both kinds of agent, from SPIRE_SERVER_BIN and SPIRE_AGENT_BIN."""

import json
import os
import shlex

from . import tools
from .cluster import TRUST_DOMAIN
from .process import free_port, run, wait_for

SERVER_CONFIG = """
server {{
  bind_address = "127.0.0.1"
  bind_port = "{port}"
  socket_path = "{directory}/api.sock"
  data_dir = "{directory}"
  trust_domain = "{trust_domain}"
  # Short, so that the tests see renewals and expiry.
  agent_ttl = "1m"
  {settings}
}}
plugins {{
  DataStore "sql" {{ plugin_data {{ database_type = "sqlite3" connection_string = "{directory}/data.sqlite3" }} }}
  KeyManager "disk" {{ plugin_data {{ keys_path = "{directory}/keys.json" }} }}
  NodeAttestor "join_token" {{ plugin_data {{}} }}
  NodeAttestor "x509pop" {{ plugin_data {{ ca_bundle_path = "{directory}/machines.pem" }} }}
  {plugins}
}}
"""
AGENT_CONFIG = """
agent {{
  server_address = "127.0.0.1"
  server_port = "{port}"
  socket_path = "{directory}/workload.sock"
  data_dir = "{directory}/spire"
  trust_domain = "{trust_domain}"
  insecure_bootstrap = true
  {settings}
}}
plugins {{
  KeyManager "disk" {{ plugin_data {{ directory = "{directory}/spire" }} }}
  WorkloadAttestor "unix" {{ plugin_data {{ discover_workload_path = true workload_size_limit = -1 }} }}
  NodeAttestor {attestor}
}}
"""
# Starts and stops the units of one host. A unit is a script in the same directory.
SYSTEMCTL = """#!/bin/sh
unit=$(dirname "$0")/$2
if [ "$1" != start ] && [ -f "$unit.pid" ]; then
    pid=$(cat "$unit.pid"); rm "$unit.pid"; kill "$pid"
    while grep -qs '^State:.[RSD]' "/proc/$pid/status"; do sleep 0.05; done
fi
if [ "$1" != stop ]; then sh "$unit.sh" >>"$unit.log" 2>&1 </dev/null & echo $! >"$unit.pid"; fi
"""
NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc")


def program(name):
    variable = f"SPIRE_{name.upper()}_BIN"
    if variable not in os.environ:
        raise RuntimeError(f"set {variable} to the spire-{name} program of a SPIRE release")
    return tools.require(os.environ[variable])


def new_ca(name, directory):
    """Writes a self-signed CA to NAME.pem and NAME.key."""
    files = ["-keyout", directory / f"{name}.key", "-out", directory / f"{name}.pem"]
    run("openssl", "req", "-x509", *NEW_KEY, *files, "-subj", f"/CN={name}", "-addext", "keyUsage=keyCertSign,cRLSign")


class SpireServer:
    """A server that attests hosts by join token or machine certificate. With `upstream`, its CAs are intermediates."""

    def __init__(self, cluster, name="spire", trust_domain=TRUST_DOMAIN, settings="", upstream=False, plugins=""):
        self.cluster, self.name, self.port = cluster, name, free_port()
        self.directory = directory = cluster.directory / name
        self.socket = directory / "api.sock"
        directory.mkdir()
        new_ca("machines", directory)
        if upstream:
            new_ca("upstream", directory)
            files = f'cert_file_path = "{directory}/upstream.pem" key_file_path = "{directory}/upstream.key"'
            plugins = f'UpstreamAuthority "disk" {{ plugin_data {{ {files} }} }}'
        values = {"port": self.port, "trust_domain": trust_domain, "settings": settings, "plugins": plugins}
        (directory / "server.conf").write_text(SERVER_CONFIG.format(directory=directory, **values))
        self.start()

    def start(self):
        command = [program("server"), "run", "-config", self.directory / "server.conf"]
        self.process = self.cluster.spawn(self.name, command)
        wait_for("SPIRE's server", lambda: self.process.assert_running() or self.cli("healthcheck"))

    def cli(self, *arguments, **options):
        return run(program("server"), *arguments, "-socketPath", self.socket, **options)

    def json(self, *arguments):
        return json.loads(self.cli(*arguments, "-output", "json"))

    def create_entry(self, path, parent, *flags, selectors):
        """Returns the entry's ID. A `parent` of None makes a node alias."""
        flags += ("-parentID", parent) if parent else ("-node",)
        flags += tuple(part for selector in selectors for part in ("-selector", selector))
        created = self.json("entry", "create", "-spiffeID", f"spiffe://{TRUST_DOMAIN}{path}", *flags)
        return created["results"][0]["entry"]["id"]

    def token(self, spiffe_id, audience):
        return self.cli("jwt", "mint", "-spiffeID", spiffe_id, "-audience", audience).strip()

    def mint(self, spiffe_id, name):
        """Returns a directory with an X.509-SVID in svid.pem and key.pem, and the bundle in bundle.pem."""
        directory = self.directory / name
        directory.mkdir()
        self.cli("x509", "mint", "-spiffeID", spiffe_id, "-write", directory)
        return directory


class Host:
    """A host on which SPIRE's agent runs. Its workloads use `socket`, and `id` is the parent ID of its entries."""

    def __init__(self, spire, name, has_certificate):
        self.name, self.cluster = name, spire.cluster
        self.directory = directory = spire.cluster.directory / f"host-{name}"
        self.socket, self.chancery_socket = directory / "workload.sock", directory / "agent.sock"
        directory.mkdir()
        (directory / "systemctl").write_text(SYSTEMCTL)
        (directory / "systemctl").chmod(0o755)
        (directory / "chancery").symlink_to(tools.chancery())
        (directory / "spire-agent").symlink_to(program("agent"))
        if has_certificate:
            issuer = ["-CA", spire.directory / "machines.pem", "-CAkey", spire.directory / "machines.key"]
            fields = ["-addext", "basicConstraints=CA:FALSE", "-addext", "keyUsage=digitalSignature"]
            files = ["-keyout", directory / "key.pem", "-out", directory / "cert.pem"]
            run("openssl", "req", "-x509", *NEW_KEY, *issuer, *files, *fields, "-subj", f"/CN={name}.dc.example")
            self.id = f"spiffe://{TRUST_DOMAIN}/spire/agent/x509pop/{fingerprint(directory / 'cert.pem')}"
            paths = f'certificate_path = "{directory}/cert.pem" private_key_path = "{directory}/key.pem"'
            settings, attestor = "", f'"x509pop" {{ plugin_data {{ {paths} }} }}'
        else:
            self.id = f"spiffe://{TRUST_DOMAIN}/hosts/{name}"
            token = spire.json("token", "generate", "-spiffeID", self.id)["value"]
            settings, attestor = f'join_token = "{token}"', '"join_token" { plugin_data {} }'
        values = {"port": spire.port, "trust_domain": TRUST_DOMAIN, "settings": settings, "attestor": attestor}
        (directory / "agent.conf").write_text(AGENT_CONFIG.format(directory=directory, **values))
        self._start("spire-agent", program("agent"), "run", "-config", directory / "agent.conf")
        wait_for(f"SPIRE's agent on {name}", lambda: run(program("agent"), "healthcheck", "-socketPath", self.socket))

    def start_chancery(self, *flags):
        own = ["--data-dir", self.directory / "data", "--socket", self.chancery_socket]
        self._start("chancery-agent", tools.chancery(), "agent", "run", *own, *flags)
        wait_for(f"the agent on {self.name}", lambda: self.cluster.cli("agent", "health", *own[2:]))

    def systemctl(self, *arguments):
        run(self.directory / "systemctl", *arguments)

    def _start(self, unit, *command):
        (self.directory / f"{unit}.sh").write_text(f"exec {shlex.join(map(str, command))}")
        self.systemctl("start", unit)
        self.cluster.on_exit(self.systemctl, "stop", unit)


def fingerprint(certificate):
    """The SHA-1 hash by which SPIRE's x509pop attestor names a certificate."""
    text = run("openssl", "x509", "-in", certificate, "-noout", "-fingerprint", "-sha1")
    return text.strip().split("=")[1].replace(":", "").lower()
