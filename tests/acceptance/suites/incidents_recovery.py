"""Recovery from a failed backup, a lost audit file, an agent's restart or change of node, and a node's rollback.

The `incidents` suite includes these tests.
"""

import collections
import contextlib
import hashlib
import http.client
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

from harness import audit, tools
from harness.cluster import Cluster, spiffe_id
from harness.curl import Curl
from harness.faults import Load, unusable
from harness.process import TIMEOUT, CommandFailed, environment, run, step, wait_for
from harness.runbook import Runbook
from harness.sinks import Sink

PAGE, ROLLBACK = "docs/runbooks/README.md", "Node rolled back to a snapshot"
POLICY = f"""
permit (principal, action == Action::"HttpRequest", resource == Service::"{spiffe_id("orders")}")
when {{ context.path like "/orders/*" }};
"""


def check_request(agent_socket, certificate, path):
    """Asks an agent about a request as nginx does, and returns the status."""
    headers = {"X-Forwarded-Method": "GET", "X-Forwarded-Uri": path, "X-Client-Certificate": quote(certificate)}
    with contextlib.closing(http.client.HTTPConnection("agent")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(TIMEOUT)
        connection.sock.connect(str(agent_socket))
        connection.request("GET", "/", headers=headers)
        return connection.getresponse().status


class FailedBackup(unittest.TestCase):
    def test_doctor_fails_until_a_backup_succeeds(self):
        with Cluster(clock_offset=0) as cluster:
            cluster.config = cluster.backup_config(every="20m")
            cluster.init()
            node = cluster.nodes[0]

            def doctor():
                command = [tools.chancery(), "doctor", *map(str, node.flags())]
                return subprocess.run(command, env=environment(cluster.env), capture_output=True, text=True)

            wait_for("the first backup", lambda: node.metric("backup_last_success_timestamp_seconds"))
            self.assertRegex(doctor().stdout, "ok +backups")

            step("the destination fails, while the first backup is less than two intervals old")
            with unusable(cluster.backups):
                cluster.set_clock_offset(21 * 60)
                wait_for("the failure", lambda: node.metric("backup_destination_failing"))
                done = doctor()
            self.assertRegex(done.stdout, "FAIL +backups ")
            self.assertEqual(done.returncode, 1)

            node.restart()
            wait_for("another backup", lambda: node.metric("backups_total"))
            self.assertRegex(doctor().stdout, "ok +backups")


class LostAuditFile(unittest.TestCase):
    def test_runbook_resumes_copying_and_the_gap_stays_visible(self):
        with Cluster() as cluster:
            # The smallest budget, so that few calls fill a file.
            cluster.config = '[audit]\nmax_size = "4MiB"\n'
            cluster.init()
            writer, log = cluster.nodes[0], "node-1"
            # As learners, the peers can be down while the writer keeps its quorum.
            peers = [cluster.add_node(learner=True) for _ in range(2)]
            cluster.cli("key", "create", audit.KEY)
            curl, saved = Curl(cluster, writer), cluster.directory / "checkpoint"
            early = audit.mark(cluster, writer)
            cluster.cli("audit", "checkpoint", "--out", saved)
            for peer in peers:
                peer.process.stop()

            step("delete a file that the peers have not copied")
            files = lambda: audit.segments(writer.data / "audit" / log, "*.zst")
            with Load(curl, writer, f"/v1/namespaces/default/keys/{audit.KEY}:encrypt", {"plaintext": "aGk="}, pause=0):
                wait_for("three full files", lambda: len(files()) >= 3)
            start, end, path = files()[1]
            path.unlink()
            late = audit.mark(cluster, writer)
            sink, archive = Sink(cluster), cluster.directory / "archive"
            cluster.config += audit.archive_config(archive, interval="1s") + sink.config()
            for node in cluster.nodes:
                node.restart()
            wait_for("the metric", lambda: all(node.metric("audit_missing_records") for node in cluster.nodes))
            self.assertIsNone(audit.find(cluster, late, peers[0]))

            runbook = Runbook(cluster, "ChanceryAuditRecordsMissing", writer, values={"node-2": log})
            self.assertIn("are missing", runbook.diagnose())
            peers[1].process.stop()
            with self.assertRaisesRegex(CommandFailed, f"{peers[1]} did not say which records it has"):
                cluster.cli("audit", "accept-gap", log)
            runbook.says("start and unseal every node")
            peers[1].restart()
            lost = f"records {start} to {end - 1} of {log} were lost"
            dry_run = wait_for("every node", lambda: runbook.fix("chancery audit accept-gap node-2 --dry-run"))
            self.assertIn(lost, dry_run)
            # This would fail if the dry run had recorded the gap.
            self.assertIn(lost, runbook.fix("chancery audit accept-gap node-2"))
            wait_for("the alert to end", lambda: all(n.metric("audit_missing_records") == 0 for n in cluster.nodes))
            self.assertIn(lost, runbook.fix("chancery audit verify --accept-lost node-2"))

            step("every copy, a new node, the sink, the archive and an export have the other records")
            gaps = [{"log": log, "start": start, "end": end, "cause": "lost"}]

            def assert_reports_the_gap(verify, *arguments):
                for flags, is_ok in (([], False), (["--accept-lost", log], True)):
                    report = verify(*arguments, "--checkpoint", saved, *flags)
                    self.assertEqual((report["ok"], report["gaps"]), (is_ok, gaps), report)

            peers[0].restart()
            for node in (*peers, cluster.add_node(learner=True)):
                for marker in (early, late):
                    record = wait_for(f"a record on {node}", lambda: audit.find(cluster, marker, node))
                    cluster.cli("audit", "prove", f"{log}/{record['index']}", node=node)
            assert_reports_the_gap(audit.verify, cluster)
            records = cluster.json("audit", "search", "--action", "AcceptGap")["records"]
            self.assertIn(f"{start}..{end}", [each["detail"].get("lost") for each in records])
            with self.assertRaisesRegex(CommandFailed, f"(?s)exited with 10.*lost records from .*: {end - start}"):
                cluster.cli("security", "compliance", "check", "--check", "audit-completeness")
            wait_for("integrity", lambda: cluster.cli("security", "compliance", "check", "--check", "audit-integrity", "--strict"))

            own = lambda: [event for event in sink.events() if event["metadata"]["log_name"] == log]
            wait_for("the sink", lambda: any(event["metadata"].get("sequence") == record["index"] for event in own()))
            skipped = [event["unmapped"] for event in own() if event["api"]["operation"] == "AuditSink.SkipRecords"]
            self.assertEqual({(each["start"], each["end"], each["cause"]) for each in skipped}, {(start, end, "lost")})

            audit.wait_for_archive(cluster)
            key, export = audit.public_key(cluster), cluster.directory / "export"
            cluster.cli("audit", "export", "--out", export, node=peers[0])
            directories = export, audit.archive_directory(cluster, archive)
            for node in cluster.nodes:
                node.process.stop()
            for directory in directories:
                assert_reports_the_gap(audit.verify_offline, directory, key)
            shutil.rmtree(export / f"{log}.before-{start}")
            self.assertFalse(audit.verify_offline(export, key, "--accept-lost", log)["ok"])

            step("a quorum recovery keeps the records on both sides of the gap")
            cluster.cli("cluster", "recover", "--data-dir", peers[0].data, "--no-quarantine")
            cluster.nodes = [peers[0]]
            peers[0].restart()
            self.assertTrue(all(audit.find(cluster, marker) for marker in (early, late)))
            report = audit.verify(cluster, "--accept-lost", log)
            self.assertEqual([each["findings"] for each in report["logs"] if each["log"] == log], [[]], report)
            self.assertIn(gaps[0], report["gaps"])


class AgentRestart(unittest.TestCase):
    def test_restart_during_an_outage_keeps_what_the_agent_may_serve(self):
        with Cluster() as self.cluster:
            cluster = self.cluster
            cluster.init()
            self.socket = cluster.add_agent("host", config=self.config("1h"))
            for name, mode in (("orders", "enforce"), ("good", "off"), ("bad", "off")):
                process = ["--parent", "agents/host", "--selector", f"unix:uid:{os.getuid()}"]
                cluster.cli("entry", "create", name, *process, "--mesh", mode, "--hint", name)
            cluster.cli("apply", cluster.write("traffic.cedar", POLICY), "--namespace", "default")
            good, bad = (wait_for("an SVID", lambda: self.certificate(name)) for name in ("good", "bad"))
            wait_for("the policy", lambda: self.status(bad, "/orders/1") == 200)
            cluster.cli("security", "identity", "quarantine", "bad")
            wait_for("the quarantine", lambda: self.status(bad, "/orders/1") == 403)
            token = self.token()
            cluster.nodes[0].process.kill()

            for how in ("stop", "kill"):
                step(f"{how} the agent during the outage")
                self.assertEqual(self.status(good, f"/before-{how}"), 403)
                if how == "kill":
                    self.wait_until_denials_are_saved(good)
                getattr(cluster.agents["host"], how)()
                self.start_agent("1h")
                wait_for("the saved policy", lambda: self.status(good, "/orders/1") == 200, timeout=30)
                self.assertEqual(self.status(bad, "/orders/1"), 403)
                self.assertEqual((self.certificate("good"), self.token()), (good, token))

            step("a restart does not extend `mesh.max_outage`")
            cluster.agents["host"].stop()
            self.start_agent("3s")
            wait_for("the saved SVIDs", lambda: self.certificate("good"))
            self.assertEqual(self.status(good, "/orders/1"), 503)

            cluster.nodes[0].restart()

            def denied_paths():
                records = cluster.json("audit", "search", "--action", "HttpRequest", "--outcome", "deny")["records"]
                return {record["detail"].get("path") for record in records}

            wait_for("the denials to be audited", lambda: {"/before-stop", "/before-kill"} <= denied_paths())

    def wait_until_denials_are_saved(self, certificate):
        """Waits for two writes, because the first may have begun before the last denial."""
        written = lambda: (self.cluster.directory / "host/cache.traffic.sealed").stat().st_mtime_ns
        for _ in range(2):
            before = written()
            wait_for("a write", lambda: self.status(certificate, "/denied") and written() != before)

    def config(self, max_outage):
        socket = self.cluster.directory / "auth.sock"
        return f'mesh = {{ enabled = true, max_outage = "{max_outage}", forward_auth_socket = "{socket}" }}'

    def start_agent(self, max_outage):
        config = self.cluster.write("host.toml", self.config(max_outage))
        flags = ["--data-dir", self.cluster.directory / "host", "--socket", self.socket, "--config", config]
        self.cluster.agents["host"] = self.cluster.spawn("host", [tools.chancery(), "agent", "run", *flags])

    def certificate(self, name):
        out = self.cluster.directory / name
        self.cluster.cli("agent", "svid", "fetch", "--socket", self.socket, "--hint", name, "--out", out)
        return (out / "svid.pem").read_text()

    def token(self):
        return self.cluster.cli(
            "agent", "svid", "token", "--socket", self.socket, "--id", spiffe_id("good"), "--audience", "a"
        )

    def status(self, certificate, path):
        return check_request(self.cluster.directory / "auth.sock", certificate, path)


class AgentRebalancing(unittest.TestCase):
    AGENTS = [f"host-{number}" for number in range(9)]

    def test_agents_move_between_nodes_without_a_failed_call(self):
        with Cluster() as self.cluster, ThreadPoolExecutor() as executor:
            cluster = self.cluster
            cluster.init()
            for name in self.AGENTS:
                mesh = f'mesh = {{ enabled = true, forward_auth_socket = "{cluster.directory / name}.auth" }}'
                cluster.add_agent(name, config=f'{mesh}\nposture.interval = "5s"')
            for name, mode in (("orders", "enforce"), ("good", "off"), ("bad", "off")):
                process = ["--parent", "agents/-", "--selector", f"unix:uid:{os.getuid()}"]
                cluster.cli("entry", "create", name, *process, "--mesh", mode, "--hint", name)
            cluster.cli("apply", cluster.write("traffic.cedar", POLICY), "--namespace", "default")
            good, bad = (wait_for("an SVID", lambda: self.certificate(name)) for name in ("good", "bad"))
            wait_for("the policy", lambda: self.statuses(bad) == {200})
            stop = threading.Event()
            load = executor.submit(self.call_until, stop, good)
            try:
                step("agents move to new nodes")
                cluster.add_node()
                cluster.add_node()
                self.wait_until_balanced()

                step("a quarantine reaches the agents of a node that hangs")
                leader = cluster.leader()
                followers = [node for node in cluster.nodes if node is not leader]
                hung = max(followers, key=lambda node: node.metric("mesh_streams"))
                hung.process.child.send_signal(signal.SIGSTOP)
                started = time.monotonic()
                try:
                    quarantine = executor.submit(cluster.cli, "security", "identity", "quarantine", "bad", node=leader)
                    wait_for("the quarantine", lambda: self.statuses(bad) == {403})
                    step(f"it took {time.monotonic() - started:.1f} s")
                finally:
                    hung.process.child.send_signal(signal.SIGCONT)
                quarantine.result()

                step("they return to it")
                self.wait_until_balanced()
                self.assertEqual(self.statuses(bad), {403})
            finally:
                stop.set()
            load.result()

    def call_until(self, stop, certificate):
        """Asks every agent for decisions, and for JWT-SVIDs that it cannot have cached."""
        while not stop.wait(0.05):
            for name in self.AGENTS:
                self.assertEqual(self.statuses(certificate), {200})
                flags = ["--socket", self.cluster.directory / f"{name}.sock", "--id", spiffe_id("good")]
                self.cluster.cli("agent", "svid", "token", *flags, "--audience", time.monotonic_ns())

    def wait_until_balanced(self):
        """Waits until each agent's mesh stream is on the node that ranks first for its key."""
        nodes, agents = self.cluster.nodes, self.cluster.json("agent", "list")
        rank = lambda agent, node: hashlib.sha256(bytes.fromhex(agent["spki_sha256"]) + node.address.encode()).digest()
        expected = collections.Counter(min(nodes, key=lambda node: rank(agent, node)) for agent in agents)
        wait_for("the agents to move", lambda: all(node.metric("mesh_streams") == expected[node] for node in nodes))

    def certificate(self, name):
        out, agent = self.cluster.directory / name, self.cluster.directory / f"{self.AGENTS[0]}.sock"
        self.cluster.cli("agent", "svid", "fetch", "--socket", agent, "--hint", name, "--out", out)
        return (out / "svid.pem").read_text()

    def statuses(self, certificate):
        return {check_request(self.cluster.directory / f"{name}.auth", certificate, "/orders/1") for name in self.AGENTS}


class RolledBackNodes(unittest.TestCase):
    def test_one_node_stops_and_is_replaced(self):
        with Cluster() as cluster:
            cluster.form()
            cluster.cli("key", "create", audit.KEY)
            node = next(node for node in cluster.nodes if node is not cluster.leader())
            take_snapshots([node])
            marker = audit.mark(cluster, node)
            cluster.cli("audit", "verify")
            roll_back([node])
            node.start()

            wait_for("the node to stop", lambda: node.process.child.poll() is not None, timeout=60)
            self.assertEqual(node.process.child.returncode, 1)
            runbook = Runbook(cluster, ROLLBACK, node, values={"node-2": node}, page=PAGE)
            self.assertRegex(runbook.diagnose(), "(?s)was rolled back.*2 of 3")
            runbook.says("`systemctl stop chancery`")
            cluster.nodes.remove(node)
            runbook.fix("chancery cluster remove node-2 --force")
            runbook.fix("find /var/lib/chancery -mindepth 1 -delete")
            runbook.fix("chancery cluster token create --for node --out join.token")
            node.start("--join", cluster.directory / "join.token")
            cluster.nodes.append(node)
            wait_for("three voters", lambda: sum(row["voting"] for row in cluster.members().values()) == 3)
            self.assertIn("3 of 3", runbook.fix("chancery cluster status"))
            self.assertIn("removed by force", wait_for("verification", lambda: runbook.fix("chancery audit verify")))
            self.assertEqual(audit.find(cluster, marker, node)["log"], str(node))

    def test_whole_cluster_halts_and_recovers_every_change(self):
        with Cluster() as cluster:
            cluster.config = cluster.backup_config()
            cluster.form()
            for name in (audit.KEY, "leaked"):
                cluster.cli("key", "create", name)
            take_snapshots(cluster.nodes)
            ciphertext = cluster.directory / "order.chy"
            cluster.cli("key", "rotate", audit.KEY)
            cluster.cli("encrypt", audit.KEY, "--out", ciphertext, input="an order")
            cluster.cli("key", "disable", "leaked")
            roll_back(cluster.nodes)
            for node in cluster.nodes:
                node.start()

            def halted_nodes():
                """The nodes that have exited, once the rest have no quorum."""
                exited = [node for node in cluster.nodes if node.process.child.poll() is not None]
                for node in set(cluster.nodes) - set(exited):
                    self.assertFalse(node.metric("node_lease"), f"{node} serves the old state")
                return exited if len(exited) > 1 else None

            node = wait_for("the nodes to halt", halted_nodes)[0]
            settings = f"--data-dir {node.data} --config {cluster.write('recover.toml', cluster.config)}"
            values = {"FILE": cluster.backup_key, "--config /etc/chancery/chancery.toml": settings}
            runbook = Runbook(cluster, "Node halted", node, values=values, page=PAGE)
            self.assertIn("rolled back", runbook.diagnose())
            runbook.says("Stop all nodes")
            for each in cluster.nodes:
                each.process.stop()
            runbook.fix("chancery cluster recover --config /etc/chancery/chancery.toml --backup-key FILE")
            cluster.nodes = [node]
            node.restart()
            self.assertEqual(cluster.cli("decrypt", "--in", ciphertext), "an order")
            self.assertRaisesRegex(CommandFailed, "KEY_DISABLED", cluster.cli, "encrypt", "leaked", input="an order")


def take_snapshots(nodes):
    """Copies the data directories as they would be after a power failure."""
    for node in nodes:
        node.process.kill()
        run("cp", "--archive", node.data, node.data.with_suffix(".snapshot"))
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_until_ready()


def roll_back(nodes):
    for node in nodes:
        node.process.kill()
        shutil.rmtree(node.data)
        run("cp", "--archive", node.data.with_suffix(".snapshot"), node.data)
