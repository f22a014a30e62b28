"""A SeaweedFS server with one S3 bucket, which accepts only signed requests."""

import json
import signal
from xml.etree import ElementTree

from . import tools
from .process import free_port, run, wait_for

ACCESS_KEY, SECRET_KEY, REGION = "chancery", "acceptance-secret", "us-east-1"


class SeaweedFS:
    bucket = "audit"
    credentials = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}

    def __init__(self, cluster, address="127.0.0.1", enter=()):
        """`enter` is a prefix that runs a command in the network that has `address`."""
        self._enter = enter
        data = cluster.directory / "seaweedfs"
        data.mkdir()
        keys = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
        identity = {"name": "chancery", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}
        config = cluster.write("seaweedfs.json", json.dumps({"identities": [identity]}))
        services = ("master", "volume", "filer", "s3")
        ports = {f"{service}.port{kind}": free_port() for service in services for kind in ("", ".grpc")}
        self.endpoint = f"http://{address}:{ports['s3.port']}"
        command = [*enter, tools.seaweedfs(), "server", f"-dir={data}", f"-ip={address}", "-s3", f"-s3.config={config}"]
        command += ["-master.volumeSizeLimitMB=64", "-volume.max=100", "-s3.port.iceberg=0"]
        command += [f"-{flag}={port}" for flag, port in ports.items()]
        server = self.process = cluster.spawn("seaweedfs", command, cwd=data, stop_signal=signal.SIGKILL)
        wait_for("SeaweedFS", lambda: server.assert_running() or self._request("", "-X", "PUT") == "")

    def keys(self):
        """The key of every object."""
        listing = ElementTree.fromstring(self._request("?list-type=2"))
        assert listing.find("{*}IsTruncated").text == "false"
        return [key.text for key in listing.iterfind("{*}Contents/{*}Key")]

    def download(self, directory):
        """Copies every object to its key below `directory`."""
        for key in self.keys():
            self._request(f"/{key}", "--create-dirs", "--output", directory / key)

    def upload(self, path, key):
        """Creates or replaces an object."""
        self._request(f"/{key}", "--upload-file", path)

    def delete(self, key):
        """Deletes an object, if it exists."""
        self._request(f"/{key}", "-X", "DELETE")

    def _request(self, path, *options):
        signature = ["--aws-sigv4", f"aws:amz:{REGION}:s3", "--user", f"{ACCESS_KEY}:{SECRET_KEY}"]
        signature += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        url = f"{self.endpoint}/{self.bucket}{path}"
        curl = [*self._enter, tools.require("curl"), "--silent", "--fail-with-body", "--noproxy", "*"]
        return run(*curl, *signature, *options, url)
