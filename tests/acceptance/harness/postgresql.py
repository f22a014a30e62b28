"""A PostgreSQL server, which can take its certificate and its trusted CAs from files that the agent delivers."""

import os
import pwd
import shutil
import signal
from pathlib import Path

from . import tools
from .process import free_port, run, wait_for


class PostgreSQL:
    """Create it, pass `delivery()` to the agent, then call `start()`. Or call `start_without_tls()`."""

    def __init__(self, cluster, dns_name=None):
        self._cluster = cluster
        self._dns_name = dns_name
        self._port = free_port()
        self._data = cluster.directory / "postgresql-data"
        self.files = cluster.directory / "postgresql-tls"
        # PostgreSQL refuses to run as root.
        account = pwd.getpwnam("daemon") if os.geteuid() == 0 else None
        self.uid, self.gid = (account.pw_uid, account.pw_gid) if account else (os.geteuid(), os.getegid())
        self._as_user = {"user": self.uid, "group": self.gid, "extra_groups": []} if account else {}

        root, programs = tools.postgresql()
        if account and root != Path("/"):
            # That user may be unable to enter the repository.
            root = shutil.copytree(root, cluster.directory / "postgresql", symlinks=True)
        self._bin = root / programs
        self._env = {"LD_LIBRARY_PATH": ":".join(map(str, root.glob("usr/lib/*-linux-gnu"))), "LC_ALL": "C"}
        self._options = {"env": self._env, "cwd": self._data, **self._as_user}

    def delivery(self, spiffe_id):
        """The `[[program]]` table that delivers the server's files and makes it reload them."""
        return {
            "directory": self.files,
            "user": f"{self.uid}:{self.gid}",
            "spiffe_id": spiffe_id,
            "signal": "HUP",
            "pid_file": self._data / "postmaster.pid",
        }

    def start(self, *roles, ca_file=None):
        """Starts a server that accepts only certificate logins. By default it trusts the delivered `bundle.pem`."""
        self._initialize()
        command = [self._bin / "postgres", "--single", "-D", self._data, "postgres"]
        run(*command, input="".join(f'CREATE ROLE "{role}" LOGIN\n' for role in roles), **self._options)
        wait_for(
            "PostgreSQL's files", lambda: all((self.files / name).exists() for name in ("identity.pem", "bundle.pem"))
        )
        settings = f"""
            ssl = on
            ssl_cert_file = '{self.files}/identity.pem'
            ssl_key_file = '{self.files}/identity.pem'
            ssl_ca_file = '{ca_file or self.files / "bundle.pem"}'
            """
        self._serve("hostssl all all 127.0.0.1/32 cert clientcert=verify-full", settings)

    def start_without_tls(self):
        """Starts a server for `execute`, which needs no agent."""
        self._initialize()
        self._serve("local all all trust", f"unix_socket_directories = '{self._data}'")

    def environment(self):
        """The variables with which a shell finds `psql`, and connects to a server from `start_without_tls()`."""
        return self._env | {"PATH": f"{self._bin}:{os.environ['PATH']}", "PGHOST": self._data, "PGPORT": self._port}

    def execute(self, sql, input=""):
        """Runs statements as the superuser, and returns their unaligned output. `input` is for `COPY FROM STDIN`."""
        connection = f"host={self._data} port={self._port} dbname=postgres user=postgres"
        return run(self._bin / "psql", "-X", "-Atq", "-c", sql, connection, env=self._env, input=input)

    def query(self, sql, role, identity, bundle):
        """Logs in with the key and certificate in `identity`, verifying the server's name against `bundle`."""
        connection = (
            f"host={self._dns_name} hostaddr=127.0.0.1 port={self._port} dbname=postgres user={role} "
            f"sslmode=verify-full sslrootcert={bundle} sslcert={identity} sslkey={identity}"
        )
        return run(self._bin / "psql", "-X", "-At", "-c", sql, connection, env=self._env).strip()

    def certificate(self):
        """The certificate that the server presents now, in PEM."""
        connect = ["-starttls", "postgres", "-connect", f"127.0.0.1:{self._port}"]
        openssl = tools.require("openssl")
        return run(openssl, "x509", input=run(openssl, "s_client", *connect))

    def _initialize(self):
        self._data.mkdir(mode=0o700)
        os.chown(self._data, self.uid, self.gid)
        run(self._bin / "initdb", "--no-sync", "--username=postgres", "-D", self._data, **self._options)

    def _serve(self, access_rule, settings):
        (self._data / "pg_hba.conf").write_text(f"{access_rule}\n")
        listen = f"listen_addresses = '127.0.0.1'\nport = {self._port}\nunix_socket_directories = ''"
        (self._data / "postgresql.conf").write_text(f"{listen}\n{settings}\n")
        command = [self._bin / "postgres", "-D", self._data]
        server = self._cluster.spawn("postgresql", command, stop_signal=signal.SIGINT, **self._options)
        ready = [self._bin / "pg_isready", "--host=127.0.0.1", f"--port={self._port}"]
        wait_for("PostgreSQL", lambda: server.assert_running() or run(*ready, env=self._env))
