"""Millions of calls on three nodes with small disks, while a workload in another namespace floods its agent."""

import json
import os
import shutil
import statistics
import subprocess
import unittest

from harness import audit, tools
from harness.cluster import Cluster
from harness.process import run, step, wait_for

MIB = 1 << 20
DISK_SIZE = 512 * MIB
DEFAULT_CALLS = 10_000_000
CALLS = int(os.environ.get("SOAK_CALLS", DEFAULT_CALLS)) // 10 * 10
SAMPLE_SECONDS = 1
MAX_NODE_MEMORY = 512 * MIB
MAX_AGENT_MEMORY = 128 * MIB


class Soak(unittest.TestCase):
    def test_with_an_archive(self):
        with Cluster(disk_size=DISK_SIZE) as cluster:
            # Fewer calls would not fill the default budget.
            cluster.config = budget_for(CALLS) if CALLS < DEFAULT_CALLS else ""
            root = cluster.directory / "archive"
            cluster.config += audit.archive_config(root, interval="30s")
            self.soak(cluster, CALLS, gap_cause="archived")

            archive = audit.archive_directory(cluster, root)
            audit.assert_archive_holds(archive, audit.wait_for_archive(cluster))
            report = audit.verify_offline(archive, audit.public_key(cluster))
            self.assertTrue(report["ok"], report)
            self.assertEqual(report["gaps"], [])
            records = sum(audit.archived_size(archive, str(node)) for node in cluster.nodes)
            self.assertGreaterEqual(records, CALLS)
            size = sum(path.stat().st_size for path in archive.rglob("*.zst"))
            step(f"the archive verifies: {records} records in {size / MIB:.0f} MiB")

    def test_without_an_archive(self):
        with Cluster(disk_size=DISK_SIZE) as cluster:
            cluster.config = budget_for(CALLS // 5) + 'min_age = "2s"\n'
            self.soak(cluster, CALLS // 5, gap_cause="pruned")
            # Calls must not have pushed out the records of changes.
            self.assert_provable(cluster, "cluster/0")

    def soak(self, cluster, calls, gap_cause):
        cluster.form()
        audit.add_tenant(cluster)
        flood = start_flood(cluster)
        step(f"make {calls} calls")
        tenant = cluster.spawn("tenant", audit.traffic_command(cluster, calls))
        samples = []
        while tenant.child.returncode is None:
            samples.append(sample(cluster))
            if len(samples) % 60 == 0:
                step(", ".join(f"{name} {value / MIB:.0f} MiB" for name, value in samples[-1].items()))
            try:
                tenant.child.wait(SAMPLE_SECONDS)
            except subprocess.TimeoutExpired:
                flood.assert_running()
        self.assertEqual(tenant.child.returncode, 0, tenant.log.read_text())

        result, jwts = json.loads(tenant.log.read_text()), json.loads(flood.log.read_text().splitlines()[-1])
        self.assertEqual(result["encrypted"] + result["decrypted"], calls)
        step(f"{calls} calls in {result['seconds']:.0f} s ({calls / result['seconds']:.0f} per second), none failed")
        step(f"the flooding workload got {jwts['issued']} JWT-SVIDs and {jwts['refused']} errors")
        self.assertGreater(jwts["issued"], 0)
        self.assertGreater(jwts["refused"], 0)
        for name in samples[0]:
            with self.subTest(name):
                self.assert_bounded(name, [each[name] for each in samples])

        cluster.cli("security", "identity", "quarantine", "flood", "--namespace", "noisy")
        flood.stop()
        wait_for("the calls to be counted", lambda: audit.counted_calls(cluster) >= calls)
        self.assertEqual(audit.counted_calls(cluster), calls)
        self.assert_pruned_logs_verify(cluster, gap_cause)

    def assert_bounded(self, name, values):
        """The values stay below a limit. Memory must also not grow between the second and the last quarter."""
        quarter = max(1, len(values) // 4)
        second, last = max(values[: 2 * quarter][-quarter:]), statistics.median(values[-quarter:])
        step(f"{name}: peak {max(values) / MIB:.0f} MiB, {last / MIB:.0f} MiB in the last quarter")
        if "disk" in name:
            # Disk use grows until the logs reach their budget, which can be late in the run.
            self.assertLess(max(values), 0.9 * DISK_SIZE)
        else:
            self.assertLess(max(values), MAX_AGENT_MEMORY if "agent" in name else MAX_NODE_MEMORY)
            self.assertLess(last, 1.1 * second + 16 * MIB)

    def assert_pruned_logs_verify(self, cluster, gap_cause):
        members = wait_for("every node to be healthy", cluster.members)
        for node in cluster.nodes:
            # A learner has only its own log, and keeps the pruned files until it needs the space.
            if members[node.id]["voting"]:
                self.assertGreater(audit.first_stored(node, str(node)), 0, f"{node} has pruned nothing")
            wait_for("pruning", lambda: node.metric("audit_used_bytes") <= node.metric("audit_budget_bytes"))
        newest = cluster.json("audit", "search", "--principal", "operators/tenant", "--limit", "1")["records"][0]
        self.assert_provable(cluster, f"{newest['log']}/{newest['index']}")
        report = audit.verify(cluster)
        self.assertTrue(report["ok"], report)
        self.assertEqual({gap["cause"] for gap in report["gaps"]}, {gap_cause})
        step("quarantine works, every call is counted, and the pruned logs verify")

    def assert_provable(self, cluster, record):
        proof = cluster.cli("audit", "prove", record, "-o", "json")
        run(tools.audit_client("tlog"), "inclusion", audit.public_key(cluster), input=proof)


def budget_for(calls):
    """An `[audit]` table whose budget these calls exceed: every second call adds a new 32-byte HMAC."""
    return f'[audit]\nmax_size = "{max(8, 12 * calls // MIB)}MiB"\n'


def start_flood(cluster):
    """Starts a workload with no role that requests JWT-SVIDs with large audiences as fast as it can."""
    cluster.cli("namespace", "create", "noisy")
    socket = cluster.add_agent("edge", namespace="noisy")
    selector = f"unix:uid:{os.getuid()}"
    cluster.cli("entry", "create", "flood", "--namespace", "noisy", "--parent", "agents/edge", "--selector", selector)
    wait_for("a JWT-SVID", lambda: cluster.cli("agent", "svid", "token", "--socket", socket, "--audience", "api"))
    return cluster.spawn("flood", [tools.bench(), "flood-agent", socket])


def sample(cluster):
    """The disk and memory use in bytes, by name."""
    values = {f"{node} disk": shutil.disk_usage(node.data).used for node in cluster.nodes}
    values |= {f"{node} memory": node.process.resident_bytes() for node in cluster.nodes}
    return values | {"agent memory": cluster.agents["edge"].resident_bytes()}
