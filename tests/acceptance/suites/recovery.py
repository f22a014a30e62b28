"""Follows the recovery from a compromised node, and the runbook that restores a lost cluster."""

import shutil
import unittest
import urllib.request

from harness import tools
from harness.cluster import Cluster
from harness.curl import Curl
from harness.pki import SUFFIX, CompanyCa
from harness.process import CommandFailed, free_port, run, step, wait_for
from suites.docs import Production  # noqa: F401 (unittest runs imported classes)

PLAINTEXT = "an order"


class CompromisedNode(unittest.TestCase):
    """Follows docs/operate/compromised-node.md on a cluster whose nodes share a passphrase."""

    def test_cluster_recovers_by_the_guide(self):
        with Cluster() as self.cluster:
            self.prepare()
            self.remove_node()
            self.lock_attacker_out()
            self.pin_clients()
            self.replace_what_the_cluster_cannot()
            self.finish()
            self.attack_with_removed_node()
            self.verify_earlier_files()
            self.restore_newest_state()
            self.restore_earlier_backup()

    def prepare(self):
        step("a cluster with history, an agent, two certificate issuers, and continuous backup")
        cluster, cli = self.cluster, self.cluster.cli
        self.backup = self.path("earlier.chybackup")
        cluster.seal = "passphrase"
        self.configure("old")
        cluster.form()
        self.stale_metrics = f"127.0.0.1:{free_port()}"
        cluster.add_agent("stale", config=f'metrics_listen = "{self.stale_metrics}"')
        cluster.add_history()
        *_, self.stolen, self.learner = cluster.nodes
        self.old = self.show_pins()

        for name in ("orders", "disabled-early", "disabled-late"):
            cli("key", "create", name)
        cli("key", "create", "releases", "--algorithm", "ed25519")
        self.assertEqual(self.encrypt("old.bin"), 1)
        self.ciphertext = self.path("old.bin")
        cli("namespace", "create", "pay", "--dns-suffix", SUFFIX)
        self.company = CompanyCa(cluster, "/O=Example/CN=Example Root CA")
        cli("ca", "issuer", "create", "corp", "--subject", "CN=Corp")
        self.import_chain()
        cli("ca", "profile", "create", "web", "--issuer", "corp", "--dns-suffix", SUFFIX, "--namespace", "pay")
        cli("ca", "issuer", "create", "lab", "--subject", "CN=Lab", "--self-signed")
        self.old_chains = {name: cli("ca", "issuer", "chain", name) for name in ("corp", "lab")}

        cluster.add_operator("tenant", "key-admin", "pay")
        self.socket = cluster.add_agent("web")
        selector = f"unix:uid:{cluster.directory.stat().st_uid}"
        cli("entry", "create", "api", "--parent", "agents/web", "--selector", selector)
        wait_for("an SVID", self.svid)
        self.curl = Curl(cluster, cluster.nodes[0])
        self.token = cli("auth", "token", "create").strip()
        self.assertIn("operators/root", self.whoami(self.old, self.token))
        cli("audit", "checkpoint", "--out", self.path("checkpoint"))
        cli("backup", "create", "--out", self.backup)
        cli("key", "disable", "disabled-early")
        # Credentials that are never pinned again.
        shutil.copytree(self.path("root"), self.path("forgotten"))
        public_key = cli("auth", "operator", "key", "create", "--dangerous-unencrypted-key", credentials="intruder")
        cli("auth", "operator", "enroll", "intruder", "--role", "admin", "--cluster-wide", input=public_key)

    def remove_node(self):
        step(f"remove {self.stolen}, and kill the leader during the root key rotation")
        cluster = self.cluster
        # Every node has all audit records, so that the forced removal loses none.
        cluster.cli("audit", "verify")
        self.stolen.process.kill()
        cluster.nodes.remove(self.stolen)
        # The rotation waits for this node, so the recovery cannot end before the kill.
        self.learner.process.stop()
        cluster.cli("cluster", "remove", self.stolen, "--force", "--compromised")
        self.wait_for_steps("leave-raft")
        self.assertIn(str(self.learner), self.steps()["root-key"]["detail"])
        self.assertRaisesRegex(CommandFailed, "has not been replaced yet", self.show_pins)
        self.assertRaisesRegex(CommandFailed, "has not been replaced yet", self.recovery, "finish", "--force")
        self.assertRaisesRegex(CommandFailed, "CREDENTIAL_REJECTED", self.whoami, self.old, self.token)
        leader = cluster.leader()
        leader.process.kill()
        for node in (leader, self.learner):
            node.start()
        self.wait_for_steps("cluster-keys")
        for node in cluster.nodes:
            node.wait_until_ready()
        self.assertIn("is not finished", wait_for("healthy nodes", lambda: self.output("cluster", "status")))
        for command in ("status", "start", "finish"):
            self.assertRaisesRegex(CommandFailed, "PERMISSION_DENIED", self.recovery, command, credentials="tenant")
        self.assertRegex(self.recovery("status"), r"(?s)lock the attacker out.*recovery start.*Redistribute")

    def lock_attacker_out(self):
        step("revoke the attacker's admin, replace the shared passphrase, and replace the keys again")
        cluster, cli = self.cluster, self.cluster.cli
        self.interim = self.show_pins()
        self.pin(self.interim)
        self.verify_audit(self.old, self.interim)
        self.assertIn("intruder", cli("auth", "operator", "list"))
        cli("auth", "operator", "revoke", "operators/intruder")
        cli("seal", "add", "--type", "passphrase", "--seal-passphrase-file", self.configure("new"))
        for node in cluster.nodes:
            cli("seal", "delete", 1, node=node)
        self.recovery("start")
        self.wait_for_steps("cluster-keys", "key-rotation", "workload-ca")
        self.new = self.show_pins()
        for field in ("cluster_key_hash", "audit_verifier_key", "api_root"):
            self.assertEqual(len({pins[field] for pins in (self.old, self.interim, self.new)}), 3, field)
        self.assertEqual([self.show_pins(node) for node in cluster.nodes], [self.new] * len(cluster.nodes))

    def pin_clients(self):
        step("old pins still work, and new ones cannot be undone")
        self.assertIn("operators/root", self.cluster.cli("auth", "whoami", credentials="forgotten"))
        self.assertEqual((self.accepts(self.old), self.accepts(self.new)), (True, False))
        self.pin(self.new)
        self.assertRaisesRegex(CommandFailed, "was pinned before", self.pin, self.old)

        step("the agent is pinned again and keeps its SVID")
        svid = self.svid()
        self.start_agent(self.new)
        self.assertEqual(wait_for("the SVID", self.svid), svid)
        agent = self.start_agent(self.old)
        wait_for("the agent with the old hash to exit", lambda: agent.child.poll())
        self.assertIn("was pinned before", agent.log.read_text())
        self.start_agent(self.new)
        self.assertEqual(wait_for("the SVID", self.svid), svid)

    def replace_what_the_cluster_cannot(self):
        step("import the issuer's new chain, and rotate the signing key")
        cli = self.cluster.cli
        expected = ["certificateIssuers/corp", "namespaces/default/keys/releases"]
        wait_for("the list of exposed resources", lambda: set(expected) <= set(self.exposed()))
        self.assertRaisesRegex(CommandFailed, "issuer uses an exposed key", self.recovery, "finish")
        self.import_chain()
        cli("key", "rotate", "releases")
        self.wait_for_steps("certificate-issuers")
        self.assertEqual([name for name in self.exposed() if name in expected], [])
        for name, chain in self.old_chains.items():
            self.assertNotEqual(public_key(cli("ca", "issuer", "chain", name)), public_key(chain), name)
        out = self.path("tls")
        cli("ca", "issue", "--profile", "web", "--dns", f"www.{SUFFIX}", "--namespace", "pay", "--out", out)
        run("openssl", "verify", "-trusted", self.company.certificate, "-untrusted", "chain.pem", "cert.pem", cwd=out)

    def finish(self):
        step("finish: the old pin and CA file are refused")
        cluster, cli = self.cluster, self.cluster.cli
        self.assertEqual(cluster.nodes[0].metric("recovery_unfinished"), 1)
        self.assertIn("\nchancery_agent_pin_replaced 0\n", self.scrape_stale_agent())
        self.recovery("finish")
        wait_for("a certificate under the new API root", lambda: self.accepts(self.new))
        self.assertFalse(self.accepts(self.old))
        wait_for("the metric", lambda: cluster.nodes[0].metric("recovery_unfinished") == 0)
        token = cli("auth", "token", "create").strip()
        self.assertIn("operators/root", self.whoami(self.new, token))
        for pins in (self.old, self.interim):
            self.assertRaisesRegex(CommandFailed, "chancery context pin set", self.whoami, pins, token)
        self.assertIn("chancery context pin set", self.output("auth", "whoami", credentials="forgotten"))

        step("an agent that was not pinned again reports it")
        cluster.agents["stale"].stop()
        command = ["agent", "run", "--data-dir", self.path("stale"), "--socket", self.path("stale.sock")]
        cluster.spawn("stale", [tools.chancery(), *command, "--config", self.path("stale.toml")])
        wait_for("the metric", lambda: "\nchancery_agent_pin_replaced 1\n" in self.scrape_stale_agent())

        step("old data decrypts under a restarted node and a new one, and new data uses a new version")
        self.learner.restart()
        for node in (self.learner, cluster.add_node()):
            self.assertEqual(cli("decrypt", "--in", self.ciphertext, node=node), PLAINTEXT)
        self.lost_version = self.encrypt("new.bin")
        self.assertGreater(self.lost_version, 1)
        cli("entry", "create", "later", "--parent", "agents/web", "--selector", f"unix:path:{tools.chancery()}")
        wait_for(
            "the agent to serve a new entry", lambda: "/later" in cli("agent", "svid", "fetch", "--socket", self.socket)
        )
        cli("key", "disable", "disabled-late")

    def attack_with_removed_node(self):
        step("the removed node proves that it has the old key, but a newly pinned client refuses it")
        config = self.cluster.config
        self.configure("old", has_destination=False)
        self.stolen.start()
        self.cluster.config = config
        options = {"credentials": "forgotten", "node": self.stolen}
        wait_for("its trust document", lambda: self.pin(self.old, "--dry-run", **options))
        with self.assertRaisesRegex(CommandFailed, f"signed by key {self.old['cluster_key_hash']}"):
            self.pin(self.new, **options)
        self.assertRaisesRegex(
            CommandFailed, "signed by key|not pinned", self.cluster.cli, "auth", "whoami", node=self.stolen
        )
        self.stolen.process.stop()

    def verify_earlier_files(self):
        step("earlier backups and checkpoints verify with the keys of their time")
        cli, old, new = self.cluster.cli, key_flags(self.old), key_flags(self.new)
        cli("backup", "verify", self.backup, "--backup-key", self.cluster.backup_key, *old)
        self.assertRaisesRegex(CommandFailed, "key", cli, "backup", "verify", self.backup, *new)
        cli("backup", "create", "--out", self.path("later.chybackup"))
        cli("backup", "verify", self.path("later.chybackup"), "--backup-key", self.cluster.backup_key)
        cli("backup", "drill", "--backup", self.cluster.backups, "--backup-key", self.cluster.backup_key, *new)
        self.verify_audit(self.old, self.interim, self.new)

    def restore_newest_state(self):
        step("a restore with the current cluster key has every change, and needs no recovery")
        cli = self.cluster.cli
        self.configure("restored")
        self.cluster.restore("--force", *key_flags(self.new))
        for name in ("old.bin", "new.bin"):
            self.assertEqual(cli("decrypt", "--in", self.path(name)), PLAINTEXT)
        for name in ("disabled-early", "disabled-late"):
            self.assertRaisesRegex(CommandFailed, "KEY_DISABLED", cli, "encrypt", name, input=PLAINTEXT)
        self.assertEqual(self.cluster.nodes[0].metric("recovery_unfinished"), 0)

    def restore_earlier_backup(self):
        step("a restore of the earlier backup alone, with both cluster keys, starts another recovery")
        cluster, cli = self.cluster, self.cluster.cli
        self.configure("restored", has_destination=False)
        cluster.restore("--backup", self.backup, *key_flags(self.old, self.new))
        pins = wait_for("the next pins", self.show_pins)
        self.assertNotIn(pins["cluster_key_hash"], [each["cluster_key_hash"] for each in (self.old, self.new)])
        self.pin(pins)
        self.assertRaisesRegex(CommandFailed, "RESTORE_QUARANTINE", cli, "decrypt", "--in", self.ciphertext)
        for namespace in ("default", "pay"):
            cli("namespace", "release", namespace)
        self.assertEqual(cli("decrypt", "--in", self.ciphertext), PLAINTEXT)
        self.wait_for_steps("key-rotation")
        # The restored cluster must not reuse the number of a version that it has lost.
        self.assertGreater(self.encrypt("restored.bin"), self.lost_version)
        self.recovery("finish", "--force")

    def path(self, name):
        return self.cluster.directory / name

    def configure(self, passphrase, has_destination=True):
        """Sets the passphrase that nodes use from their next start, and returns its file."""
        file = self.cluster.write(f"{passphrase}.passphrase", f"the {passphrase} passphrase\n")
        file.chmod(0o600)
        self.cluster.config = f'seal.passphrase_file = "{file}"\n'
        if has_destination:
            self.cluster.config += self.cluster.backup_config()
        return file

    def output(self, *arguments, credentials="root"):
        """Returns both output streams of a command."""
        command = ["sh", "-c", '"$@" 2>&1', "sh", tools.chancery(), *arguments]
        return run(*command, env=self.cluster.cli_environment(credentials))

    def recovery(self, *arguments, **options):
        return self.cluster.cli("cluster", "recovery", *arguments, **options)

    def steps(self):
        return {row["id"]: row for row in self.cluster.json("cluster", "recovery", "status")["steps"]}

    def wait_for_steps(self, *names):
        for name in names:
            wait_for(f"the step {name}", lambda: self.steps()[name]["done"])

    def exposed(self):
        return [row["name"] for row in self.cluster.json("cluster", "recovery", "status")["exposed_resources"]]

    def show_pins(self, node=None):
        return self.cluster.json("cluster", "recovery", "show-pins", "--data-dir", (node or self.cluster.nodes[0]).data)

    def pin(self, pins, *flags, **options):
        return self.cluster.cli("context", "pin", "set", *key_flags(pins), *flags, **options)

    def whoami(self, pins, token):
        """Calls the cluster as a program that has a token and a pin, but no cached trust document."""
        env = self.cluster.cli_environment("none") | {"CHANCERY_TOKEN": token}
        return run(tools.chancery(), "auth", "whoami", *key_flags(pins), env=env)

    def accepts(self, pins):
        """Whether curl accepts a node if its CA file has only the API root in `pins`."""
        self.curl.ca_file.write_text(pins["api_root"])
        try:
            return self.curl("/v1/whoami")[0] == 200
        except CommandFailed as failure:
            self.assertEqual(failure.done.returncode, 60, "curl must fail only to verify the certificate")
            return False

    def verify_audit(self, *pins):
        keys = [part for each in pins for part in ("--key", each["audit_verifier_key"])]
        self.cluster.cli("audit", "verify", *keys, "--checkpoint", self.path("checkpoint"))

    def encrypt(self, name):
        """Writes a ciphertext to the file `name`, and returns its key version."""
        self.cluster.cli("encrypt", "orders", "--out", self.path(name), input=PLAINTEXT)
        return self.cluster.json("key", "identify", "--in", self.path(name))["version"]

    def import_chain(self):
        csr = self.cluster.write("corp.csr", self.cluster.cli("ca", "issuer", "csr", "corp"))
        self.cluster.cli("ca", "issuer", "import", "corp", "--file", self.company.sign(csr), self.company.certificate)

    def start_agent(self, pins):
        self.cluster.agents["web"].stop()
        command = ["agent", "run", "--data-dir", self.path("web"), "--socket", self.socket]
        config = self.cluster.write("web.toml", f'cluster_key = "{pins["cluster_key_hash"]}"\n')
        self.cluster.agents["web"] = self.cluster.spawn("web", [tools.chancery(), *command, "--config", config])
        return self.cluster.agents["web"]

    def scrape_stale_agent(self):
        with urllib.request.urlopen(f"http://{self.stale_metrics}/metrics", timeout=10) as response:
            return response.read().decode()

    def svid(self):
        self.cluster.cli("agent", "svid", "fetch", "--socket", self.socket, "--out", self.path("svid"))
        return (self.path("svid") / "svid.pem").read_text()


def key_flags(*pins):
    return [part for each in pins for part in ("--cluster-key", each["cluster_key_hash"])]


def public_key(chain):
    return run("openssl", "x509", "-noout", "-pubkey", input=chain)
