"""Follows the production install and the restore runbook with each kind of backup destination."""

import contextlib
import re

from harness import cloud_storage
from harness.process import step, wait_for
from suites import docs

# The guides themselves use S3.
from suites.docs import Production  # noqa: F401 (unittest runs imported classes)

GUIDE_URL = "s3://example-chancery"


class OtherDestination:
    """Puts another destination in the guide's settings and variables. The commands stay as they are written."""

    def execute(self, name, script):
        if GUIDE_URL in script or "AWS_ENDPOINT_URL" in script:
            variables = "".join(f"{variable}={value}\n" for variable, value in self.variables().items())
            script = re.sub(r"(?m)(^AWS_.*\n)+", variables, self.configure(script))
            script = script.replace("audit.archive.url", 'audit.archive.interval = "1s"\naudit.archive.url')
        return super().execute(name, script)

    def restore(self):
        super().restore()
        step("the destination passed the self-test, and holds the audit archive of the restored nodes")
        self.assertNotIn("backup destination", self.execute("alice", "chancery cluster status"))
        self.assertEqual([key for key in self.keys() if key.endswith(".self-test")], [])
        wait_for("the archive", lambda: any(re.match(r"audit/.*/node-\d{4}/", key) for key in self.keys()))


class Directory(OtherDestination, docs.Production):
    """A directory of the storage host, which every node mounts."""

    # The systemd unit may write here.
    SHARE = "/var/backups/chancery"

    @contextlib.contextmanager
    def bucket(self):
        self.storage_certificate()
        self.hosts["s3"].run(f"install -d -m 777 {self.SHARE} {self.SHARE}/backups {self.SHARE}/audit")
        yield

    def prepare(self, name):
        super().prepare(name)
        if name in [*docs.NODES, "staging"]:
            self.hosts["s3"].share(self.SHARE, self.hosts[name])

    def configure(self, script):
        script = script.replace(f'url = "{GUIDE_URL}/backups"', f'dir = "{self.SHARE}/backups"')
        return script.replace(GUIDE_URL, self.SHARE)

    def variables(self):
        return {}

    def keys(self):
        return self.hosts["s3"].run(f"find {self.SHARE} -ignore_readdir_race -type f -printf '%P\\n'").split()


class Emulated(OtherDestination):
    """An emulator of the class `EMULATOR` on the storage host."""

    @contextlib.contextmanager
    def bucket(self):
        host = self.hosts["s3"]
        enter = ["nsenter", "--target", host.pid, "--net"]
        self.emulator = self.EMULATOR(self.directory, host.name, host.address, *self.storage_certificate(), enter)
        with self.emulator:
            yield

    def configure(self, script):
        return script.replace(GUIDE_URL, self.emulator.url)

    def variables(self):
        return self.emulator.variables

    def keys(self):
        return self.emulator.keys()


class GoogleCloudStorage(Emulated, docs.Production):
    EMULATOR = cloud_storage.Gcs


class AzureBlobStorage(Emulated, docs.Production):
    EMULATOR = cloud_storage.Azure
