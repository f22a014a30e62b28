"""The book, and the commands of the tutorial, the production install and the restore runbook, as they are written."""

import contextlib
import json
import os
import re
import shutil
import signal
import tempfile
import unittest
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from harness import tools
from harness.guide import Reader, blocks
from harness.hosts import hosts, replace_host
from harness.process import CommandFailed, Process, run, step, wait_for

DOCS, BOOK = tools.REPOSITORY / "docs", tools.REPOSITORY / "target/book"
INSTALL, RESTORE = "install/production.md", "runbooks/restore.md"
NODES = ["kms-1", "kms-2", "kms-3"]
PLACEHOLDERS = ["BACKUP_RECIPIENT", "CLUSTER_ID", "CLUSTER_KEY", "BACKUP_NAME", "REQUEST_NUMBER", "CHANGE_HASH"]
# The prose before each block names in bold the machines that run it.
MACHINE = re.compile(r"\*\*(every node|kms-\d|web-1|Alice|Bob)\*\*")
# Starts every script. The timeout is generous, because the machine may be busy.
PREFIX = "exec 2>&1\nexport CHANCERY_TIMEOUT=60s\n"
SCP = re.compile(r"^scp (?:-p )?(\S+) root@([\w-]+)\.example\.org:(\S*)\n", re.MULTILINE)


class Book(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        make = ["make", "docs", f"CHANCERY_BIN={tools.chancery()}"]
        cls.log = run("sh", "-c", 'exec "$@" 2>&1', "sh", *make, cwd=tools.REPOSITORY, timeout=tools.INSTALL_TIMEOUT)
        cls.pages = {path: Page(path) for path in BOOK.rglob("*.html")}

    def test_build_has_no_warnings(self):
        self.assertNotIn("WARN", self.log)

    def test_every_page_is_in_the_book(self):
        pages = [path.relative_to(DOCS) for path in DOCS.rglob("*.md") if path.stem != "SUMMARY"]
        self.assertEqual([str(page) for page in pages if BOOK / page.with_suffix(".html") not in self.pages], [])

    def test_links_and_anchors_resolve(self):
        broken = []
        for path, page in self.pages.items():
            for link in map(urlsplit, page.links):
                target = (path.parent / unquote(link.path)).resolve() if link.path else path
                has_anchor = not link.fragment or (target in self.pages and link.fragment in self.pages[target].ids)
                if not link.scheme and not (target.is_relative_to(BOOK) and target.is_file() and has_anchor):
                    broken.append(f"{path.relative_to(BOOK)}: {link.geturl()}")
        self.assertEqual(broken, [])

    def test_command_reference_has_every_command_and_flag(self):
        # The program's tests keep this list of commands equal to its parser.
        for line in (tools.REPOSITORY / "cli/src/args/commands.txt").read_text().splitlines()[1:]:
            words = [word for word in line.split() if re.fullmatch("[a-z][a-z0-9-]*", word)]
            is_hidden = words[1] == "dev-workload" or words[1:3] == ["kubernetes", "pod"]
            if not is_hidden:
                page = self.pages[BOOK / f"reference/cli/{words[1]}.html"]
                self.assertIn("-".join(words), page.ids)
                section = page.sections["-".join(words)]
                flags = [flag for flag in re.findall(r"--\S+", line) if flag != "--until-stdin-closes"]
                self.assertEqual([flag for flag in flags if flag not in section], [], line)

    def test_api_reference_has_every_method(self):
        pages = [self.pages[path] for path in BOOK.glob("reference/api/*")]
        sections = {name: text for page in pages for name, text in page.sections.items()}
        matrix = (tools.REPOSITORY / "server/app/tests/authz-matrix.txt").read_text()
        methods = set(re.findall(r"^(\w+Service)\.(\w+)", matrix, re.MULTILINE))
        self.assertIn(("CryptoService", "Encrypt"), methods)
        self.assertEqual([method for method in methods if "".join(method).lower() not in sections], [])
        self.assertIn("POST /v1/{parent=namespaces/*}:decrypt", sections["cryptoservicedecrypt"])
        self.assertIn("Data to encrypt", sections["encryptrequest"])

    def test_configuration_reference_has_every_setting(self):
        for program, name in {"node": "chancery_full.toml", "agent": "agent.toml"}.items():
            text = "".join(self.pages[BOOK / f"reference/configuration/{program}.html"].sections.values())
            settings = re.findall(r"^\w+ = .*", (tools.REPOSITORY / "deploy/conf" / name).read_text(), re.MULTILINE)
            self.assertEqual([setting for setting in settings if setting not in text], [])


class Tutorial(unittest.TestCase):
    def test_commands_run_as_written(self):
        directory = Path(tempfile.mkdtemp(prefix="chancery-docs-"))
        step(f"logs: {directory}")
        (directory / "chancery").symlink_to(tools.chancery())
        options = {"env": {"PATH": f"{directory}:{os.environ['PATH']}", "HOME": directory}, "cwd": directory}
        start, *others = blocks("tutorial.md")
        dev = Process(["sh", "-c", f"exec {start.script}"], directory / "dev.log", stop_signal=signal.SIGINT, **options)
        try:
            wait_for("the tour", lambda: dev.assert_running() or "CHANCERY_CACERT=" in dev.log.read_text(), timeout=600)
            exports = "\n".join(re.findall(r"^ *export .*", dev.log.read_text(), re.MULTILINE))
            shell = ["bash", "-eo", "pipefail", "-c"]
            for block in others:
                Reader().follow(block, lambda script: run(*shell, f"{PREFIX}{exports}\n{script}", **options))
        finally:
            dev.stop()
        shutil.rmtree(directory)


class Production(unittest.TestCase):
    """Runs each block on the systemd host that it names. The hosts have no SSH server, so the suite itself copies the
    file of an `scp` line. It also supplies the admins' passphrases in a file, where a person would type them."""

    def test_install_and_restore_run_as_written(self):
        self.directory = Path(tempfile.mkdtemp(prefix="chancery-docs-"))
        step(f"logs: {self.directory}")
        self.reader = Reader(PLACEHOLDERS)
        tools.packages()
        names = ["s3", "alice", "bob", "web-1", *NODES]
        with hosts([f"{name}.example.org" for name in names], self.directory) as started:
            self.hosts = dict(zip(names, started))
            with self.bucket():
                for name in names[1:]:
                    self.prepare(name)
                self.install()
                self.lose_the_cluster()
                self.restore()
        written = {block.script for page in (INSTALL, RESTORE) for block in blocks(page)}
        self.assertEqual(written - self.reader.scripts_run, set())
        shutil.rmtree(self.directory)

    def install(self):
        # The suite cannot wait six hours for a scheduled backup that has the first key.
        drop_in = self.hosts["kms-3"].path("/etc/systemd/system/chancery.service.d/backups.conf")
        drop_in.parent.mkdir()
        drop_in.write_text("[Service]\nEnvironment=CHANCERY_BACKUP_EVERY=1m\n")
        self.follow(INSTALL, "Prepare the workstations", "Configure the nodes", "Initialize the first node")
        for node in NODES[1:]:
            self.follow(INSTALL, "Join the other nodes", node=node)
        self.follow(INSTALL, "Require approvals", "Check the cluster", "Add the first workload")

        step("the temporary admin is gone, and one admin cannot add a node")
        operators = self.execute("alice", "chancery auth operator list")
        self.assertEqual(re.findall(r"^(\w+) +enrolled", operators, re.MULTILINE), ["alice", "bob"])
        self.assert_refused("bob", "chancery cluster token create --for node", "APPROVAL_REQUIRED")

    def lose_the_cluster(self):
        step("wait for a scheduled backup of two keys, then disable one and create a third")
        self.execute("alice", "chancery key create leaked")
        listing = "chancery backup list | grep -E '^node-3 .* 2$'"
        wait_for("the backup", lambda: self.execute("alice", listing), timeout=300)
        self.hosts["kms-3"].run("systemctl stop chancery")
        self.execute("alice", "chancery key disable leaked && chancery key create too-late")
        step("lose every node")
        for name in NODES:
            self.hosts[name].run("systemctl kill --signal=STOP chancery || true")
        for name in NODES:
            replace_host(self.hosts[name], self.hosts["s3"])
            self.prepare(name)

    def restore(self):
        self.follow(INSTALL, "Configure the nodes")
        self.follow(RESTORE, "Restore the first node")
        for node in NODES[1:]:
            self.follow(RESTORE, "Join the other nodes", node=node)
            self.follow(INSTALL, "Join the other nodes", node=node)
        self.follow(RESTORE, "Verify the cluster")

        step("the journal kept the key disabled, the later key is lost, and the agent serves new entries")
        self.assert_refused("alice", "echo secret | chancery encrypt leaked", "KEY_DISABLED")
        self.assert_refused("alice", "chancery key describe too-late", "NOT_FOUND")
        self.execute("alice", "chancery entry create restored --parent agents/web-1 --selector unix:uid:0")
        wait_for("the new SVID", lambda: "/ns/default/restored" in self.execute("web-1", "chancery agent svid fetch"))

    def follow(self, page, *sections, node="kms-2"):
        for section in sections:
            for block in blocks(page, section, ("kms-2", node)):
                names = MACHINE.findall(block.prose)
                self.assertTrue(names, f"no machine is named in: {block.prose}")
                for name in NODES if names == ["every node"] else map(str.lower, names):
                    self.reader.follow(block, lambda script: self.execute(name, script))

    def execute(self, name, script):
        """Runs a script on a machine, and returns its standard output and errors."""
        host, output, prefix = self.hosts[name], "", PREFIX
        if name in ("alice", "bob"):
            prefix += "export CHANCERY_PASSPHRASE_FILE=/run/passphrase\n"
        while copy := SCP.search(script):
            output += host.run(prefix + script[: copy.start()])
            shutil.copy(host.path(f"/root/{copy[1]}"), self.hosts[copy[2]].path(copy[3] or "/root"))
            script = script[copy.end() :]
        output += host.run(prefix + script, timeout=300)
        with open(self.directory / "output.log", "a") as log:
            log.write(f"[{name}] {script}\n{output}\n")
        return output

    def assert_refused(self, name, script, reason):
        self.assertRaisesRegex(CommandFailed, rf"\({reason}\)", self.execute, name, script)

    def prepare(self, name):
        """Gives a machine what the guide assumes: the package, trust in the bucket's certificate, and a passphrase."""
        host = self.hosts[name]
        shutil.copy(tools.package("*.deb"), host.path("/root"))
        host.run("cat >>/etc/ssl/certs/ca-certificates.crt", input=(self.directory / "s3.pem").read_text())
        host.run("openssl rand -hex 16 | install -m 600 /dev/stdin /run/passphrase")

    @contextlib.contextmanager
    def bucket(self):
        """Runs SeaweedFS at the endpoint, and with the credentials and the bucket, that the guide names."""
        host, data = self.hosts["s3"], self.directory / "seaweedfs"
        key, certificate, config = (self.directory / name for name in ("s3.key", "s3.pem", "s3.json"))
        extensions = ["-addext", f"subjectAltName=DNS:{host.name}", "-addext", "basicConstraints=critical,CA:FALSE"]
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
            "-subj", f"/CN={host.name}", *extensions, "-keyout", key, "-out", certificate)
        keys = [{"accessKey": "example-id", "secretKey": "example-secret"}]
        config.write_text(json.dumps({"identities": [{"name": "chancery", "credentials": keys, "actions": ["Admin"]}]}))
        data.mkdir()
        command = [tools.seaweedfs(), "server", f"-dir={data}", f"-ip={host.address}", "-master.volumeSizeLimitMB=64"]
        command += ["-volume.max=100", "-s3", "-s3.port=443", "-s3.port.iceberg=0", f"-s3.config={config}"]
        command += [f"-s3.key.file={key}", f"-s3.cert.file={certificate}"]
        server = Process(["nsenter", "--target", host.pid, "--net", *command], data.with_suffix(".log"), cwd=data)
        create = "curl --silent --fail --insecure --aws-sigv4 aws:amz:us-east-1:s3 --user example-id:example-secret"
        create += f" --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -X PUT https://{host.name}/example-chancery"
        try:
            wait_for("the bucket", lambda: server.assert_running() or host.run(create) == "")
            yield
        finally:
            server.kill()


class Page(HTMLParser):
    """The links, anchors and text of a built page. `sections` has the text under each heading, by its anchor."""

    def __init__(self, path):
        super().__init__()
        self.links, self.ids, self.sections, self._heading = [], set(), {}, None
        self.feed(path.read_text())

    def handle_starttag(self, tag, attributes):
        attributes = dict(attributes)
        self.ids.add(attributes.get("id"))
        if tag != "base":
            self.links += [attributes[name] for name in ("href", "src") if name in attributes]
        if re.fullmatch(r"h\d", tag):
            self._heading = attributes.get("id")

    def handle_data(self, data):
        self.sections[self._heading] = self.sections.get(self._heading, "") + data
