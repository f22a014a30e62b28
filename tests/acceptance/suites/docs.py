"""The book, and the commands of the guides, as they are written."""

import contextlib
import itertools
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

from harness import tools, vault_tools
from harness.approvals import with_approval
from harness.guide import Reader, Terminal, blocks
from harness.hosts import hosts, replace_host
from harness.process import CommandFailed, Process, run, step, wait_for

DOCS, BOOK = tools.REPOSITORY / "docs", (tools.REPOSITORY / "target/book").resolve()
ONE_NODE, INSTALL, RESTORE = "install/one-node.md", "install/production.md", "runbooks/restore.md"
NODES = ["kms-1", "kms-2", "kms-3"]
PLACEHOLDERS = ["BACKUP_RECIPIENT", "CLUSTER_ID", "CLUSTER_KEY", "COPY_KEY", "REQUEST_NUMBER", "CHANGE_HASH"]
# The prose before each block names in bold the machines that run it.
MACHINE = re.compile(r"\*\*(every node|kms-\d|web-1|staging|Alice|Bob|Carol)\*\*")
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
            is_hidden = words[1] == "dev-workload" or words[1:3] in (["kubernetes", "pod"], ["kubernetes", "set-site"])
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


class Guides(unittest.TestCase):
    """Follows each guide in a copy of the SDKs, with the program under test in place of `cargo chancery`."""

    def test_encrypt(self):
        self.follow("start/encrypt.md")

    def test_mutual_tls(self):
        self.follow("start/mtls.md")

    def test_rotate(self):
        self.follow("start/rotate.md")

    def test_move_from_vault(self):
        self.follow("operate/vault-migration.md", "Try it in ten minutes", vault_tools.programs() / "bin")

    def test_code_is_from_the_linked_example(self):
        lines = lambda text: "\n".join(line.strip() for line in text.splitlines())
        excerpt = r"\]\(\.\./\.\./(sdk/\S+)\).*?```(?:python|go|java|js)\n(.*?)```"
        pages = "".join(page.read_text() for page in DOCS.glob("start/*.md"))
        excerpts = re.findall(excerpt, pages, re.DOTALL)
        self.assertEqual(len(excerpts), len(re.findall(r"```(?!sh|text)\w+", pages)))
        for path, code in excerpts:
            self.assertIn(lines(code), lines((tools.REPOSITORY / path).read_text()))

    def follow(self, page, section=None, *programs):
        directory = Path(tempfile.mkdtemp(prefix="chancery-docs-"))
        step(f"logs: {directory}")
        shutil.copytree(tools.REPOSITORY / "sdk", directory / "sdk", ignore=shutil.ignore_patterns("node_modules"))
        (directory / "target").mkdir()
        (directory / "chancery").symlink_to(tools.chancery())
        env = {"PATH": os.pathsep.join(map(str, [directory, *programs, os.environ["PATH"]])), "TMPDIR": directory}
        env |= {"XDG_CONFIG_HOME": directory, "MAVEN_OPTS": f"-Dmaven.repo.local={tools.TARGET / 'maven'}"}
        start, *others = blocks(page, section, ("cargo chancery", "chancery"))
        command, options = ["sh", "-c", f"exec {start.script}"], {"env": env, "cwd": directory}
        dev = Process(command, directory / "dev.log", stop_signal=signal.SIGINT, **options)
        try:
            wait_for("the cluster", lambda: dev.assert_running() or "Ctrl-C" in dev.log.read_text())
            with Terminal(directory, env) as terminal:
                terminal.run(PREFIX + "\n".join(re.findall(r"^ *export .*", dev.log.read_text(), re.MULTILINE)))
                for block in others:
                    Reader().follow(block, terminal.run)
        finally:
            dev.stop()
        shutil.rmtree(directory)


class OneNode(unittest.TestCase):
    """Runs each block as the user `alice`, in a terminal on the systemd host that it names, and types the answers."""

    PASSPHRASE = "correct horse battery"
    ANSWERS = {"trust domain": "example.org", "host name": "", "directory for": "", "new directory": "~/shares"}
    QUESTION = re.compile(r"^(trust domain|host name|directory for|new directory|again|[\w ,]*passphrase).*: \Z", re.MULTILINE)

    def test_install_restore_and_growth_run_as_written(self):
        self.directory = Path(tempfile.mkdtemp(prefix="chancery-docs-"))
        step(f"logs: {self.directory}")
        self.reader, self.servers, self.numbers = Reader(), {}, itertools.count()
        with hosts([f"{name}.example.org" for name in ["safe", *NODES]], self.directory) as (self.safe, *started):
            self.hosts = dict(zip(NODES, started))
            for host in started:
                self.prepare(host)
            self.fail_to_install()
            self.initialize_running_nodes()
            self.follow("Create the node", "Use it", "Connect an application")
            self.restart_as_a_service()
            self.lose_the_machine()
            self.follow("Restore it")
            self.assertRaisesRegex(CommandFailed, "KEY_DISABLED", self.execute, "echo a | chancery encrypt leaked")
            self.stop("kms-1")
            for name in NODES[1:]:
                self.hosts["kms-1"].share("/home/alice/chancery-backups", self.hosts[name])
            self.follow("Grow to three nodes")
            step("the new nodes serve without the first, and continue its backup log")
            self.stop("kms-1")
            wait_for("a failover", lambda: self.execute("chancery key disable notes && chancery key enable notes"))
            self.assertIn("the keys work", self.execute("chancery decrypt < canary.chy"))
            for name in NODES[1:]:
                self.stop(name)
        self.assertEqual({block.script for block in blocks(ONE_NODE)} - self.reader.scripts_run, set())
        shutil.rmtree(self.directory)

    def test_development_cluster_is_ready_when_it_says_so(self):
        (code,) = re.findall(r"```python\n(.*?)```", (DOCS / ONE_NODE).read_text(), re.DOTALL)
        curl = """curl --fail-with-body --silent --cacert $CHANCERY_CACERT -H "Authorization: Bearer $0" --json $1"""
        calls = f"""{curl} $CHANCERY_URL/v1/namespaces/default/keys/orders:encrypt
            {curl} $VAULT_ADDR/v1/transit/encrypt/new; chancery agent health"""
        test = f"""subprocess.run(["sh", "-ec", {calls!r}, token, '{{"plaintext":"aGk="}}'], check=True)"""
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "chancery").symlink_to(tools.chancery())
            env = {"PATH": f"{directory}:{os.environ['PATH']}", "TMPDIR": directory}
            output = run("python3", "-c", code.replace("# Run the tests here.", test), env=env)
            self.assertEqual(output.count('"ciphertext"'), 2)
            self.assertEqual(os.listdir(directory), ["chancery"])

    def fail_to_install(self):
        step("without a terminal, after Ctrl-C and after a failure, init leaves nothing")
        host, files = self.hosts["kms-1"], "find /home/alice | sort"
        before = host.run(files)
        missing = "pass --trust-domain and --seal-passphrase-file"
        self.assertRaisesRegex(CommandFailed, missing, host.run, "runuser -l alice -c 'chancery init'")
        short = "chancery init --seal-passphrase-file <(echo short)"
        self.assertRaisesRegex(CommandFailed, "at least 12 characters \\(", self.execute, short)
        host.run("install -d -m 777 /srv/shared")
        self.assertRaisesRegex(CommandFailed, "another user", self.execute, "chancery init --backup-dir /srv/shared/b")
        self.assertRaises(CommandFailed, self.execute, "chancery init", passphrase="\x03")
        self.assertRaisesRegex(CommandFailed, "cannot run the node", self.execute, "CHANCERY_API_LISTEN=0.0.0.0:22 chancery init")
        self.assertEqual(host.run(files), before)

    def initialize_running_nodes(self):
        step("init asks what the seal of a running node needs")
        for seal, expected in {"shamir": "seal shares → /home/alice/shares", "passphrase": "new seal passphrase"}.items():
            ports = "--api-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --health-listen 127.0.0.1:0"
            script = f"""mkdir -m 700 {seal}; chancery server --data-dir {seal} --seal {seal} {ports} 2>{seal}.log &
                chancery init --data-dir {seal} --credentials {seal}-admin; kill $!; wait $!"""
            self.assertIn(expected, self.execute(script, "kms-2"))

    def restart_as_a_service(self):
        step("a second init and a wrong passphrase are refused")
        self.stop("kms-1")
        self.assertRaisesRegex(CommandFailed, "already has the files of a node", self.execute, "chancery init")
        self.assertRaisesRegex(CommandFailed, "UNSEAL_FAILED", self.execute, "chancery server", passphrase="wrong")
        step("closing the terminal stops the node")
        self.execute("chancery server")
        self.hosts["kms-1"].run("kill -KILL $(pidof script)")
        wait_for("the node to stop", lambda: self.hosts["kms-1"].run("pidof chancery || echo none").strip() == "none")
        self.servers.pop("kms-1").stop()
        self.follow("Run it as a service")

    def lose_the_machine(self):
        step("create a key and disable it, which only the backup log records")
        host = self.hosts["kms-1"]
        wait_for("the node", lambda: self.execute("chancery key create leaked"))
        self.execute("chancery key disable leaked && chancery doctor")
        step("keep only what init named, and the ciphertext")
        kept = re.findall(r"(?:move|copy) \w+ +(\S+)", blocks(ONE_NODE)[0].expected)
        archive = host.run(f"tar --create {' '.join(kept)} /home/alice/canary.chy | base64")
        replace_host(host, self.safe)
        self.prepare(host)
        host.run("base64 --decode | runuser -u alice -- tar --extract --directory /", input=archive)

    def follow(self, *sections):
        for block in (block for section in sections for block in blocks(ONE_NODE, section)):
            names = MACHINE.findall(block.prose)
            self.assertTrue(names, f"no machine is named in: {block.prose}")
            for name in names:
                as_root = "as root" in block.prose
                self.reader.follow(block, self.hosts[name].run if as_root else lambda text: self.execute(text, name))

    def execute(self, script, name="kms-1", passphrase=PASSPHRASE):
        """Returns what the terminal shows when the script ends, or when it is a server that is ready."""
        log = self.directory / f"{next(self.numbers)}-{name}.log"
        process, answered = self.hosts[name].terminal("alice", PREFIX + script, log), set()

        def is_done():
            has_exited, screen = process.child.poll() is not None, log.read_text()
            if (question := self.QUESTION.search(screen)) and len(screen) not in answered and not has_exited:
                answered.add(len(screen))
                process.child.stdin.write(f"{self.ANSWERS.get(question[1], passphrase)}\n".encode())
            return has_exited or "Ctrl-C stops it" in screen

        wait_for(f"`{script}`", is_done, timeout=300)
        if process.child.returncode is None:
            self.servers[name] = process
        else:
            process.stop()
            if process.child.returncode != 0:
                raise CommandFailed(f"`{script}` exited with {process.child.returncode}:\n{log.read_text()}")
        return log.read_text()

    def stop(self, name):
        with self.servers.pop(name).child as server:
            server.stdin.write(b"\x03")
            self.assertEqual(server.wait(timeout=60), 0)

    def prepare(self, host):
        shutil.copy(tools.chancery(), host.path("/usr/bin/chancery"))
        host.run("useradd --create-home --shell /bin/bash alice")
        host.enable_ssh()


class Production(unittest.TestCase):
    """Runs each block on the systemd host that it names. The suite itself copies the admins' public keys, and the
    file of an `scp` line. It also supplies the admins' passphrases in a file, where a person would type them."""

    def test_restore_has_at_most_eight_steps(self):
        steps = re.findall(r"^ *\d+\. ", (DOCS / RESTORE).read_text(), re.MULTILINE)
        self.assertIn(len(steps), range(1, 9))

    def test_install_and_restore_run_as_written(self):
        self.directory = Path(tempfile.mkdtemp(prefix="chancery-docs-"))
        step(f"logs: {self.directory}")
        self.reader = Reader(PLACEHOLDERS)
        tools.packages()
        names = ["s3", "alice", "bob", "carol", "web-1", "staging", *NODES]
        with hosts([f"{name}.example.org" for name in names], self.directory) as started:
            self.hosts = dict(zip(names, started))
            with self.bucket():
                for name in names[1:]:
                    self.prepare(name)
                self.install()
                self.practice()
                self.lose_the_cluster()
                self.restore()
        written = {block.script for page in (INSTALL, RESTORE) for block in blocks(page)}
        self.assertEqual(written - self.reader.scripts_run, set())
        shutil.rmtree(self.directory)

    def install(self):
        self.follow(INSTALL, "Prepare the workstations")
        for name in ("bob", "carol"):
            shutil.copy(self.hosts[name].path("/root/admin.pub"), self.hosts["alice"].path(f"/root/{name}.pub"))
        self.follow(INSTALL, "Configure the nodes", "Initialize the first node")
        for node in NODES[1:]:
            self.follow(INSTALL, "Join the other nodes", node=node)
        self.follow(INSTALL, "Protect and check the cluster", "Add the first workload")

        step("there are only three admins, and one admin cannot add a node")
        operators = self.execute("alice", "chancery auth operator list")
        self.assertEqual(re.findall(r"^(\w+) +enrolled", operators, re.MULTILINE), ["alice", "bob", "carol"])
        self.assert_refused("bob", "chancery cluster token create --for node", "APPROVAL_REQUIRED")
        self.assert_refused("alice", "echo secret | chancery encrypt invoices", "PERMISSION_DENIED")

    def practice(self):
        self.follow(RESTORE, "Practice on a copy")
        self.hosts["staging"].run("systemctl stop chancery")

    def lose_the_cluster(self):
        step("disable a key, create one, rotate another, and at once lose every node")
        for role in ("key-admin", "key-user", "entry-admin"):
            self.approved(f"chancery role grant operators/alice {role} --namespace default")
        self.execute("alice", "chancery key create leaked && chancery key disable leaked")
        self.execute("alice", "chancery key create newest && chancery key rotate invoices")
        self.execute("alice", "for key in newest invoices; do echo $key | chancery encrypt $key --out $key.chy; done")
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
        self.follow(RESTORE, "Verify the cluster")

        step("the last changes before the loss were restored, and the agent serves new entries")
        self.assert_refused("alice", "echo secret | chancery encrypt leaked", "KEY_DISABLED")
        for key, version in {"newest": 1, "invoices": 2}.items():
            self.assertIn(key, self.execute("alice", f"chancery decrypt --in {key}.chy"))
            identified = self.execute("alice", f"chancery key identify --in {key}.chy -o json")
            self.assertRegex(identified, rf'"version": {version}\b')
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
        if name in ("alice", "bob", "carol"):
            prefix += "export CHANCERY_PASSPHRASE_FILE=/run/passphrase\n"
        while copy := SCP.search(script):
            output += host.run(prefix + script[: copy.start()])
            shutil.copy(host.path(f"/root/{copy[1]}"), self.hosts[copy[2]].path(copy[3] or "/root"))
            script = script[copy.end() :]
        output += host.run(prefix + script, timeout=300)
        with open(self.directory / "output.log", "a") as log:
            log.write(f"[{name}] {script}\n{output}\n")
        return output

    def approved(self, script):
        """Runs a command as Alice, with Bob's approval."""
        bob = lambda *arguments: self.execute("bob", " ".join(["chancery", *arguments]))
        with_approval(lambda: self.execute("alice", script), bob)

    def assert_refused(self, name, script, reason):
        self.assertRaisesRegex(CommandFailed, rf"\({reason}\)", self.execute, name, script)

    def prepare(self, name):
        """Gives a machine what the guide assumes: the package, trust in the bucket's certificate, and a passphrase."""
        host = self.hosts[name]
        shutil.copy(tools.package("*.deb"), host.path("/root"))
        host.enable_ssh()
        host.run("cat >>/etc/ssl/certs/ca-certificates.crt", input=(self.directory / "s3.pem").read_text())
        host.run("openssl rand -hex 16 | install -m 600 /dev/stdin /run/passphrase")

    def storage_certificate(self):
        """Creates the storage host's certificate, which `prepare` makes a machine trust. Returns it and its key."""
        name, certificate, key = self.hosts["s3"].name, self.directory / "s3.pem", self.directory / "s3.key"
        extensions = ["-addext", f"subjectAltName=DNS:{name}", "-addext", "basicConstraints=critical,CA:FALSE"]
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
            "-subj", f"/CN={name}", *extensions, "-keyout", key, "-out", certificate)
        return certificate, key

    @contextlib.contextmanager
    def bucket(self):
        """Runs SeaweedFS at the endpoint, and with the credentials and the bucket, that the guide names."""
        host, data = self.hosts["s3"], self.directory / "seaweedfs"
        certificate, key = self.storage_certificate()
        config = self.directory / "s3.json"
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
