"""The packages, under a real systemd, and the monitoring and AWS integrations that a host uses."""

import hashlib
import json
import re
import shutil
import tempfile
import unittest
from pathlib import Path

from harness import guide, tools
from harness.hosts import hosts
from harness.process import CommandFailed, run, step, wait_for

from .aws import *  # noqa: F403
from .monitoring import *  # noqa: F403

CONFIGURATION = """
data_dir = "/var/lib/chancery"
api.advertise = "kms.example.org:7443"
peer.advertise = "kms.example.org:7444"
seal = { type = "passphrase", passphrase_file = "/etc/chancery/passphrase" }
backup = { recipients = ["%s"], dir = "/var/backups/chancery", site = "offsite" }
"""


class Archives(unittest.TestCase):
    def setUp(self):
        self.directory = Path(tempfile.mkdtemp(prefix="chancery-packages-"))
        self.addCleanup(shutil.rmtree, self.directory)

    def test_checksums_match_and_a_second_build_is_identical(self):
        run("sha256sum", "--check", tools.package("*.sha256"), cwd=tools.packages())
        tools.build_packages(self.directory)
        self.assertEqual(next(self.directory.glob("*.sha256")).read_text(), tools.package("*.sha256").read_text())

    def test_sbom_is_valid_and_lists_the_linked_crates(self):
        path, program = tools.package("*.cdx.json"), tools.chancery().read_bytes()
        run(*tools.compliance_client("validate_cyclonedx"), path)
        self.assertIn(path.name, tools.package("*.sha256").read_text())
        sbom = json.loads(path.read_text())
        self.assertEqual(sbom["metadata"]["component"]["hashes"][0]["content"], hashlib.sha256(program).hexdigest())
        # The binary has the path of every source file that can panic or log.
        linked = {name.decode() for name in re.findall(rb"/registry/src/[^/]+/([\w.+-]+)/src/", program)}
        self.assertGreater(len(linked), 100)
        self.assertEqual(linked - {f"{each['name']}-{each['version']}" for each in sbom["components"]}, set())
        # A test library, a build tool and a macro.
        self.assertFalse({"proptest", "cc", "serde_derive"} & {each["name"] for each in sbom["components"]})

    def test_tarball_has_the_program_units_and_licenses(self):
        run("tar", "--extract", "--strip-components=1", "--file", tools.package("*.tar.gz"), "-C", self.directory)
        self.assertEqual(run(self.directory / "bin/chancery", "version"), run(tools.chancery(), "version"))
        self.assertTrue((self.directory / "lib/systemd/system/chancery.service").exists())
        self.assertIn("openraft", (self.directory / "share/doc/chancery/THIRD-PARTY-LICENSES").read_text())

    def test_image_unpacks_with_umoci_and_runs(self):
        layout, bundle = self.directory / "layout", self.directory / "bundle"
        layout.mkdir()
        run("tar", "--extract", "--file", tools.package("*.oci.tar"), "-C", layout)
        version = run(tools.chancery(), "version")
        run(tools.umoci(), "unpack", "--image", f"{layout}:{version.split()[1]}", bundle)
        process = json.loads((bundle / "config.json").read_text())["process"]
        self.assertEqual((process["args"], process["user"]["uid"]), (["chancery"], 10001))
        self.assertEqual(run("chroot", "--userspec=10001:10001", bundle / "rootfs", "chancery", "version"), version)


class Systemd(unittest.TestCase):
    def test_package_installs_runs_upgrades_and_is_removed(self):
        directory = Path(tempfile.mkdtemp(prefix="chancery-packages-"))
        step(f"logs: {directory}")
        with hosts(["kms.example.org"], directory) as (self.host,):
            self.install()
            self.start_node()
            self.check_doctor()
            self.start_agent()
            self.upgrade_and_remove()
        shutil.rmtree(directory)

    def test_tarball_installs_as_the_guide_says(self):
        directory = Path(tempfile.mkdtemp(prefix="chancery-packages-"))
        step(f"logs: {directory}")
        with hosts(["kms.example.org"], directory) as (self.host,):
            shutil.copy(tools.package("*.tar.gz"), self.host.path("/tmp"))
            (block,) = guide.blocks("operate/host.md", "Install the tarball")
            self.host.run(f"cd /tmp\n{block.script}")
            self.start_node()
        shutil.rmtree(directory)

    def install(self):
        step("install the package, which starts nothing")
        shutil.copy(tools.package("*.deb"), self.host.path("/tmp/chancery.deb"))
        self.host.run("dpkg --install /tmp/chancery.deb")
        self.assertEqual(self.property("chancery", "ActiveState"), "inactive")
        self.assertEqual(self.host.run("systemd-analyze verify chancery.service chancery-agent.service 2>&1"), "")
        # The thresholds are exposure levels, from 0 to 100.
        self.host.run("systemd-analyze security --threshold=20 chancery")
        self.host.run("systemd-analyze security --threshold=35 chancery-agent")

    def start_node(self):
        step("doctor reports what the default configuration lacks")
        self.assertEqual(self.doctor()["ports"], "fail")
        self.assertEqual(self.doctor()["backups"], "warn")

        step("start a node as its own user")
        recipient = self.host.run("chancery backup keygen --out backup.key").split()[0]
        self.host.path("/etc/chancery/chancery.toml").write_text(CONFIGURATION % recipient)
        self.host.run("""
            openssl rand -hex 32 | install -m 640 -g chancery /dev/stdin /etc/chancery/passphrase
            install -d -m 700 -o chancery -g chancery /var/backups/chancery
            systemctl enable --now chancery""")
        init = "chancery init --data-dir /var/lib/chancery --trust-domain example.org --dangerous-unencrypted-key"
        wait_for("the admin socket", self.host.path("/var/lib/chancery/admin.sock").exists)
        self.host.run(init)
        self.wait_until_healthy()
        self.host.run("chancery key create invoices && echo secret | chancery encrypt invoices >secret.chy")
        status = self.host.run(f"cat /proc/{self.property('chancery', 'MainPID')}/status")
        uid = self.host.run("id -u chancery").strip()
        for line in (f"Uid:\t{uid}\t", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"):
            self.assertIn(line, status)

        step("systemd restarts the node after a crash")
        self.host.run("systemctl kill --signal=KILL chancery")
        wait_for("a restart", lambda: self.property("chancery", "NRestarts") == "1")
        self.wait_until_healthy()
        self.assertEqual(self.host.run("chancery decrypt <secret.chy"), "secret\n")

    def check_doctor(self):
        step("doctor passes once there is a backup")
        wait_for("a backup", lambda: (results := self.doctor())["backups"] == results["sites"] == "ok")
        results = self.doctor()
        # The disk is this machine's memory, which may be nearly full.
        self.assertIn(results.pop("disk"), ("ok", "warn"))
        self.assertEqual(set(results.values()), {"ok"}, results)

        step("doctor reports a sealed node and an exposed passphrase")
        self.host.run("chancery seal seal --socket /var/lib/chancery/admin.sock")
        wait_for("doctor to report the seal", lambda: self.doctor()["node"] == "fail")
        self.host.run("chancery seal unseal --socket /var/lib/chancery/admin.sock --seal-passphrase-file /etc/chancery/passphrase")
        self.host.run("chmod 644 /etc/chancery/passphrase")
        self.assertEqual(self.doctor()["seal"], "fail")
        self.host.run("chmod 640 /etc/chancery/passphrase")
        self.wait_until_healthy()

    def start_agent(self):
        step("the agent identifies a service by user, executable and unit, and delivers files to it")
        with self.host.path("/etc/chancery/agent.toml").open("a") as file:
            file.write('[[program]]\ndirectory = "/run/chancery/files"\nuser = "nobody"\n')
        self.host.run("""
            chancery cluster token create --for agent --agent web --out /etc/chancery/agent.token
            systemctl enable --now chancery-agent
            chancery entry create /ns/default/files --parent agents/web --selector unix:uid:65534
            chancery entry create /ns/default/app --parent agents/web --selector unix:uid:1 \
                --selector unix:path:/usr/bin/chancery --selector systemd:unit:app.service
            systemd-run --unit app -p User=1 -p Restart=on-failure -p RestartSec=1 -p StartLimitIntervalSec=0 \
                chancery agent svid fetch --out /tmp/app""")
        names = "openssl x509 -noout -ext subjectAltName -in"
        wait_for("the service's SVID", lambda: "/ns/default/app" in self.host.run(f"{names} /tmp/app/svid.pem"))
        as_nobody = f"setpriv --reuid=65534 --clear-groups {names} /run/chancery/files/identity.pem"
        wait_for("the files", lambda: "/ns/default/files" in self.host.run(as_nobody))

        step("the agent restarts without its token, and delivers the files again")
        inode = self.host.path("/run/chancery").stat().st_ino
        self.host.run("rm /etc/chancery/agent.token /run/chancery/files/identity.pem; systemctl restart chancery-agent")
        wait_for("the files", lambda: self.host.run(as_nobody))
        self.assertEqual(self.host.path("/run/chancery").stat().st_ino, inode)

    def upgrade_and_remove(self):
        step("an upgrade keeps the settings and does not restart the node")
        pid = self.property("chancery", "MainPID")
        self.assertIn("systemctl restart chancery", self.host.run("dpkg --install /tmp/chancery.deb"))
        self.assertEqual(self.property("chancery", "MainPID"), pid)
        self.host.run("systemctl restart chancery")
        self.wait_until_healthy()

        step("a purge stops the services and keeps the data")
        self.assertIn("/var/lib/chancery was kept", self.host.run("dpkg --purge chancery"))
        self.host.run("! pgrep --exact chancery && test -f /var/lib/chancery/seal.json")

    def property(self, unit, name):
        return self.host.run(f"systemctl show --value --property {name} {unit}").strip()

    def wait_until_healthy(self):
        wait_for("a healthy node", lambda: self.host.run("chancery status"))

    def doctor(self):
        """The worst result of each check."""
        try:
            output, failed = self.host.run("chancery doctor -o json"), False
        except CommandFailed as failure:
            output, failed = failure.done.stdout, True
        report = json.loads(output)
        rows = sorted(report["checks"], key=lambda row: ["skip", "ok", "warn", "fail"].index(row["result"]))
        self.assertIn(report["next_step"], [row["fix"] for row in rows if row["result"] == rows[-1]["result"]])
        self.assertEqual(failed, rows[-1]["result"] == "fail")
        return {row["check"]: row["result"] for row in rows}
