"""Workloads that keep the SPIFFE IDs that they had in SPIRE. The `pki` suite includes `SpireImport`.

docs/operate/spire-migration.md describes `entry import` for users. That test does not run SPIRE itself.
"""

import json
import os
import unittest

from harness import tools
from harness.cluster import TRUST_DOMAIN, Cluster
from harness.process import CommandFailed, run, step, wait_for
from suites.lasting_root import LastingRoot  # noqa: F401 (unittest runs imported classes)
from suites.subordinate_cas import SpireUpstream  # noqa: F401

ID = f"spiffe://{TRUST_DOMAIN}/billing/api"
ALIAS = f"spiffe://{TRUST_DOMAIN}/hosts/web"
UID = f"unix:uid:{os.geteuid()}"
PAY = ("--namespace", "pay")


def spire_entry(id, path, selectors=(UID,), parent="/hosts/web", **fields):
    """An entry as `spire-server entry show -output json` prints it."""
    return {
        "admin": False,
        "created_at": "1790000000",
        "dns_names": [],
        "downstream": False,
        "expires_at": "0",
        "federates_with": [],
        "hint": "",
        "id": id,
        "jwt_svid_ttl": 0,
        "parent_id": {"path": parent, "trust_domain": TRUST_DOMAIN},
        "revision_number": "0",
        "selectors": [dict(zip(("type", "value"), selector.split(":", 1))) for selector in selectors],
        "spiffe_id": {"path": path, "trust_domain": TRUST_DOMAIN},
        "store_svid": False,
        "x509_svid_ttl": 0,
    } | fields


class SpireImport(unittest.TestCase):
    """Each test has its own cluster, with a namespace `pay` that owns `/billing` and an agent that serves it."""

    def test_import_skips_only_what_it_cannot_map(self):
        with Cluster() as cluster:
            self.start(cluster)
            entries = [
                spire_entry("alias", "/hosts/web", ["x509pop:subject:cn:web"], parent="/spire/server"),
                spire_entry("api", "/billing/api", x509_svid_ttl=600, hint="api", expires_at="4000000000"),
                spire_entry("named", "/billing/named", ["unix:uid:4001"], dns_names=["db.pay.example.org"]),
                spire_entry("pod", "/ns/pay/sa/jobs", ["k8s:ns:pay", "k8s:pod-label:app:jobs"], admin=True),
                spire_entry("image", "/billing/image", [UID, "docker:image-signature:verified"]),
                spire_entry("shop", "/shop/cart", ["systemd:id:cart.service"]),
            ]
            expected = {"alias": "alias", "api": "create", "pod": "create"}
            expected |= {"named": "skip", "image": "skip", "shop": "skip"}

            step("a dry run reports the same as the import, and changes nothing")
            preview = self.import_entries(entries, "--dry-run", exit_code=6)
            self.assertEqual(cluster.json("entry", "list", *PAY), [])
            report = self.import_entries(entries, exit_code=6)
            self.assertEqual(report, preview)
            self.assertEqual(actions(report), expected)
            self.assertIn("`admin`", report["pod"]["warnings"][0])
            self.assertIn("docker:image-signature", report["image"]["problems"][0]["reason"])
            imported = cluster.json("entry", "list", *PAY)
            self.assertEqual([entry["spiffe_id"] for entry in imported], [ID, report["pod"]["spiffe_id"]])
            self.assertCountEqual(imported[1]["selectors"], ["k8s:ns:pay", "k8s:label:app:jobs"])

            step("a second import changes nothing")
            expected |= {"api": "unchanged", "pod": "unchanged"}
            self.assertEqual(actions(self.import_entries(entries, exit_code=6)), expected)
            self.assertEqual(cluster.json("entry", "list", *PAY), imported)

            step("the printed fixes work, and a change in SPIRE is imported")
            cluster.cli("namespace", "create", "shop", "--trusted-on-shared-agents", "true")
            cluster.cli("namespace", "update", "pay", "--trusted-on-shared-agents", "true")
            cluster.cli("role", "grant", "agents/web", "deliverer", "--namespace", "shop")
            for id in ("named", "shop"):
                fix = report[id]["problems"][0]["fix"].replace("NAMESPACE", "shop").replace("SUFFIX", "pay.example.org")
                cluster.cli(*fix.split()[1:])
            entries = [entry for entry in entries if entry["id"] != "image"]
            entries[1]["x509_svid_ttl"] = 900
            report = self.import_entries(entries)
            expected = {"alias": "alias", "api": "update", "named": "create", "pod": "unchanged", "shop": "create"}
            self.assertEqual(actions(report), expected)
            self.assertEqual(report["shop"]["name"], "namespaces/shop/entries/spire-shop")

    def test_imported_workload_keeps_its_id_and_belongs_to_its_namespace(self):
        with Cluster() as cluster:
            self.start(cluster)
            self.import_entries([spire_entry("5b0c6f0e-3c1d-4a57-9d53-0e8a1f6b2c77", "/billing/api")])

            step("the agent delivers the ID")
            files = cluster.directory / "svid"
            wait_for("the SVID", lambda: self.workload("agent", "svid", "fetch", "--out", files))
            run("openssl", "verify", "-CAfile", files / "bundle.pem", files / "svid.pem")
            names = run("openssl", "x509", "-in", files / "svid.pem", "-noout", "-ext", "subjectAltName")
            self.assertEqual(names.split()[-1], f"URI:{ID}")

            step("it calls the API once it has a role")
            cluster.cli("key", "create", "cards", *PAY)
            self.assertRaisesRegex(CommandFailed, "exited with [34]:", self.encrypt, "--svid")
            cluster.cli("role", "grant", ID, "key-user", *PAY)
            self.encrypt("--svid")

            step("it exchanges its SVID for tokens")
            audience = cluster.json("auth", "whoami")["audience"]
            jwt_svid = self.workload("agent", "svid", "token", "--audience", audience)
            tokens = [jwt_svid, self.workload("--svid", "auth", "token", "create")]
            for token in tokens:
                self.assertEqual(
                    json.loads(self.workload("auth", "whoami", "-o", "json", token=token))["principal"], ID
                )
                self.encrypt(token=token)

            step("its namespace's policy applies to it")
            rule = '@id("members") forbid (principal in Namespace::"pay", action == Action::"Encrypt", resource);'
            cluster.cli("apply", cluster.write("members.cedar", rule), *PAY)
            self.assertRaisesRegex(CommandFailed, "exited with 4:", self.encrypt, "--svid")
            cluster.cli("policy", "delete", "members", *PAY)
            self.encrypt("--svid")

            step("another namespace cannot claim it")
            cluster.cli("namespace", "create", "shop")
            shop = ("--namespace", "shop")
            for command, message in [
                (["namespace", "update", "shop", "--path-prefix", "/billing"], "overlaps"),
                (["namespace", "update", "shop", "--path-prefix", "/billing/api"], "overlaps"),
                (["entry", "create", "/billing/api", "--parent", "agents/-", "--selector", UID, *shop], "is outside"),
                (["security", "identity", "quarantine", ID, *shop], "OUTSIDE_NAMESPACE"),
            ]:
                self.assertRaisesRegex(CommandFailed, message, cluster.json, *command)
            report = self.import_entries([spire_entry("claim", "/billing/api")], *shop, exit_code=6)
            self.assertEqual(actions(report), {"claim": "skip"})
            self.encrypt("--svid")

            step("its namespace quarantines and releases it")
            cluster.cli("security", "identity", "quarantine", ID, *PAY)
            for token in tokens:
                self.assertRaisesRegex(CommandFailed, "exited with 4:", self.encrypt, token=token)
            wait_for("the agent to withdraw the SVID", self.has_no_svid)
            cluster.cli("security", "identity", "release", ID, *PAY)
            wait_for("a new SVID", lambda: self.encrypt("--svid"))

    def start(self, cluster):
        self.cluster = cluster
        self.cluster_key = cluster.init()["cluster_key_hash"]
        cluster.add_node()
        cluster.add_node()
        cluster.add_history()
        cluster.cli("namespace", "create", "pay", "--path-prefix", "/billing")
        self.socket = cluster.add_agent("web", namespace="pay")

    def import_entries(self, entries, *flags, exit_code=0):
        """Imports from standard input, and returns the report by SPIRE's entry ID."""
        command = ["entry", "import", "--from", "spire", "--file", "-", "--parent", f"{ALIAS}=agents/web", *flags]
        try:
            report = self.cluster.json(*command, input=json.dumps({"entries": entries, "next_page_token": ""}))
        except CommandFailed as failure:
            self.assertEqual(failure.done.returncode, exit_code, failure)
            report = json.loads(failure.done.stdout)
        else:
            self.assertEqual(exit_code, 0, report)
        return {item["spire_id"]: item for item in report}

    def workload(self, *arguments, token=None, **options):
        """Runs `chancery` without an operator's credentials."""
        env = {
            "SPIFFE_ENDPOINT_SOCKET": f"unix://{self.socket}",
            "CHANCERY_ADDR": self.cluster.nodes[0].address,
            "CHANCERY_CLUSTER_KEY": self.cluster_key,
            "CHANCERY_CREDENTIALS": self.cluster.directory / "nobody",
        }
        if token:
            env["CHANCERY_TOKEN"] = token.strip()
        return run(tools.chancery(), *arguments, env=env, **options)

    def encrypt(self, *flags, token=None):
        return self.workload(*flags, "encrypt", "cards", *PAY, token=token, input="4111", errors="replace")

    def has_no_svid(self):
        self.cluster.agents["web"].assert_running()
        try:
            self.workload("agent", "svid", "fetch")
        except CommandFailed:
            return True
        return False


def actions(report):
    return {id: item["action"] for id, item in report.items()}
