"""Causes the real fault behind every shipped alert, sees Prometheus fire it, and follows its runbook until it ends."""

import base64
import functools
import itertools
import json
import os
import re
import secrets
import shutil
import signal
import time
import unittest

from harness import audit, tools
from harness.balancer import BalancedCluster
from harness.cluster import ClusterCase, Node
from harness.curl import Curl
from harness.faults import Load, SlowLink, corrupt_memory, frozen, slow_syncs, unusable
from harness.file_server import FileServer
from harness.hsm import SoftHsm
from harness.process import CommandFailed, free_port, run, step, wait_for
from harness.prometheus import Prometheus, runbook_urls
from harness.runbook import Runbook
from harness.sinks import Sink
from suites.incidents_recovery import *  # noqa: F403 (unittest runs imported classes)

MIB = 1024 * 1024
KEYS = "/v1/namespaces/default/keys"
# Long enough for a backup to be two minutes old, and for the alert's `for` duration.
ALERT_TIMEOUT = 240
# The most that a node may take to notice a hung disk and hand over, with 5 s of `raft.disk_timeout` on a busy machine.
HUNG_DISK_SECONDS = 15
# The disks of a node, by their label in metrics.
DISKS = {"raft": "Raft log", "audit": "audit log"}

PROVEN = set()


def proves(*alerts, from_the_start=()):
    """Marks a test that must see each of these alerts fire and end. Only those `from_the_start` may fire before it."""
    names = {f"Chancery{alert}" for alert in alerts}
    PROVEN.update(names)

    def decorate(test):
        @functools.wraps(test)
        def wrapper(self):
            self.fired = set()
            self.wait_until_silent(names - {f"Chancery{alert}" for alert in from_the_start})
            test(self)
            self.assertEqual(self.fired, names)
            self.wait_until_silent(names)

        return wrapper

    return decorate


class Coverage(unittest.TestCase):
    def test_every_shipped_alert_has_a_fault(self):
        self.assertEqual(set(runbook_urls()), PROVEN)


class IncidentCase(ClusterCase):
    """Three nodes with the key `orders`, and a Prometheus with the shipped alerts."""

    @classmethod
    def prepare(cls):
        cls.cluster.form()
        cls.cluster.cli("key", "create", "orders")
        cls.curl = Curl(cls.cluster, cls.cluster.nodes[0])
        cls.prometheus = Prometheus(cls.cluster, {"chancery": [node.health for node in cls.cluster.nodes]})

    def setUp(self):
        wait_for("a healthy cluster", self.cluster.members)
        self._targets = []
        self._log_starts = {node: node.process.log.stat().st_size for node in self.cluster.nodes}

    def alert(self, name, instance, shows, node=None, labels=None, **options):
        """Waits for an alert with these `labels` about a node, an address or (with None) the cluster. Runs the
        diagnosis of its runbook, whose output must match `shows`, and returns the runbook."""
        name, address = f"Chancery{name}", getattr(instance, "health", instance)
        labels = {"alertname": name, "alertstate": "firing", "instance": address} | (labels or {})
        selector = ",".join(f'{label}="{value or ""}"' for label, value in labels.items())
        wait_for(selector, lambda: self.prometheus.query(f"ALERTS{{{selector}}}"), ALERT_TIMEOUT)
        step(f"{name} fires for {instance or 'the cluster'}")
        self.fired.add(name)
        node = node or (instance if instance in self.cluster.nodes else self.cluster.nodes[0])
        options["values"] = {"INSTANCE": address} | options.get("values", {})
        runbook = Runbook(self.cluster, name, node, **options)
        self.assertRegex(runbook.diagnose(), shows)
        return runbook

    def together(self, *incidents):
        """Runs generators in turn, so that their alerts wait at the same time. Each yields before a long wait."""
        while incidents:
            unfinished = []
            for incident in incidents:
                with self.subTest(incident.__name__):
                    if next(incident, "finished") is None:
                        unfinished.append(incident)
            incidents = unfinished

    def wait_until_silent(self, names):
        is_silent = lambda: names.isdisjoint(name for name, _ in self.prometheus.firing())
        wait_for(f"{sorted(names)} to be silent", is_silent, ALERT_TIMEOUT)

    def scrape(self, nodes=None):
        """Sets the targets of Prometheus until the end of the test."""
        nodes = [node.health for node in nodes or self.cluster.nodes]
        self.prometheus.set_targets({"chancery": nodes, "chancery-agents": self._targets})
        self.addCleanup(lambda: self.prometheus.set_targets({"chancery": [n.health for n in self.cluster.nodes]}))

    def log(self, node):
        """What a node has logged during this test."""
        return node.process.log.read_bytes()[self._log_starts[node] :].decode()

    def assert_logged(self, node, *patterns):
        """Waits until a node has logged these lines during this test, in this order."""
        pattern = "(?s)" + ".*".join(patterns)
        wait_for(f"{node} to log {patterns}", lambda: re.search(pattern, self.log(node)), timeout=30)

    def followers(self):
        leader = self.cluster.leader()
        return [node for node in self.cluster.nodes if node is not leader]

    def encryptions(self, node, key="orders"):
        return Load(self.curl, node, f"{KEYS}/{key}:encrypt", {"plaintext": "aGk="})

    def changes(self, node):
        prefix = secrets.token_hex(4)
        return Load(self.curl, node, KEYS, lambda number: {"keyId": f"k{prefix}-{number}"}, pause=0.2)

    def output(self, *arguments, **options):
        """The output of a command, whether or not it succeeds."""
        try:
            return self.cluster.cli(*arguments, **options)
        except CommandFailed as failure:
            return failure.done.stdout + failure.done.stderr

    def doctor(self, node):
        return self.output("doctor", *node.flags())

    def add_agent(self, name, config="", files=()):
        """Starts an agent that Prometheus scrapes, and returns its address and the options of `alert` for it."""
        address = self.add_target()
        socket = self.cluster.add_agent(name, files, config=f'metrics_listen = "{address}"\n{config}')
        values = {"chancery agent health": f"chancery agent health --socket {socket}"}
        return address, {"process": self.cluster.agents[name], "values": values}

    def add_target(self):
        """Returns a free address that Prometheus scrapes until the end of the test."""
        self._targets.append(f"127.0.0.1:{free_port()}")
        self.scrape()
        return self._targets[-1]

    def restart_all(self):
        for node in self.cluster.nodes:
            node.restart()


class Disks(IncidentCase):
    """Each node has separate file systems for its data directory and its audit logs."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        cluster.disk_size = 1024 * MIB
        super().prepare()
        cls.disks = {}
        for node in cluster.nodes:
            node.process.stop()
            audit = cluster.mount_disk(f"audit-{node.id}", 512 * MIB)
            run("cp", "--archive", node.data / "audit", audit)
            run("mount", "--bind", audit / "audit", node.data / "audit")
            cluster.on_exit(run, "umount", node.data / "audit")
            cls.disks[node] = {"Raft log": node.data.parent, "audit log": audit}
            node.start()
            node.wait_until_ready()

    @proves("NodeNotReady")
    def test_leader_with_all_disks_hung(self):
        self.hang(self.cluster.leader(), *DISKS.values(), revoke=True)

    @proves("NodeNotReady")
    def test_follower_with_all_disks_hung(self):
        self.hang(self.followers()[0], *DISKS.values())

    @proves("NodeNotReady")
    def test_leader_with_hung_raft_log(self):
        self.hang(self.cluster.leader(), "Raft log")

    @proves("NodeNotReady")
    def test_leader_with_hung_audit_log(self):
        self.hang(self.cluster.leader(), "audit log")

    def test_idle_node_notices_hung_audit_log_after_its_timeout(self):
        node = self.followers()[0]
        config, node.config = node.config, f'{node.config}\nraft.disk_timeout = "7s"'
        node.restart()
        node.config = config
        with frozen(self.disks[node]["audit log"]):
            wait_for("the reason", lambda: "audit log is hung" in node.readiness(), HUNG_DISK_SECONDS)
        self.assert_logged(node, "no write has finished for 7s")
        node.restart()

    @proves("RequestsSlow")
    def test_slow_disk_is_not_hung(self):
        node = self.cluster.leader()
        with self.encryptions(node) as load:
            with slow_syncs(self.cluster, node, 1):
                runbook = self.alert("RequestsSlow", node, "3 of 3")
            runbook.says("check the disk first")
        self.assertEqual({call.status for call in load.calls}, {200})
        self.assertNotRegex(self.log(node), "is hung|not ready|transferring")

    @proves("DiskLow")
    def test_full_disk(self):
        node = self.followers()[0]
        filler = node.data.parent / "filler"
        run("fallocate", "--length", shutil.disk_usage(node.data).free - 120 * MIB, filler)
        self.addCleanup(filler.unlink, missing_ok=True)
        self.alert("DiskLow", node, r" 1[12]\dM +\d+% ").says("move other files off it")
        filler.unlink()

    def hang(self, node, *disks, revoke=False):
        """Freezes some of a node's disks under load."""
        other = next(each for each in self.cluster.nodes if each is not node)
        was_leader, reason = node is self.cluster.leader(), f"this node's ({'|'.join(disks)}) is hung"
        with self.encryptions(node) as uses, self.changes(node) as changes, self.encryptions(other) as elsewhere:
            with frozen(*(self.disks[node][disk] for disk in disks)):
                start = time.monotonic()
                wait_for(f"{node} to be unready", lambda: not node.is_ready(), HUNG_DISK_SECONDS)
                wait_for("another leader", lambda: self.cluster.leader() is not node, HUNG_DISK_SECONDS)
                step(f"{node} is unready and not the leader after {time.monotonic() - start:.1f} s")
                self.assertLess(time.monotonic() - start, HUNG_DISK_SECONDS)
                self.assertRegex(node.readiness(), reason)
                self.assertRegex(self.output("cluster", "status"), f"(?s)2 of 3.*{reason}|{reason}.*2 of 3")
                self.assertRegex(self.doctor(node), f"FAIL +node .*{reason}")
                self.alert("NodeNotReady", node, reason).says("Repair the device or the mount")
                hung = tuple(disk for label, disk in DISKS.items() if node.metric(f'disk_hung{{disk="{label}"}}'))
                self.assertEqual(hung, disks)
                # Clients that know every node are served.
                name = f"k{secrets.token_hex(4)}"
                self.cluster.cli("key", "create", name)
                if revoke:
                    # This waits until the node's lease has expired.
                    self.cluster.cli("key", "disable", name)
            thawed = time.monotonic()
            wait_for(f"{node} to serve again", lambda: uses.succeeded_since(thawed) and changes.succeeded_since(thawed))
            node.wait_until_ready()
        self.assertLess(max(call.seconds for call in uses.calls + changes.calls), HUNG_DISK_SECONDS)
        self.assertEqual({call.status for call in elsewhere.calls}, {200})
        refusals = [call.body for call in uses.calls if call.status != 200]
        self.assertRegex(refusals[0], reason)
        for disk in disks:
            self.assert_logged(node, f"ERROR[^\n]*the {disk} is hung", f"the {disk} works again")
        self.assert_logged(node, "this node is not ready", "this node is ready")
        if was_leader:
            self.assert_logged(node, "transferring leadership because a disk")
            self.assert_logged(self.cluster.leader(), "this node was elected leader")


class Destination(IncidentCase):
    """The nodes share a backup destination, which has its own file system."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        cls.disk = cluster.mount_disk("destination", 512 * MIB)
        cluster.backups = cls.disk / "backups"
        cluster.config = cluster.backup_config(every="1m", site="offsite")
        super().prepare()

    @proves("ProtectionStalled", "BackupFailing", "CannotSurviveLoss", "KeyRotationOverdue")
    def test_keys_keep_working_if_the_destination_hangs(self):
        cluster = self.cluster
        cluster.cli("key", "create", "leaked")
        cluster.cli("key", "create", "busy", "--rotate-after-uses", 1000)
        with frozen(self.disk):
            for change in (["disable", "leaked"], ["create", "refused"]):
                self.assertIn("PROTECTION_PENDING", self.output("key", *change, "--timeout", "10s"))
            self.alert("ProtectionStalled", None, "nothing can be protected").says("catches up by itself")
            runbook = self.alert("BackupFailing", None, "the backup destination fails on", node=cluster.leader())
            self.alert("CannotSurviveLoss", None, "cannot survive the loss of site", labels={"loss": "site"})
            # A new leader must first try the destination itself.
            wait_for("`doctor`", lambda: re.search("(?s)FAIL +backups.*FAIL +sites", self.doctor(cluster.leader())))
            for node in cluster.nodes:
                cluster.cli("encrypt", "orders", "-o", "json", input="an order", node=node)
                self.assertIn("KEY_DISABLED", self.output("encrypt", "leaked", input="an order", node=node))
            runbook.says("The node retries by itself")
            with self.encryptions(cluster.leader(), "busy"):
                values = {"NAMESPACE": "default"}
                runbook = self.alert("KeyRotationOverdue", None, "nothing can be protected", values=values)
            runbook.says("The leader then rotates the keys by itself")
        cluster.cli("key", "create", "accepted")

    @proves("BackupFailing")
    def test_failing_backups(self):
        leader = self.cluster.leader()
        with unusable(self.cluster.backups):
            runbook = self.alert("BackupFailing", None, "destination is failing", node=leader)
            wait_for("`doctor`", lambda: re.search("FAIL +backups", self.doctor(leader)))
            self.assertRegex(self.output("backup", "list"), "cannot read the backup destination.*PRECONDITION_FAILED")
            runbook.fix("chancery backup create --out cluster.chybackup")


class Nodes(IncidentCase):
    @proves("ClusterUnavailable", "TargetDown")
    def test_follower_survives_alone(self):
        self.lose_quorum(self.followers()[0])

    @proves("ClusterUnavailable", "TargetDown")
    def test_leader_survives_alone(self):
        self.lose_quorum(self.cluster.leader())

    @proves("TargetDown")
    def test_voter_disappears_from_service_discovery(self):
        leader, (lost, other) = self.cluster.leader(), self.followers()
        lost.process.kill()
        self.scrape([leader, other])
        self.alert("TargetDown", None, "2 of 3", node=lost).says("start it")
        self.assert_logged(leader, f"has not responded to this leader[^\n]*{lost}")
        lost.start()
        self.scrape()
        self.assert_logged(leader, f"responds to this leader again[^\n]*{lost}")

    @proves("NodeNotReady")
    def test_sealed_node(self):
        node = self.cluster.leader()
        self.cluster.cli("seal", "seal", "--socket", node.data / "admin.sock")
        runbook = self.alert("NodeNotReady", node, f"(?s)Next step: chancery seal unseal.*{node} [^\n]*sealed")
        self.assertEqual((node.metric("raft_leader"), node.metric("node_lease")), (0, 0))
        runbook.fix("chancery seal unseal --socket /var/lib/chancery/admin.sock")

    @proves("NodeNotReady")
    def test_forgotten_drain(self):
        node = self.followers()[0]
        self.cluster.cli("cluster", "drain", node)
        self.alert("NodeNotReady", node, "draining").fix("chancery cluster drain node-2 --undo", {"node-2": node})

    @proves("FrequentElections")
    def test_leaders_keep_stalling(self):
        def stall_leader():
            leader = self.cluster.leader()
            others = [node for node in self.cluster.nodes if node is not leader]
            leader.process.child.send_signal(signal.SIGSTOP)
            try:
                wait_for("another leader", lambda: any(node.metric("raft_leader") for node in others))
            finally:
                leader.process.child.send_signal(signal.SIGCONT)
            wait_for(f"{leader} to follow", lambda: not leader.metric("raft_leader"))
            return ("ChanceryFrequentElections", None) in self.prometheus.firing()

        wait_for("the alert", stall_leader)
        runbook = self.alert("FrequentElections", None, r"following a leader.*term=\d+.*leader=node-\d")
        runbook.fix("chancery cluster transfer-leader node-2")
        self.assertRegex("".join(map(self.log, self.cluster.nodes)), "started an election")
        self.assertNotIn("is hung", "".join(map(self.log, self.cluster.nodes)))

    @proves("NodeNotReady")
    def test_wrong_clock(self):
        node, clock = self.followers()[0], self.cluster.write("skew", "+0")
        node.env = tools.faketime_environment(clock)
        node.restart()
        node.env = {}
        self.cluster.write("skew.new", "+7200").rename(clock)
        self.alert("NodeNotReady", node, "(?s)FAIL +clock.*Next step: synchronize").says("It needs no restart")
        self.cluster.write("skew.new", "+0").rename(clock)
        self.wait_until_silent({"ChanceryNodeNotReady"})
        node.restart()

    def lose_quorum(self, survivor):
        lost = [node for node in self.cluster.nodes if node is not survivor]
        for node in lost:
            node.process.kill()
        try:
            wait_for("the metric", lambda: survivor.metric("raft_has_leader") == 0, timeout=20)
            self.assertEqual(survivor.metric("raft_leader"), 0)
            self.assertRegex(self.doctor(survivor), "FAIL +node")
            shows = "(?s)Next step: start and unseal.*no quorum: 1 of 3.*this node has had no leader"
            runbook = self.alert("ClusterUnavailable", None, shows, node=survivor)
            self.alert("TargetDown", lost[0], "inactive")
            wait_for("the lease to expire", lambda: "lost contact with the leader" in survivor.readiness())
            self.assert_logged(survivor, "this node is not ready")
            runbook.says("Start and unseal the missing voters")
        finally:
            for node in lost:
                node.start()
        story = ["has had no leader", "this node is not ready[^\n]*lost contact", "has a leader again"]
        self.assert_logged(survivor, *story)
        self.assert_logged(survivor, "this node is not ready", "this node is ready")


class Hsm(IncidentCase):
    @classmethod
    def prepare(cls):
        cls.hsm = SoftHsm(cls.cluster)
        super().prepare()

    @proves("IssuerHsmUnavailable")
    def test_the_leader_loses_its_hsm(self):
        cluster = self.cluster
        cluster.cli("ca", "issuer", "create", "corp", "--self-signed", "--subject=CN=Corp", "--hsm-key=chancery-1")
        leader = cluster.leader()
        with self.hsm.away(leader):
            runbook = self.alert("IssuerHsmUnavailable", leader, f"{leader} cannot sign with issuer `corp`")
            other = next(node for node in cluster.nodes if node is not leader)
            runbook.fix("chancery cluster transfer-leader node-2", {"node-2": other})
            cluster.cli("ca", "issuer", "renew", "corp", "--self-signed", "--hsm-key", "chancery-2")
            runbook.says("The node reconnects by itself")


class Services(IncidentCase):
    """The nodes stay healthy, while what they depend on fails."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        cls.partner, cls.sink = FileServer(cluster), Sink(cluster)
        cls.archive, cls.siem = cluster.directory / "archive", cluster.directory / "siem"
        cls.siem.mkdir()
        cls.sink.output = cls.siem / "events.jsonl"
        cluster.config = f"""
            web.authorities = "{cls.partner.ca_file}"
            {cluster.backup_config(site="offsite")}
            {audit.archive_config(cls.archive, "1s")}
            {cls.sink.config()}
        """
        super().prepare()
        wait_for("the finding about the operator that was enrolled", cls.resolve_findings)

    @classmethod
    def resolve_findings(cls):
        """Resolves the open findings, and returns them."""
        findings = cls.cluster.json("security", "finding", "list")
        for finding in findings:
            cls.cluster.cli("security", "finding", "resolve", finding["name"], "--verdict", "drill")
        return findings

    @proves(
        *("AuditExportFailing", "ExpiresSoon", "ExpiryImminent", "FetchFailing", "KeyUsageLimit"),
        *("RequestsFailing", "OpenFindings", "DetectorUnhealthy", "PluginNotReady", "AgentNotServing"),
        "ExternalSyncStopped",
    )
    def test_many_faults_at_once(self):
        wait_for("no alert to be pending or firing", lambda: not self.prometheus.query("ALERTS"))
        self.together(
            self.stopped_sync(),
            self.exhausted_key(),
            self.expiring_operator(),
            self.expiring_issuer(),
            self.unreachable_partner(),
            self.failing_exports(),
            self.disabled_plugin_key(),
            self.missing_kubelet(),
            self.unsaved_checkpoint(),
            self.used_canary(),
        )
        # Several of the faults cause findings.
        self.resolve_findings()

    def stopped_sync(self):
        """A sync never reports, while the only external root is about to expire."""
        self.cluster.cli(
            "ca", "bundle", "external", "set", "--bundle", "-", input=spiffe_bundle(self.cluster, 1, hours=2)
        )
        self.assertEqual(self.curl("/v1/externalAuthorities:set", {"synchronize": True})[0], 200)
        # It counts as stopped after three minutes, so this starts first and lets the others take their turn.
        yield
        yield
        runbook = self.alert("ExternalSyncStopped", None, "STOPPED: operators/curl")
        self.alert("ExpiryImminent", None, "external_authority", labels={"kind": "external_authority"})
        runbook.fix("chancery ca bundle external delete")

    def exhausted_key(self):
        self.cluster.cli("key", "create", "capped", "--max-uses", 20)
        with self.encryptions(self.cluster.nodes[0], "capped"):
            yield
            values = {"KEY": "capped", "NAMESPACE": "default"}
            runbook = self.alert("KeyUsageLimit", None, "LeaseUsage.*keys/capped", values=values)
            self.alert("RequestsFailing", None, "operators/curl.*USAGE_EXHAUSTED").says("Look up the reason")
        runbook.fix("chancery key rotate KEY --namespace NAMESPACE")
        self.cluster.cli("encrypt", "capped", "-o", "json", input="an order")

    def expiring_operator(self):
        public_key = self.cluster.cli(
            "auth", "operator", "key", "create", "--dangerous-unencrypted-key", credentials="alice"
        )
        self.cluster.cli("auth", "operator", "enroll", "alice", "--ttl", "10d", input=public_key)
        yield
        runbook = self.alert("ExpiresSoon", None, "alice +enrolled", labels={"kind": "operator"})
        runbook.fix("chancery auth operator renew NAME", {"NAME": "alice"})

    def expiring_issuer(self):
        self.cluster.cli("ca", "issuer", "create", "corp", "--self-signed", "--subject", "CN=Corp", "--ttl", "2d")
        yield
        labels = {"kind": "certificate_issuer", "name": "corp"}
        self.alert("ExpiresSoon", None, "corp .*expiring", labels=labels).says("Renew the issuer")
        self.alert("ExpiryImminent", None, 'name="corp"', labels=labels).says("Renew it now")
        self.cluster.cli("ca", "issuer", "renew", "corp", "--self-signed")

    def unreachable_partner(self):
        """A federated trust domain's endpoint fails while its root is about to expire."""
        self.partner.files["/bundle"] = spiffe_bundle(self.cluster, sequence=1, hours=2)
        self.cluster.cli("ca", "federation", "set", "partner.example", "--url", f"{self.partner.url}/bundle")
        wait_for("the bundle", lambda: "ready" in self.cluster.cli("ca", "federation", "list"))
        del self.partner.files["/bundle"]
        yield
        self.alert("ExpiryImminent", None, 'name="partner.example"', labels={"kind": "federated_bundle"})
        self.alert("FetchFailing", None, "partner.example .*404").says("The leader retries by itself")
        self.partner.files["/bundle"] = spiffe_bundle(self.cluster, sequence=2, hours=24)

    def failing_exports(self):
        with unusable(self.archive), unusable(self.siem):
            marker = audit.mark(self.cluster, self.cluster.nodes[0])
            yield
            leader = self.cluster.leader()
            self.alert("AuditExportFailing", leader, "cannot archive", labels={"sink": None})
            runbook = self.alert("AuditExportFailing", leader, "cannot deliver", labels={"sink": "file"})
            runbook.says("Delivery resumes where it stopped")
        yield
        audit.wait_for_archive(self.cluster)
        context = audit.find(self.cluster, marker)["detail"]["context"].removeprefix("hmac:")
        wait_for("the record in the sink", lambda: context in self.sink.output.read_text())

    def disabled_plugin_key(self):
        self.cluster.cli("key", "create", "etcd")
        self.cluster.add_operator("control-plane", "key-user")
        address = self.add_target()
        listen = ["--listen", self.cluster.directory / "kms.sock", "--health-listen", address]
        command = [tools.chancery(), "kubernetes", "kms-plugin", "etcd", *listen]
        self.cluster.spawn("kms-plugin", command, env=self.cluster.cli_environment("control-plane"))
        wait_for("the plugin", lambda: self.prometheus.query("chancery_kms_plugin_ready == 1"))
        self.cluster.cli("key", "disable", "etcd")
        yield
        runbook = self.alert("PluginNotReady", address, "is disabled", values={"KEY": "etcd", "NAMESPACE": "default"})
        runbook.fix("chancery key enable KEY --namespace NAMESPACE")

    def missing_kubelet(self):
        """An agent's kubelet fails, and the CSI driver has a directory that no kubelet watches."""
        directory, driver = self.cluster.mount_disk("kubelet", 8 * MIB), self.add_target()
        run("mount", "--make-shared", directory)
        for name in ("pods", "plugins_registry"):
            (directory / name).mkdir()
        flags = ["--node-name", "n1", "--agent-socket-dir", directory, "--kubelet-dir", directory]
        self.cluster.spawn("csi", [tools.chancery(), "kubernetes", "csi-driver", *flags, "--health-listen", driver])
        token = self.cluster.write("kubelet.token", "token")
        config = f'kubelet = "{self.partner.url}"\nkubelet_ca = "{self.partner.ca_file}"\nkubelet_token = "{token}"'
        self.partner.files["/pods"] = pods = '{"items": []}'
        agent, options = self.add_agent("worker", config)
        del self.partner.files["/pods"]
        yield
        runbook = self.alert("AgentNotServing", agent, "(?s)kubelet_available 0.*cannot list pods", **options)
        runbook.says("The agent retries by itself")
        self.partner.files["/pods"] = pods
        values = {"KEY": "orders", "NAMESPACE": "default"}
        self.alert("PluginNotReady", driver, "has not registered", values=values).says("check that `--kubelet-dir`")
        # Only a kubelet can register the driver, which the `kubernetes` suite tests.
        self._targets.remove(driver)
        self.scrape()

    def used_canary(self):
        self.cluster.cli("security", "canary", "create", "bait")
        self.cluster.add_operator("mallory", "key-user")
        self.output("encrypt", "bait", "-o", "json", input="a secret", credentials="mallory")
        yield
        findings = lambda: self.cluster.json("security", "finding", "list")
        name = wait_for("the finding", lambda: [row["name"] for row in findings() if "mallory" in row["subject"]])[0]
        values = {"describe 7": f"describe {name}"}
        self.alert("OpenFindings", None, "rule +canary-key", values=values).says("and resolve it")

    def unsaved_checkpoint(self):
        leader = self.cluster.leader()
        checkpoint = leader.data / "detector.checkpoint"
        wait_for("a checkpoint", checkpoint.exists)
        checkpoint.unlink()
        checkpoint.mkdir()
        yield
        runbook = self.alert("DetectorUnhealthy", leader, "cannot save its checkpoint")
        checkpoint.rmdir()
        runbook.fix("chancery cluster transfer-leader")


class Restarts(IncidentCase):
    """Faults whose cause or fix restarts every node."""

    @classmethod
    def prepare(cls):
        cls.cluster.config = 'audit.max_size = "4MiB"\n'
        super().prepare()
        cls.cluster.cli("entry", "create", "web", "--parent", "agents/-", "--selector", "unix:uid:0", "--ttl", "1m")

    @proves("AgentDisconnected", "AgentNotServing", "RenewalStuck", "ClusterUnavailable", "AuditRecordsMissing")
    def test_all_nodes_stop_and_two_lose_audit_files(self):
        files = [{"directory": self.cluster.directory / "web", "user": "0"}]
        host, host_options = self.add_agent("host", files=files)
        proxy, proxy_options = self.add_agent("proxy", '[mesh]\nenabled = true\nmax_outage = "10s"')
        wait_for("policies", lambda: self.prometheus.query("chancery_agent_mesh_policy_current == 1"))
        wait_for("an SVID", lambda: self.prometheus.query('chancery_agent_svids{state="ready"} > 0'))
        author, *others = self.cluster.nodes
        marker = audit.mark(self.cluster, author)
        for node in others:
            wait_for("the copy", lambda: audit.find(self.cluster, marker, node))
        for node in self.cluster.nodes:
            node.process.kill()

        self.alert("ClusterUnavailable", None, "failed on 3 of 3 nodes").says("For a node that does not respond")
        self.alert("AgentDisconnected", host, "no node responded", **host_options).says("reconnects by itself")
        self.alert("AgentNotServing", proxy, "mesh_policy_current 0", **proxy_options)
        self.alert("RenewalStuck", host, "renewal_overdue 1", **host_options).says("If the agent is disconnected")

        for node in others:
            shutil.rmtree(node.data / "audit" / str(author))
            node.start()
        runbook = self.alert("AuditRecordsMissing", others[0], f"{author}.*missing")
        runbook.says("Start and unseal the node that wrote the records")
        author.start()
        wait_for("the record", lambda: audit.find(self.cluster, marker, others[0]))

    @proves("SvidIssuerNotSigning")
    def test_issuer_of_the_lasting_root_expires_before_a_new_authority(self):
        cluster, lifetime = self.cluster, 7 * 24 * 3600 + 30
        options = ["--self-signed", "--subject", "CN=Root", "--path-length", 1, "--ttl", f"{lifetime}s"]
        cluster.cli("ca", "issuer", "create", "svids", *options)
        cluster.cli("ca", "bundle", "root", "set", "svids")
        dry_run = lambda: self.output("ca", "bundle", "root", "set", "svids", "--dry-run")
        wait_for("the chain to become too short", lambda: "before a new authority" in dry_run())
        cluster.cli("ca", "rotate", "--wait", "4m", timeout=300)
        self.alert("SvidIssuerNotSigning", None, "renew the issuer").fix("chancery ca bundle root delete")
        cluster.cli("ca", "issuer", "delete", "svids")

    @proves("AuditBudgetAlmostFull", "BackupFailing", from_the_start=["BackupFailing"])
    def test_flooded_audit_log_and_no_backup_schedule(self):
        cluster, node = self.cluster, self.cluster.nodes[0]
        limits = [f"--limit={each}_audience_bytes_per_second=unlimited" for each in ("principal", "namespace")]
        cluster.cli("namespace", "update", "default", *limits)
        socket = cluster.add_agent("flooder", config="limits.jwt_svids_per_second = 100000")
        while node.metric("audit_used_bytes") < 0.87 * 4 * MIB:
            audiences = [f"--audience=a{secrets.token_urlsafe(1500)}" for _ in range(8)]
            cluster.cli("agent", "svid", "token", "--socket", socket, *audiences)
        cluster.agents["flooder"].stop()
        runbook = self.alert("AuditBudgetAlmostFull", node, "(?s)of its 4 MiB budget.*agents/flooder")
        runbook.says("raise `audit.max_size`")
        self.alert("BackupFailing", None, "has no backup destination").says("Set up backups")
        cluster.config = 'audit.max_size = "64MiB"\n' + cluster.backup_config()
        self.restart_all()


class RollingRestart(unittest.TestCase):
    """Clients that do not retry, and know only one address."""

    def setUp(self):
        self.cluster = cluster = BalancedCluster()
        self.failure = "the test failed"
        self.addCleanup(lambda: cluster.__exit__(None, self.failure, None))
        # A second signal stops a node at once.
        self.addCleanup(lambda: [node.process.child.send_signal(signal.SIGINT) for node in cluster.nodes])
        cluster.form()
        cluster.cli("key", "create", "orders")
        cluster.cli("cluster", "mount", "create", "transit")
        cluster.cli("ca", "issuer", "create", "apps", "--subject", "CN=Apps Root", "--self-signed")

    def assert_no_failures(self, results):
        for name, result in sorted(results.items()):
            step(f"{name}: {result['calls']}, {len(result['failures'])} failed")
        failures = [failure for result in results.values() for failure in result["failures"][:3]]
        if failures:
            self.fail("calls failed, among them:\n" + "\n".join(sorted(failures)))
        self.assertTrue(all(result["calls"]["change"] > 1 for name, result in results.items() if "pki" not in name))
        self.failure = None

    def restart(self, node):
        step(f"restart {node}")
        node.process.stop()
        self.assertEqual(node.process.child.returncode, 0)
        # As during an upgrade. Revocations must not wait for the node's lease.
        time.sleep(3)
        node.start()
        node.wait_until_ready()
        wait_for("a healthy cluster", self.cluster.members)

    def test_no_call_fails_behind_haproxy(self):
        cluster = self.cluster
        targets = [
            cluster.start_haproxy("tcp", "tcp"),
            cluster.start_haproxy("http", "http"),
            cluster.start_haproxy("port-checks", "tcp", remove="option httpchk.*"),
            cluster.start_haproxy("http1", "http", remove=r"(?<=kms.example.org) alpn \S+"),
        ]
        # gRPC needs HTTP/2.
        del targets[-1]["grpc"]
        with cluster.clients(*targets) as results:

            def count():
                counted = [result for name, result in results().items() if name.endswith(("-vault", "-aws", "-grpc"))]
                return sum(sum(result["calls"].values()) for result in counted)

            # This drain lasts longer than the period.
            cluster.cli("cluster", "drain", cluster.nodes[1])
            time.sleep(15)
            self.restart(cluster.nodes[1])
            for number, node in enumerate(itertools.cycle(cluster.nodes)):
                if number >= len(cluster.nodes) and count() >= 5000:
                    break
                self.assertLess(number, 30, "the clients make too few calls")
                if number % 2 == 0:
                    cluster.cli("cluster", "transfer-leader", node)
                self.restart(node)
            self.assert_no_failures(results(stop=True))

    def test_node_waits_for_an_election(self):
        cluster, leader = self.cluster, self.cluster.leader()
        node = next(node for node in cluster.nodes if node is not leader)
        with cluster.clients({"name": "direct", "grpc": node.address, "vault": node.vault}) as results:
            # Unlike a process that was killed, this leader does not reset its connections.
            leader.process.child.send_signal(signal.SIGSTOP)
            time.sleep(12)
            leader.process.kill()
            self.assert_no_failures(results(stop=True))

    def test_backup_needs_no_quorum(self):
        cluster, (node, *others) = self.cluster, self.cluster.nodes
        cluster.config, cluster.drains = cluster.backup_config(), False
        node.restart()
        for other in others:
            other.process.kill()
        # With the default timeout.
        env = {name: value for name, value in cluster.cli_environment().items() if name != "CHANCERY_TIMEOUT"}
        run(tools.chancery(), "backup", "create", "--out", cluster.directory / "cluster.chybackup", env=env)
        self.failure = None


class SlowNetwork(IncidentCase):
    def test_longer_timeouts_allow_a_failover_over_slow_links(self):
        """With the default timeouts, every vote would time out."""
        links = {node: SlowLink(self.cluster, node.peer) for node in self.cluster.nodes}
        for node, link in links.items():
            node.config = f"""
                peer.advertise = "{link.address}"
                raft = {{ heartbeat_interval = "1s", election_timeout = "3s" }}
            """
            node.restart()
            wait_for("the new address", lambda: self.cluster.members()[node.id]["peer_address"] == link.address)
        for link in links.values():
            link.delay = 0.3
        leader, survivor = self.cluster.leader(), self.followers()[0]
        with self.changes(survivor) as changes:
            wait_for("changes", lambda: len(changes.calls) > 3)
            self.assertEqual({call.status for call in changes.calls}, {200})
            leader.process.kill()
            killed = time.monotonic()
            call = wait_for("a change", lambda: changes.succeeded_since(killed))
        step(f"changes resumed after {call.start + call.seconds - killed:.1f} s")


class Corruption(IncidentCase):
    @proves("StateMismatch")
    def test_faulty_memory(self):
        leader, faulty, label = self.cluster.leader(), self.followers()[0], secrets.token_hex(16)
        self.cluster.cli("key", "create", "ledger", "--label", f"team=a{label}")
        self.cluster.cli("key", "describe", "ledger", node=faulty)
        corrupt_memory(faulty.process, f"a{label}".encode(), f"b{label}".encode())
        self.cluster.cli("key", "rotate", "ledger", node=leader)
        runbook = self.alert("StateMismatch", leader, "state hash mismatch")
        runbook.says("replace it")
        faulty.process.stop()
        self.cluster.nodes.remove(faulty)
        token = self.cluster.directory / "replacement.token"
        self.cluster.cli("cluster", "replace", faulty, "--out", token)
        self.cluster._new_node().start("--join", token)
        self.scrape()


class Files(IncidentCase):
    """A node's data directory is damaged or copied, and the node is replaced."""

    @proves("NodeNotReady")
    def test_flipped_bit_in_the_raft_log(self):
        node, reason = self.followers()[0], "damaged: its Raft log is corrupt"
        self.cluster.cli("seal", "seal", "--socket", node.data / "admin.sock")
        wait_for("the node to be sealed", lambda: node.metric("sealed"))
        with open(min((node.data / "raft/log").glob("*.wal")), "r+b") as log:
            os.pwrite(log.fileno(), bytes([os.pread(log.fileno(), 1, 20)[0] ^ 1]), 20)
        self.assertRegex(self.output("seal", "unseal", "--socket", node.data / "admin.sock"), reason)
        doctor, status = f"FAIL +files[^\n]*{reason}", f"\n{node} [^\n]* damaged +[^\n]*{reason}"
        self.alert("NodeNotReady", node, f"(?s){doctor}.*Next step: replace the node.*{status}").says("#node-damaged")
        runbook = Runbook(self.cluster, "Node damaged", node, page="docs/runbooks/README.md")
        self.assertRegex(runbook.diagnose(), doctor)
        self.assertRegex(node.readiness(), f"{reason}.*cluster replace")
        step("a node that unseals itself exits, and `doctor` says why")
        node.process.stop()
        node.start()
        wait_for("the node to exit", lambda: node.process.child.poll() is not None)
        self.assertRegex(self.doctor(node), doctor)
        self.replace(node, runbook)

    @proves("NodeCloned")
    def test_running_copy_of_a_node(self):
        cluster, leader, node = self.cluster, self.cluster.leader(), self.followers()[0]
        clone = Node(cluster, node.id, cluster.directory / "copy")
        clone.data.parent.mkdir()
        node.process.stop()
        run("cp", "--archive", node.data, clone.data)
        node.start()
        node.wait_until_ready()
        process = cluster.spawn("clone", [tools.chancery(), "server", *clone.flags()])
        runbook = self.alert("NodeCloned", None, f"two processes claim to be {node}, at [^\n]*{clone.peer}")
        self.assert_logged(leader, f"ERROR[^\n]*two processes claim to be {node}")
        process.stop()
        self.wait_until_silent({"ChanceryNodeCloned"})
        self.assertLess(self.log(leader).count("announced a new peer address"), 20)
        self.replace(node, runbook)

    def replace(self, node, runbook):
        runbook.says("chancery cluster replace node-2")
        self.cluster.add_node(replaces=node)
        self.scrape()


class Clocks(IncidentCase):
    @proves("ClocksDisagree")
    def test_all_nodes_start_two_hours_ahead(self):
        nodes, clock = self.cluster.nodes, self.cluster.write("skew", "+7200")
        for node in nodes:
            node.process.stop()
        for node in nodes:
            node.env = tools.faketime_environment(clock)
            node.start()
        self.alert("ClocksDisagree", None, r"time: \d{4}-").says("The cluster recovers by itself")
        self.cluster.write("skew.new", "+0").rename(clock)


class Compromise(IncidentCase):
    @proves("RecoveryUnfinished")
    def test_unfinished_recovery(self):
        cluster, address = self.cluster, self.add_target()
        config = f'metrics_listen = "{address}"\n'
        socket = cluster.add_agent("host", config=config)
        cluster.cli("cluster", "recovery", "start")
        runbook = self.alert("RecoveryUnfinished", None, "cluster-keys")
        show_pins = ["cluster", "recovery", "show-pins", "--data-dir", cluster.nodes[0].data]
        pins = wait_for("new keys", lambda: cluster.json(*show_pins))
        cluster.cli("context", "pin", "set", "--cluster-key", pins["cluster_key_hash"])
        wait_for("the recovery to finish", lambda: runbook.fix("chancery cluster recovery finish") or True)

        def restart_agent(config):
            cluster.agents["host"].stop()
            flags = ["--data-dir", cluster.directory / "host", "--socket", socket]
            command = [tools.chancery(), "agent", "run", *flags, "--config", cluster.write("host.toml", config)]
            cluster.agents["host"] = cluster.spawn("host", command)

        restart_agent(config)
        self.alert("RecoveryUnfinished", address, "finished").says("set `cluster_key` and restart the agent")
        restart_agent(f'{config}cluster_key = "{pins["cluster_key_hash"]}"')
        wait_for("the agent", lambda: self.prometheus.query("chancery_agent_pin_replaced == 0"))


def spiffe_bundle(cluster, sequence, hours):
    """The bundle of the trust domain partner.example, with one new root that expires in some hours."""
    key = ["-newkey", "ec", "-pkeyopt", "group:P-256", "-nodes", "-keyout", cluster.directory / "partner.key"]
    names = ["-subj", "/CN=partner", "-addext", "subjectAltName=URI:spiffe://partner.example"]
    clock = {"LD_PRELOAD": tools.libfaketime(), "FAKETIME": f"-{48 - hours}h"}
    root = run("openssl", "req", "-x509", "-days", 2, *key, *names, "-addext", "keyUsage=keyCertSign", env=clock)
    point = base64.b64decode("".join(run("openssl", "x509", "-noout", "-pubkey", input=root).splitlines()[1:-1]))[-64:]
    x, y = (base64.urlsafe_b64encode(half).decode().rstrip("=") for half in (point[:32], point[32:]))
    jwk = {"kty": "EC", "use": "x509-svid", "crv": "P-256", "x": x, "y": y, "x5c": ["".join(root.splitlines()[1:-1])]}
    return json.dumps({"keys": [jwk], "spiffe_sequence": sequence, "spiffe_refresh_hint": 30})
