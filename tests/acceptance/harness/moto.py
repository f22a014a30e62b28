"""moto's emulation of AWS KMS. It keeps its keys in memory, and does not check signatures."""

import json

from . import tools
from .pki import P256
from .process import free_port, run, wait_for

REGION = "eu-west-1"


class Kms:
    credentials = {"AWS_ACCESS_KEY_ID": "chancery", "AWS_SECRET_ACCESS_KEY": "unchecked"}

    def __init__(self, cluster):
        port = free_port()
        self.endpoint = f"https://127.0.0.1:{port}"
        # The certificate is its own CA, as `openssl req -x509` makes it.
        self.ca_file, key = cluster.directory / "moto.pem", cluster.directory / "moto.key"
        names = ["-subj", "/CN=moto", "-addext", "subjectAltName=IP:127.0.0.1"]
        run("openssl", "req", "-x509", *P256, "-nodes", *names, "-keyout", key, "-out", self.ca_file)
        tls = ["--ssl-cert", self.ca_file, "--ssl-key", key]
        self.process = cluster.spawn("moto", [tools.moto(), "--host", "127.0.0.1", "--port", port, *tls])
        wait_for("moto", lambda: self.process.assert_running() or self.call("ListKeys"))

    def create_key(self):
        """Returns the ID of a new key."""
        return self.call("CreateKey")["KeyMetadata"]["KeyId"]

    def lose_keys(self):
        self._post("/moto-api/reset")

    def config(self, key_id):
        """The node settings (TOML) that select a key."""
        settings = {"key_id": key_id, "region": REGION, "endpoint": self.endpoint, "ca_file": self.ca_file}
        return "[seal.awskms]\n" + "".join(f'{name} = "{value}"\n' for name, value in settings.items())

    def call(self, action, **parameters):
        options = ["--aws-sigv4", f"aws:amz:{REGION}:kms", "--user", "chancery:unchecked"]
        options += ["--header", f"x-amz-target: TrentService.{action}"]
        options += ["--header", "content-type: application/x-amz-json-1.1", "--data", json.dumps(parameters)]
        return json.loads(self._post("/", *options))

    def _post(self, path, *options):
        curl = [tools.require("curl"), "--silent", "--fail-with-body", "--noproxy", "*", "--request", "POST"]
        return run(*curl, "--cacert", self.ca_file, *options, self.endpoint + path)
