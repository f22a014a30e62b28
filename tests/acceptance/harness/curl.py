"""A client of the JSON API."""

import json

from .process import run, wait_for


class Curl:
    """Calls one node with curl, as an admin whose key and certificate come from OpenSSL."""

    def __init__(self, cluster, node):
        self.url = f"https://{node.address}"
        self.ca_file = cluster.write("ca.pem", cluster.cli("ca", "root"))
        self.certificate, self.key = cluster.directory / "curl.pem", cluster.directory / "curl.key"
        algorithm = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run("openssl", "req", "-x509", *algorithm, "-subj", "/CN=curl", "-keyout", self.key, "-out", self.certificate)
        public_key = run("openssl", "pkey", "-in", self.key, "-pubout")
        cluster.cli("auth", "operator", "enroll", "curl", "--role", "admin", "--cluster-wide", input=public_key)
        wait_for("the enrollment to reach the node", lambda: self("/v1/whoami")[0] == 200)

    def __call__(self, path, body=None, *options, anonymous=False):
        """Returns the HTTP status and the parsed body. A `body` that is a string is sent unchanged."""
        command = ["curl", "--silent", "--show-error", "--noproxy", "*", "--cacert", self.ca_file, *options]
        if not anonymous:
            command += ["--cert", self.certificate, "--key", self.key]
        if body is not None:
            text = body if isinstance(body, str) else json.dumps(body)
            command += ["-H", "Content-Type: application/json", "-d", text]
        output = run(*command, "--write-out", "%{http_code}", self.url + path)
        return int(output[-3:]), json.loads(output[:-3])
