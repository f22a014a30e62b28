"""Emulators of Google Cloud Storage and Azure Blob Storage, which accept the tokens of a workload identity."""

import json
import sys
from xml.etree import ElementTree

from . import tools
from .process import Process, free_port, run, wait_for

BUCKET = "example-chancery"
FRONT = tools.WORKLOADS / "storage/cloud_front.py"


class Emulator:
    """A context manager that serves `BUCKET` over TLS. `variables` are those that a node needs to use it.

    `name` is the host name in `certificate`. `enter` is a prefix that runs a command in the network that has `address`.
    """

    def __init__(self, directory, name, address, certificate, key, enter=()):
        self._directory, self._name, self._address, self._enter = directory, name, address, enter
        self._certificate, self._key = certificate, key
        self._processes = []

    def __enter__(self):
        try:
            self._start()
            wait_for("the bucket", lambda: self._assert_running() or self._create_bucket() is not None)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for process in self._processes:
            process.kill()

    def _spawn(self, name, *command):
        self._processes.append(Process([*self._enter, *command], self._directory / f"{name}.log", cwd=self._directory))

    def _spawn_front(self, role, port, *arguments):
        self._spawn(role, sys.executable, FRONT, role, self._address, port, self._certificate, self._key, *arguments)

    def _assert_running(self):
        for process in self._processes:
            process.assert_running()

    def _curl(self, *arguments):
        options = ["--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--cacert", self._certificate]
        return run(*self._enter, tools.require("curl"), *options, "--connect-to", f"::{self._address}:", *arguments)


class Gcs(Emulator):
    """fake-gcs-server, behind a front that adds uploads by the XML API and a metadata server."""

    url = f"gs://{BUCKET}"

    def keys(self):
        """The name of every object."""
        listing = ElementTree.fromstring(self._request(f"/{BUCKET}?list-type=2"))
        return [key.text for key in listing.iterfind("{*}Contents/{*}Key")]

    def _start(self):
        port, metadata_port, emulator_port = free_port(), free_port(), free_port()
        self._endpoint, self._metadata = f"https://{self._name}:{port}", f"{self._name}:{metadata_port}"
        self.variables = {"GOOGLE_BASE_URL": self._endpoint}
        self.variables |= {"GCE_METADATA_HOST": self._metadata, "GCE_METADATA_IP": self._metadata}
        options = ["-scheme", "http", "-backend", "memory", "-host", self._address, "-port", emulator_port]
        options += ["-public-host", f"{self._address}:{emulator_port}"]
        self._spawn("fake-gcs-server", tools.fake_gcs_server(), *options)
        self._spawn_front("gcs", port, metadata_port, emulator_port)

    def _create_bucket(self):
        return self._request("/storage/v1/b", "--data", json.dumps({"name": BUCKET}))

    def _request(self, path, *options):
        token = json.loads(self._curl("--header", "Metadata-Flavor: Google", f"http://{self._metadata}/"))
        return self._curl("--oauth2-bearer", token["access_token"], *options, self._endpoint + path)


class Azure(Emulator):
    """Azurite, and a token endpoint in place of Microsoft Entra ID."""

    url = f"az://{BUCKET}"

    def keys(self):
        """The name of every blob."""
        listing = ElementTree.fromstring(self._request(f"/{BUCKET}?restype=container&comp=list"))
        return [name.text for name in listing.iterfind("Blobs/Blob/Name")]

    def _start(self):
        port, entra_port = free_port(), free_port()
        self._endpoint = f"https://{self._name}:{port}/devstoreaccount1"
        self._authority = f"https://{self._name}:{entra_port}"
        self.variables = {
            "AZURE_STORAGE_ACCOUNT": "devstoreaccount1",
            "AZURE_STORAGE_ENDPOINT": self._endpoint,
            # AKS sets the others in a pod with a workload identity. Any readable file serves as the token.
            "AZURE_AUTHORITY_HOST": self._authority,
            "AZURE_CLIENT_ID": "client",
            "AZURE_TENANT_ID": "tenant",
            "AZURE_FEDERATED_TOKEN_FILE": "/etc/hostname",
        }
        options = ["--blobHost", self._address, "--blobPort", port, "--inMemoryPersistence", "--disableTelemetry"]
        options += ["--disableProductStyleUrl", "--oauth", "basic", "--cert", self._certificate, "--key", self._key]
        self._spawn("azurite", *tools.azurite(), *options)
        self._spawn_front("entra", entra_port)

    def _create_bucket(self):
        return self._request(f"/{BUCKET}?restype=container", "--request", "PUT")

    def _request(self, path, *options):
        token = json.loads(self._curl("--data", "client_assertion=token", self._authority))
        headers = ["--oauth2-bearer", token["access_token"], "--header", "x-ms-version: 2023-11-03"]
        return self._curl(*headers, *options, self._endpoint + path)
