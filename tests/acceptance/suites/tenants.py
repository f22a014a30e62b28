"""One namespace attacks another, whose calls must not fail. Each test undoes its changes with `addCleanup`."""

import base64
import contextlib
import json
import os
import ssl
import tempfile
from pathlib import Path
from urllib.parse import quote

from harness import tools
from harness.cluster import ClusterCase
from harness.process import CommandFailed, run, step, wait_for
from harness.tenants import EVIL_ID, HOSTS, Tenants, workload_id

API, ORDERS = workload_id("pay/api"), workload_id("pay/orders")
LISTED_ADDRESS = "203.0.113.7"
# The most identities that one process gets.
IDENTITIES_MAX = 128
# How much an attack may add to an agent's memory. The Helm chart gives an agent 256 MiB.
GROWTH_MAX = 64 << 20
FORBID = 'forbid (principal, action == Action::"Sign", resource);'


class TenantCase(ClusterCase):
    # The nodes' `[audit]` table.
    audit = ""

    @classmethod
    def prepare(cls):
        tools.require("openssl")
        tools.envoy()
        # These limits would slow the attacks down before they reach the ones under test. `sites_writes` tests them.
        limits = "limits = { principal_log_bytes_per_second = 0, namespace_log_bytes_per_second = 0 }\n"
        cls.cluster.config = cls.cluster.backup_config() + limits + f"[audit]\n{cls.audit}\n"
        cls.tenants = Tenants(cls.cluster)
        cls.addClassCleanup(cls.tenants.close)
        cls.tenants.start()

    def setUp(self):
        self.evil = self.tenants.evil
        # The victim's calls continue until the test's own cleanups have run.
        traffic = contextlib.ExitStack()
        traffic.enter_context(self.tenants.victim_traffic())
        self.addCleanup(traffic.close)

    def apply_policies(self, count, comment, *flags):
        """Makes the attacker's policies `count` files that start with `comment`."""
        directory = Path(tempfile.mkdtemp(dir=self.cluster.directory))
        for number in range(count):
            (directory / f"p{number}.cedar").write_text(f"// {comment}\n{FORBID}")
        (directory / "scope.yaml").write_text("{kind: Scope, namespace: evil, kinds: [Policy]}")
        self.evil("apply", directory, "--prune", *flags)

    def count_until_refused(self, call, error, limit):
        """Runs `call(number)` until it fails with the pattern `error`, at most `limit` times. Returns the successes."""
        for number in range(limit):
            try:
                call(number)
            except CommandFailed as failure:
                self.assertRegex(failure.done.stderr, error)
                step(f"refused after {number} calls: {failure.done.stderr.strip()}")
                return number
        self.fail(f"{limit} calls succeeded")

    def set_limit(self, name, value):
        update = ["namespace", "update", "evil", "--limit"]
        self.cluster.cli(*update, f"{name}={value}")
        self.addCleanup(self.cluster.cli, *update, f"{name}=default")


class SmallAuditLog(TenantCase):
    audit = 'max_size = "4MiB"\nwhen_full = "refuse"'

    def test_revocations_cannot_fill_the_audit_log(self):
        def flood(number):
            # Random text does not compress.
            self.apply_policies(1, base64.b64encode(os.urandom(15_000)).decode(), "--timeout", "10s")

        self.count_until_refused(flood, "reserve|share", 2000)
        self.tenants.pay("key", "create", "after")
        self.tenants.pay("key", "disable", "after")
        self.cluster.cli("role", "revoke", "operators/mallory", "policy-admin", "--namespace", "evil")


class Attacks(TenantCase):
    def test_revocations_count_toward_her_audit_limit(self):
        self.set_limit("namespace_audit_bytes_per_second", "1KiB")
        flood = lambda number: self.apply_policies(1, f"{number} {'x' * 14_000}", "--timeout", "5s")
        self.count_until_refused(flood, "namespace_audit_bytes_per_second", 10)

    def test_memory_quota_bounds_the_nodes(self):
        quota_mib, cli = 32, self.cluster.cli
        # On an agent of her own, only the quota limits her entries.
        self.cluster.add_agent("own", namespace="evil")
        cli("namespace", "update", "evil", "--max-memory", f"{quota_mib}MiB")
        self.addCleanup(cli, "namespace", "update", "evil", "--max-memory", "256MiB")
        entry = {
            "parent_agent": "agents/own",
            "selectors": [f"unix:path:/{number}/{'a' * 300}" for number in range(16)],
            "hint": "h" * 1000,
            "labels": {f"k{number:062}": "v" * 63 for number in range(63)},
        }
        fill = lambda batch: self.create_entries({f"m{batch}-{n}": entry for n in range(100)})
        before = [node.process.resident_bytes() for node in self.cluster.nodes]
        self.count_until_refused(fill, f"memory quota of {quota_mib} MiB", 50)
        growth = [(node.process.resident_bytes() - old) >> 20 for node, old in zip(self.cluster.nodes, before)]
        step(f"the nodes' memory grew by {growth} MiB")
        # Besides the rows, it has the requests that the Raft log caches.
        self.assertLess(max(growth), 4 * quota_mib)
        self.assertIn("namespace `evil` uses", str(self.cluster.json("cluster", "status")["warnings"]))
        self.assert_victim_gets_a_new_identity()

    def test_names_of_the_victim_are_refused_on_every_route(self):
        cli, name = self.cluster.cli, "db.pay.example.org"
        cli("namespace", "update", "evil", "--dns-suffix", "example.org")
        cli("ca", "issuer", "create", "corp", "--subject", "CN=Test", "--self-signed")
        profile = ["--namespace", "evil", "--issuer", "corp", "--dns-suffix", "example.org"]
        cli("ca", "profile", "create", "web", *profile)
        cli("namespace", "update", "pay", "--dns-suffix", "pay.example.org")
        issue = ["ca", "issue", "--out", self.cluster.directory / "issued", "--dns"]
        for spelling in (name, name.upper(), f"{name}."):
            self.assertRaisesRegex(CommandFailed, name, self.evil, *issue, spelling)
        self.evil(*issue, "www.example.org")
        entry = lambda name: {"named": {"selectors": ["unix:uid:1"], "dns_names": [name]}}
        self.assertRaisesRegex(CommandFailed, name, self.create_entries, entry(name))
        self.create_entries(entry("www.example.org"))

    def test_identity_of_the_victim_stays_the_same(self):
        tenants, namespace = self.tenants, ["namespace", "update", "evil"]
        # The attack must fail with the least separation that an admin can set up.
        self.addCleanup(self.cluster.cli, *namespace, "--selector", f"unix:gid:{EVIL_ID}")
        with contextlib.suppress(CommandFailed):
            self.cluster.cli(*namespace, "--remove-selector", f"unix:gid:{EVIL_ID}")
        update = ["entry", "update", "old", "--selector"]
        self.addCleanup(self.evil, *update, f"unix:uid:{EVIL_ID}")
        self.evil(*update, f"unix:uid:{os.geteuid()}", "--hint", "main", "--mesh", "monitor")
        # An agent applies changes in order, so it has the attack once it serves this entry.
        self.create_entries({"marker": {"selectors": [f"unix:uid:{EVIL_ID}"]}})
        wait_for("the agent to have it", lambda: "marker" in str(tenants.svid_cli("east", "fetch", uid=EVIL_ID)))

        for flags in ([], ["--hint", "main"]):
            self.assertEqual([svid["spiffe_id"] for svid in tenants.svid_cli("east", "fetch", *flags)], [ORDERS])
        self.assertEqual(tenants.svid_cli("east", "token", "--audience", "test")["spiffe_id"], ORDERS)
        self.assertIn(ORDERS, names_in((tenants.files / "svid.pem").read_text()))
        with contextlib.closing(tenants.victim.connect("orders")) as envoy:
            envoy.connect()
            self.assertIn(ORDERS, names_in(ssl.DER_cert_to_PEM_cert(envoy.sock.getpeercert(binary_form=True))))
        request = {"X-Client-Certificate": self.public_certificate(), "X-Forwarded-Uri": "/admin"}
        answers = tenants.forward_auth("east", {os.geteuid(): [request]}, os.getegid())
        self.assertEqual(answers, [(403, "denied by policy\n")])

    def test_overlapping_namespaces_cannot_share_an_agent(self):
        cli, selector = self.cluster.cli, f"unix:gid:{EVIL_ID}"
        self.addCleanup(cli, "namespace", "update", "evil", "--selector", selector)
        for name in ("one", "two"):
            cli("namespace", "create", name)
        both = ["--allowed-namespace", "one", "--allowed-namespace", "two", "--out", self.cluster.directory / "new"]
        for command in (
            ["cluster", "token", "create", "--for", "agent", "--agent", "new", *both],
            ["role", "grant", "agents/east", "deliverer", "--namespace", "one"],
            ["namespace", "update", "evil", "--remove-selector", selector],
        ):
            self.assertRaisesRegex(CommandFailed, "could give its identities to the processes", cli, *command)
        for flags in (["--remove-selector", selector], ["--trusted-on-shared-agents", "true"]):
            command = ["namespace", "update", "evil", *flags]
            self.assertRaisesRegex(CommandFailed, "exited with 4:", cli, *command, credentials="mallory")

    def test_containment_by_her_proxies_applies_only_to_her_services(self):
        cli = self.cluster.cli
        cli("security", "indicator", "set", "botnet", self.cluster.write("botnet.txt", f"{LISTED_ADDRESS}\n"))
        self.addCleanup(cli, "security", "indicator", "delete", "botnet")
        uid = EVIL_ID + 1
        self.create_entries({"spy": {"parent_agent": "agents/-", "selectors": [f"unix:uid:{uid}"], "mesh": "enforce"}})
        claim = {"X-Client-Certificate": self.public_certificate(), "X-Forwarded-Uri": "/"}
        accuse = lambda host, *requests: self.tenants.forward_auth(host, {uid: [claim | each for each in requests]})
        for host in HOSTS:
            wait_for(f"her proxy on {host}", lambda: accuse(host, {}) == [(403, "denied by policy\n")])

        step("her proxies report a scan, and a request from a listed address")
        scan = [{"X-Forwarded-Uri": f"/secret-{number}"} for number in range(10)]
        for host in HOSTS:
            accuse(host, {"X-Real-IP": LISTED_ADDRESS}, *scan)
        places = [f"agents/{host}/namespaces/evil" for host in HOSTS]

        def responses():
            rows = [row for row in self.cluster.json("security", "response", "list") if row["subject"] == API]
            is_complete = lambda row: row.get("effective_time") and len(row.get("agents", [])) != 1
            return len(rows) == 1 and all(map(is_complete, rows)) and rows

        rows = wait_for("the response to the listed address", responses)
        for row in rows:
            self.addCleanup(cli, "security", "response", "undo", row["name"])
        self.assertEqual([(row["steps"], row.get("agents")) for row in rows], [(["isolate"], places)])
        for host in HOSTS:
            is_isolated = lambda: accuse(host, {}) == [(403, "the client certificate is not accepted\n")]
            wait_for(f"her own service on {host} to isolate the victim", is_isolated)
        self.assertEqual(self.tenants.svid_cli("west", "fetch")[0]["spiffe_id"], API)

    def test_entries_fill_only_her_share_of_an_agent(self):
        large = lambda number: {"selectors": [f"unix:path:/{number}/{'a' * 4000}"], "hint": "h" * 1000}
        with self.bounded_memory("east"):
            for owner, parent in (("one", "agents/east"), ("all", "agents/-")):
                entries = {f"{owner}-{n}": large(n) | {"parent_agent": parent} for n in range(1000)}
                self.assertRaisesRegex(CommandFailed, "can total at most 4 MiB", self.create_entries, entries)
            self.assert_victim_gets_a_new_identity()

    def test_svids_fill_only_her_share_of_an_agent(self):
        self.create_templates()

        def fetch_as_many_users():
            for uid in range(EVIL_ID + 1, EVIL_ID + 50):
                self.tenants.svid_cli("east", "fetch", uid=uid)

        with self.bounded_memory("east"):
            self.assertRaisesRegex(CommandFailed, "fill its 8 MiB on this agent", fetch_as_many_users)
            self.assert_victim_gets_a_new_identity()

    def test_traffic_records_fill_only_her_share_of_an_agent(self):
        self.create_templates(mesh="enforce")
        # The cluster then defers nearly all her records, so that they pile up in the agent however slow the flood is.
        self.set_limit("namespace_audit_bytes_per_second", "1KiB")
        request = lambda uid, n: {"X-Chancery-Destination": workload_id(f"evil/t{n}/{uid}"), "X-Forwarded-Uri": "/"}
        flood = {uid: [request(uid, n) for n in range(IDENTITIES_MAX)] for uid in range(EVIL_ID + 1, EVIL_ID + 129)}
        with self.bounded_memory("east"):
            self.tenants.forward_auth("east", flood)
            self.assertEqual(self.tenants.victim.get("orders", "/during-the-flood"), 403)
        dropped = lambda node: node.metric('mesh_decisions_total{outcome="dropped"}')
        wait_for("the agent to drop some of her records", lambda: any(map(dropped, self.cluster.nodes)))

        def is_audited():
            filters = ["--resource", "namespaces/pay/services/orders", "--outcome", "deny", "--limit", "1000"]
            return "/during-the-flood" in str(self.cluster.json("audit", "search", *filters)["records"])

        wait_for("the complete record of the victim's request", is_audited)

    def create_entries(self, entries):
        """Creates entries as the attacker, by default for `east`. They are deleted after the test."""

        def apply(documents, *flags):
            self.evil("apply", "-", *flags, input="\n---\n".join(map(json.dumps, documents)))

        self.addCleanup(apply, [{"kind": "Scope", "namespace": "evil", "kinds": ["Entry"]}], "--prune")
        documents = [{"kind": "Entry", "name": name, "parent_agent": "agents/east"} | entries[name] for name in entries]
        # One run is refused as a whole, so only several fill a limit.
        for start in range(0, len(documents), 100):
            apply(documents[start : start + 100])

    def create_templates(self, **fields):
        """Gives each of her users as many identities on `east` as a process can have."""
        entry = lambda n: {"path": f"/ns/evil/t{n}/{{uid}}", "selectors": ["unix:uid:{uid}"]} | fields
        self.create_entries({f"t{n}": entry(n) for n in range(IDENTITIES_MAX)})
        wait_for("the agent to have the templates", lambda: self.tenants.svid_cli("east", "fetch", uid=EVIL_ID + 1))

    def assert_victim_gets_a_new_identity(self):
        own = ["--parent", "agents/east", "--selector", f"unix:uid:{os.geteuid()}"]
        self.tenants.pay("entry", "create", "new", *own, "--hint", "new")
        wait_for("the victim's new SVID", lambda: self.tenants.svid_cli("east", "fetch", "--hint", "new"))
        self.tenants.pay("entry", "delete", "new")

    @contextlib.contextmanager
    def bounded_memory(self, host):
        before = self.cluster.agents[host].resident_bytes()
        yield
        growth = self.cluster.agents[host].resident_bytes() - before
        step(f"the agent's memory grew by {growth >> 20} MiB")
        self.assertLess(growth, GROWTH_MAX)

    def public_certificate(self):
        """The certificate of `pay/api` without its key, as any service that it has called knows it."""
        return quote((self.tenants.svid / "svid.pem").read_text())


def names_in(certificate):
    return run("openssl", "x509", "-noout", "-ext", "subjectAltName", input=certificate)
