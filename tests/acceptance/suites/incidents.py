"""Causes the real fault behind every shipped alert, sees Prometheus fire it, and follows its runbook until it ends."""

import base64
import contextlib
import functools
import http.server
import json
import os
import re
import secrets
import shutil
import signal
import ssl
import threading
import time
import unittest

from harness import tools
from harness.cluster import Cluster, ClusterCase
from harness.curl import Curl
from harness.faults import Load, SlowLink, corrupt_memory, frozen, slow_syncs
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

PROVEN = set()


def proves(*alerts):
    """Marks a test that must see each of these alerts fire. They must be silent before it, and end after it."""
    names = {f"Chancery{alert}" for alert in alerts}
    PROVEN.update(names)

    def decorate(test):
        @functools.wraps(test)
        def wrapper(self):
            self.fired = set()
            self.wait_until_silent(names)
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
        cls.others = []
        cls.prometheus = Prometheus(cls.cluster, {"chancery": [node.health for node in cls.cluster.nodes]})

    def setUp(self):
        wait_for("a healthy cluster", self.cluster.members)
        self._log_starts = {node: node.process.log.stat().st_size for node in self.cluster.nodes}

    def alert(self, name, instance, shows, node=None, **options):
        """Waits for an alert about a node, an address or (with None) the cluster. Runs the diagnosis of its runbook,
        whose output must match `shows`, and returns the runbook."""
        name, address = f"Chancery{name}", getattr(instance, "health", instance)
        wait_for(f"{name} for {instance}", lambda: (name, address) in self.prometheus.firing(), ALERT_TIMEOUT)
        step(f"{name} fires for {instance or 'the cluster'}")
        self.fired.add(name)
        node = node or (instance if instance in self.cluster.nodes else self.cluster.nodes[0])
        options["values"] = {"INSTANCE": address} | options.get("values", {})
        runbook = Runbook(self.cluster, name, node, **options)
        self.assertRegex(runbook.diagnose(), shows)
        return runbook

    def wait_until_silent(self, names):
        is_silent = lambda: names.isdisjoint(name for name, _ in self.prometheus.firing())
        wait_for(f"{sorted(names)} to be silent", is_silent, ALERT_TIMEOUT)

    def scrape(self, nodes=None, others=()):
        """Sets the targets of Prometheus until the end of the test."""
        nodes = [node.health for node in nodes or self.cluster.nodes]
        self.prometheus.set_targets({"chancery": nodes, "chancery-agents": list(others)})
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

    def restart_all(self):
        for node in self.cluster.nodes:
            node.restart()


class Disks(IncidentCase):
    """Each node has separate file systems for its data directory, its audit logs and its revocation journal."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        cluster.disk_size = 1024 * MIB
        super().prepare()
        cls.disks = {}
        for node in cluster.nodes:
            node.process.stop()
            audit, journal = (cluster.mount_disk(f"{name}-{node.id}", 512 * MIB) for name in ("audit", "journal"))
            run("cp", "--archive", node.data / "audit", audit)
            run("mount", "--bind", audit / "audit", node.data / "audit")
            cluster.on_exit(run, "umount", node.data / "audit")
            cls.disks[node] = {"Raft log": node.data.parent, "audit log": audit, "revocation journal": journal}
            node.config = f'journal.file = "{journal}/journal"'
            node.start()
            node.wait_until_ready()

    @proves("NodeNotReady")
    def test_leader_with_all_disks_hung(self):
        self.hang(self.cluster.leader(), "Raft log", "audit log", "revocation journal")

    @proves("NodeNotReady")
    def test_follower_with_all_disks_hung(self):
        self.hang(self.followers()[0], "Raft log", "audit log", "revocation journal")

    @proves("NodeNotReady")
    def test_leader_with_hung_raft_log(self):
        self.hang(self.cluster.leader(), "Raft log")

    @proves("NodeNotReady")
    def test_leader_with_hung_audit_log(self):
        self.hang(self.cluster.leader(), "audit log")

    @proves("NodeNotReady")
    def test_leader_with_hung_journal(self):
        self.hang(self.cluster.leader(), "revocation journal")

    def test_idle_node_notices_hung_audit_log(self):
        node = self.followers()[0]
        with frozen(self.disks[node]["audit log"]):
            wait_for("the reason", lambda: "audit log is hung" in node.readiness(), HUNG_DISK_SECONDS)
        node.wait_until_ready()

    @proves("JournalBehind")
    def test_cluster_keeps_serving_if_every_journal_hangs(self):
        nodes = self.cluster.nodes
        with frozen(*(self.disks[node]["revocation journal"] for node in nodes)):
            for node in nodes:
                runbook = self.alert("JournalBehind", node, f"journal of {node} behind.*is hung")
                self.assertRegex(self.doctor(node), "FAIL +journal")
            for node in nodes:
                node.wait_until_ready()
                self.cluster.cli("encrypt", "orders", "-o", "json", input="an order", node=node)
            self.cluster.cli("key", "create", "leaked")
            self.assertIn("JOURNAL_PENDING", self.output("key", "disable", "leaked", "--timeout", "5s"))
            runbook.says("The node catches up by itself")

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

    def hang(self, node, *disks):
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
                self.alert("NodeNotReady", node, reason).says("If a disk is hung, repair the device")
                # Clients that know every node are served, and so are revocations.
                name = f"k{secrets.token_hex(4)}"
                self.cluster.cli("key", "create", name)
                self.cluster.cli("key", "disable", name)
            thawed = time.monotonic()
            wait_for(f"{node} to serve again", lambda: uses.succeeded_since(thawed) and changes.succeeded_since(thawed))
            node.wait_until_ready()
        self.assertLess(max(call.seconds for call in uses.calls + changes.calls), HUNG_DISK_SECONDS)
        self.assertEqual({call.status for call in elsewhere.calls}, {200})
        refusals = [call.body for call in uses.calls if call.status != 200]
        if disks == ("revocation journal",):
            self.assertEqual(refusals, [])
        else:
            self.assertRegex(refusals[0], reason)
        for disk in disks:
            self.assert_logged(node, f"ERROR[^\n]*the {disk} is hung", f"the {disk} works again")
        self.assert_logged(node, "this node is not ready", "this node is ready")
        if was_leader:
            self.assert_logged(node, "transferring leadership because a disk")
            self.assert_logged(self.cluster.leader(), "this node was elected leader")


class Nodes(IncidentCase):
    @proves("NoLeader", "NoNodeReady", "TargetDown")
    def test_follower_survives_alone(self):
        self.lose_quorum(self.followers()[0])

    @proves("NoLeader", "NoNodeReady", "TargetDown")
    def test_leader_survives_alone(self):
        self.lose_quorum(self.cluster.leader())

    @proves("TargetDown")
    def test_voter_disappears_from_service_discovery(self):
        leader, (lost, other) = self.cluster.leader(), self.followers()
        lost.process.kill()
        self.scrape([leader, other])
        self.alert("TargetDown", None, "2 of 3", node=lost).says("start it")
        lost.start()
        self.scrape()
        self.assert_logged(leader, f"has not responded to this leader.*{lost}", f"responds to this leader again.*{lost}")

    @proves("NodeSealed")
    def test_sealed_node(self):
        node = self.cluster.leader()
        self.cluster.cli("seal", "seal", "--socket", node.data / "admin.sock")
        runbook = self.alert("NodeSealed", node, f"{node} .*sealed")
        self.assertEqual((node.metric("raft_leader"), node.metric("node_lease")), (0, 0))
        runbook.fix("chancery seal unseal")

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

    @proves("ClockSkew")
    def test_wrong_clock(self):
        node, clock = self.followers()[0], self.cluster.write("skew", "+20")
        faketime = {"FAKETIME_TIMESTAMP_FILE": clock, "FAKETIME_NO_CACHE": 1, "FAKETIME_DONT_FAKE_MONOTONIC": 1}
        node.env = {"LD_PRELOAD": tools.libfaketime()} | faketime
        node.restart()
        node.env = {}
        self.alert("ClockSkew", node, "(?i)clock").says("It needs no restart")
        self.cluster.write("skew.new", "+0").rename(clock)
        self.wait_until_silent({"ChanceryClockSkew"})
        node.restart()

    def lose_quorum(self, survivor):
        lost = [node for node in self.cluster.nodes if node is not survivor]
        for node in lost:
            node.process.kill()
        try:
            wait_for("the metric", lambda: survivor.metric("raft_has_leader") == 0, timeout=20)
            self.assertEqual(survivor.metric("raft_leader"), 0)
            self.assertRegex(self.doctor(survivor), "FAIL +node")
            runbook = self.alert("NoLeader", None, "(?s)no leader.*this node has had no leader", node=survivor)
            self.alert("TargetDown", lost[0], "inactive")
            self.alert("NoNodeReady", None, "lost contact with the leader", node=survivor)
            runbook.says("Start and unseal the missing voters")
        finally:
            for node in lost:
                node.start()
        story = ["has had no leader", "this node is not ready[^\n]*lost contact", "has a leader again"]
        self.assert_logged(survivor, *story)
        self.assert_logged(survivor, "this node is not ready", "this node is ready")


class SlowNetwork(IncidentCase):
    def test_timeouts_can_be_set(self):
        links = {node: SlowLink(self.cluster, node.peer) for node in self.cluster.nodes}
        for node, link in links.items():
            node.config = f"""
                peer.advertise = "{link.address}"
                raft = {{ heartbeat_interval = "800ms", election_timeout = "4s" }}
            """
            node.restart()
            wait_for("the new address", lambda: self.cluster.members()[node.id]["peer_address"] == link.address)
        for link in links.values():
            link.delay = 0.15
        leader, survivor = self.cluster.leader(), self.followers()[0]
        with self.changes(survivor) as changes:
            wait_for("changes", lambda: len(changes.calls) > 10)
            self.assertEqual({call.status for call in changes.calls}, {200})
            leader.process.kill()
            killed = time.monotonic()
            call = wait_for("a change", lambda: changes.succeeded_since(killed))
        seconds = call.start + call.seconds - killed
        step(f"changes resumed after {seconds:.1f} s")
        # With the default timeouts, an election would start within 2 seconds.
        self.assertTrue(5 < seconds < 20, seconds)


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


class Compromise(IncidentCase):
    @proves("RecoveryUnfinished")
    def test_unfinished_recovery(self):
        cluster, address = self.cluster, f"127.0.0.1:{free_port()}"
        config = f'metrics_listen = "{address}"\n'
        socket = cluster.add_agent("host", config=config)
        self.scrape(others=[address])
        cluster.cli("cluster", "recovery", "start")
        runbook = self.alert("RecoveryUnfinished", None, "cluster-keys")
        pins = wait_for("new keys", lambda: cluster.json("cluster", "recovery", "show-pins", "--data-dir", cluster.nodes[0].data))
        cluster.cli("pin", "set", "--cluster-key", pins["cluster_key_hash"])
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
