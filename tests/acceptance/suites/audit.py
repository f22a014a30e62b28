"""The audit log end to end: delivery to sinks, archives, verification by others, and loss of files, disks and nodes."""

import concurrent.futures
import contextlib
import json
import os
import random
import shutil
import threading
import time
import unittest

from harness import audit, tools
from harness.cluster import Cluster
from harness.process import CommandFailed, run, step, wait_for
from harness.seaweedfs import REGION, SeaweedFS
from harness.sinks import OtlpReceiver, Rsyslog, Sink

# The smallest budget, so that segments are compressed and pruned after few calls.
SMALL_LOGS = '[audit]\nmax_size = "4MiB"\n'
KILLS = 12
# Records older than this survive the loss of their node's disk.
MAX_TAIL_SECONDS = 5


def start(cluster, config=""):
    """Forms a cluster with history and a tenant, in which every node has records of its own."""
    cluster.config = config
    cluster.form()
    cluster.add_history()
    audit.add_tenant(cluster)
    audit.make_calls(cluster, 1200)


def follower(cluster):
    """A voter that is not the leader."""
    leader, members = cluster.leader(), wait_for("every node to be healthy", cluster.members)
    return next(node for node in cluster.nodes if node is not leader and members[node.id]["voting"])


class AuditTest(unittest.TestCase):
    def assert_verifies(self, report):
        self.assertTrue(report["ok"], report)

    def assert_fails(self, report):
        self.assertFalse(report["ok"], report)


class Sinks(AuditTest):
    def test_rsyslog_and_otlp_get_every_record_across_an_outage_and_a_leader_kill(self):
        with Cluster() as cluster:
            sinks = [Rsyslog(cluster), OtlpReceiver(cluster)]
            for sink in sinks:
                sink.start()
            start(cluster, "".join(sink.config() for sink in sinks))
            self.assert_delivered(cluster, sinks)

            step("stop the sinks")
            for sink in sinks:
                sink.process.kill()
            audit.make_calls(cluster, 1000)
            for sink in sinks:
                lag = f'audit_sink_lag_records{{sink="{sink.name}"}}'
                wait_for(lag, lambda: (cluster.leader().metric(lag) or 0) >= 1000)

            step("kill the leader during the outage, and the next one during delivery")
            self.kill_leader(cluster)
            for sink in sinks:
                sink.start()
            audit.make_calls(cluster, 1000)
            self.kill_leader(cluster)
            self.assert_delivered(cluster, sinks)

    def test_rsyslog_gets_lines_with_a_host_name(self):
        for settings, host in (({}, os.uname().nodename), ({"hostname": "kms-1.example.org"}, "kms-1.example.org")):
            with self.subTest(host), Cluster() as cluster:
                sink = Rsyslog(cluster, framing="newline", **settings)
                sink.start()
                cluster.config = sink.config()
                cluster.init()
                self.assert_delivered(cluster, [sink])
                self.assertEqual(set(wait_for("the host names", sink.hosts.read_text).split()), {host})

    def test_events_pass_the_ocsf_schema(self):
        with Cluster() as cluster:
            sink = Sink(cluster)
            start(cluster, sink.config())
            socket = cluster.add_agent("edge")
            cluster.cli("entry", "create", "web", "--parent", "agents/edge", "--selector", f"unix:uid:{os.getuid()}")
            wait_for(
                "a JWT-SVID", lambda: cluster.cli("agent", "svid", "token", "--socket", socket, "--audience", "api")
            )
            cluster.cli("security", "identity", "quarantine", "web")
            with self.assertRaises(CommandFailed):
                cluster.cli("key", "create", "denied", credentials="tenant")
            with self.assertRaises(CommandFailed):
                cluster.cli("encrypt", "retired", "--out", cluster.directory / "failed")
            self.assert_delivered(cluster, [sink])

            events = sink.events()
            validate = tools.ocsf_validator()
            self.assertEqual(int(run(*validate, input="\n".join(map(json.dumps, events)))), len(events))
            with self.assertRaisesRegex(CommandFailed, "severity_id"):
                run(*validate, input=json.dumps(events[0] | {"severity_id": 42}))

    def kill_leader(self, cluster):
        leader = cluster.leader()
        leader.process.kill()
        step(f"killed {leader}, and {cluster.leader()} leads")
        leader.restart()
        wait_for("every node to be healthy", cluster.members)

    def assert_delivered(self, cluster, sinks):
        """Every sink gets every record written so far."""
        expected = {(log, index) for log, size in audit.log_sizes(cluster).items() for index in range(size)}
        for sink in sinks:

            def missing():
                metadata = (event["metadata"] for event in sink.events())
                return sorted(expected - {(each["log_name"], each.get("sequence")) for each in metadata})

            with contextlib.suppress(AssertionError):
                wait_for(f"delivery to {sink.name}", lambda: not missing(), timeout=60)
            self.assertEqual(missing()[:10], [], f"records that {sink.name} did not get")
            unique = {event["metadata"]["uid"] for event in sink.events()}
            self.assertGreaterEqual(len(unique), len(expected))
            step(f"{sink.name} has all {len(expected)} records")


class Archive(AuditTest):
    def test_archive_in_seaweedfs_verifies(self):
        with Cluster() as cluster:
            s3 = SeaweedFS(cluster)
            cluster.env |= s3.credentials
            location = f'url = "s3://{s3.bucket}/production"\nendpoint = "{s3.endpoint}"\nregion = "{REGION}"\n'
            start(cluster, f'[audit.archive]\n{location}interval = "2s"\n')
            sizes = audit.wait_for_archive(cluster)
            key, copy = audit.public_key(cluster), cluster.directory / "download"
            archive = audit.archive_directory(cluster, copy / "production")
            for node in cluster.nodes:
                node.process.stop()
            s3.download(copy)
            audit.assert_archive_holds(archive, sizes)
            self.assert_verifies(audit.verify_offline(archive, key))

    def test_crashes_during_archiving_and_pruning_lose_nothing(self):
        with Cluster() as cluster:
            root = cluster.directory / "archive"
            start(cluster, SMALL_LOGS + audit.archive_config(root, interval="1s"))
            stop = threading.Event()

            def load():
                acknowledged = 0
                while not stop.is_set():
                    acknowledged += audit.make_calls(cluster, 10_000, "--keep-going")
                return acknowledged

            def is_pruning():
                return any(audit.first_stored(cluster.nodes[0], str(node)) > 0 for node in cluster.nodes)

            with concurrent.futures.ThreadPoolExecutor() as pool:
                calls = pool.submit(load)
                try:
                    wait_for("pruning to begin", lambda: calls.done() or is_pruning(), timeout=600)
                    for kill in range(KILLS):
                        victim = follower(cluster) if kill % 3 == 2 else cluster.leader()
                        # Picks a random point in the cycle of archiving and pruning.
                        time.sleep(random.uniform(0, 2))
                        step(f"kill {victim}")
                        victim.process.kill()
                        victim.restart()
                finally:
                    stop.set()
            acknowledged = calls.result()

            wait_for("every node to be healthy", cluster.members)
            archive = audit.archive_directory(cluster, root)
            audit.assert_archive_holds(archive, audit.wait_for_archive(cluster))
            self.assert_verifies(audit.verify(cluster))
            report = audit.verify_offline(archive, audit.public_key(cluster))
            self.assert_verifies(report)
            self.assertEqual(report["gaps"], [])
            archived = sum(audit.archived_size(archive, str(node)) for node in cluster.nodes)
            self.assertGreaterEqual(archived, acknowledged)
            wait_for("every acknowledged call to be counted", lambda: audit.counted_calls(cluster) >= acknowledged)
            step(f"{acknowledged} calls acknowledged, {archived} records archived")


class Verification(AuditTest):
    def test_go_sumdb_verifies_checkpoints_proofs_and_tiles(self):
        with Cluster() as cluster:
            start(cluster)
            key, log, saved = audit.public_key(cluster), str(cluster.nodes[0]), cluster.directory / "checkpoint"
            cluster.cli("audit", "checkpoint", "--log", log, "--out", saved)
            audit.make_calls(cluster, 1200)

            def go(command, proof):
                return int(run(tools.audit_client("tlog"), command, key, input=json.dumps(proof)))

            for record in ("cluster/3", f"{log}/0", f"{log}/257"):
                proof = cluster.json("audit", "prove", record)
                self.assertGreater(go("inclusion", proof), proof["index"])
            with self.assertRaises(CommandFailed):
                go("inclusion", proof | {"leaf": proof["leaf"].replace('"v":1', '"v":2')})
            with self.assertRaisesRegex(CommandFailed, "invalid signature"):
                go("inclusion", proof | {"checkpoint": proof["checkpoint"].replace("\n", "\n1", 1)})

            proof = cluster.json("audit", "prove", "--checkpoint", saved)
            self.assertGreater(go("consistency", proof), int(saved.read_text().splitlines()[1]))
            with self.assertRaises(CommandFailed):
                go("consistency", proof | {"hashes": proof["hashes"][1:]})

            sizes, export = audit.log_sizes(cluster), cluster.directory / "export"
            cluster.cli("audit", "export", "--out", export)
            for log, size in sizes.items():
                self.assertGreaterEqual(int(run(tools.audit_client("tlog"), "tiles", key, export / log)), size)

    def test_tampering_with_an_export_is_detected(self):
        with Cluster() as cluster:
            start(cluster)
            key, log = audit.public_key(cluster), str(cluster.nodes[0])
            old, new, saved = (cluster.directory / name for name in ("old", "new", "checkpoint"))
            cluster.cli("audit", "export", "--out", old)
            audit.make_calls(cluster, 1200)
            cluster.cli("audit", "checkpoint", "--out", saved)
            cluster.cli("audit", "export", "--out", new)
            for node in cluster.nodes:
                node.process.stop()
            self.assert_verifies(audit.verify_offline(new, key, "--checkpoint", saved))

            def change_time(leaf):
                return leaf.replace(b'"at_ms":1', b'"at_ms":2')

            changes = {
                "none": lambda leaves: leaves,
                "edit": lambda leaves: [*leaves[:9], change_time(leaves[9]), *leaves[10:]],
                "deletion": lambda leaves: leaves[:9] + leaves[10:],
                "reordering": lambda leaves: [leaves[1], leaves[0], *leaves[2:]],
                "truncation": lambda leaves: leaves[:-1],
            }
            for name, change in changes.items():
                with self.subTest(name):
                    copy = shutil.copytree(new, cluster.directory / name)
                    bundles = sorted(path for path in (copy / log / "tile/entries").rglob("*") if path.is_file())
                    rewrite_bundle(bundles[-1 if name == "truncation" else 0], change)
                    report = audit.verify_offline(copy, key)
                    self.assertEqual(report["ok"], name == "none", report)
            with self.subTest("deletion of a log"):
                copy = shutil.copytree(new, cluster.directory / "without-log")
                shutil.rmtree(copy / log)
                self.assert_fails(audit.verify_offline(copy, key))
            with self.subTest("rollback"):
                self.assert_verifies(audit.verify_offline(old, key))
                self.assert_fails(audit.verify_offline(old, key, "--checkpoint", saved))

    def test_tampering_with_an_archive_is_detected(self):
        with Cluster() as cluster:
            root = cluster.directory / "archive"
            start(cluster, audit.archive_config(root, interval="1s"))
            key, log, saved = audit.public_key(cluster), str(cluster.nodes[0]), cluster.directory / "checkpoint"
            archive = audit.archive_directory(cluster, root)
            audit.wait_for_archive(cluster)
            # Objects are never changed, so a copy is complete if the manifest is copied first.
            manifest = (archive / "manifest").read_bytes()
            old = shutil.copytree(archive, cluster.directory / "old", ignore=shutil.ignore_patterns("*#*"))
            (old / "manifest").write_bytes(manifest)
            audit.make_calls(cluster, 1200)
            cluster.cli("audit", "checkpoint", "--out", saved)
            audit.wait_for_archive(cluster)
            for node in cluster.nodes:
                node.process.stop()
            self.assert_verifies(audit.verify_offline(archive, key, "--checkpoint", saved))

            def edit(paths):
                content = bytearray(paths[0].read_bytes())
                content[len(content) // 2] ^= 1
                paths[0].write_bytes(content)

            def delete(paths):
                for path in paths:
                    path.unlink()

            def swap(paths):
                first, last = paths[0].read_bytes(), paths[-1].read_bytes()
                paths[0].write_bytes(last)
                paths[-1].write_bytes(first)

            # Objects can overlap after a restart, so these remove every object that has the chosen record.
            size = audit.archived_size(old, log)
            changes = {
                "edit": (edit, lambda first, end: True),
                "reordering": (swap, lambda first, end: True),
                "deletion": (delete, lambda first, end: first == 0),
                "truncation": (delete, lambda first, end: end > size),
            }
            for name, (change, selects) in changes.items():
                with self.subTest(name):
                    copy = shutil.copytree(archive, cluster.directory / name)
                    change([path for first, end, path in audit.segments(copy / log, "*.zst") if selects(first, end)])
                    self.assert_fails(audit.verify_offline(copy, key))
            with self.subTest("rollback"):
                self.assert_verifies(audit.verify_offline(old, key))
                self.assert_fails(audit.verify_offline(old, key, "--checkpoint", saved))

    def test_rollback_of_the_whole_cluster_is_detected(self):
        with Cluster() as cluster:
            start(cluster)
            saved = cluster.directory / "checkpoint"

            def with_nodes_stopped(change):
                for node in cluster.nodes:
                    node.process.kill()
                for node in cluster.nodes:
                    change(node.data, node.data.with_suffix(".copy"))
                for node in cluster.nodes:
                    node.start()
                wait_for("every node to be healthy", cluster.members)

            with_nodes_stopped(lambda data, copy: run("cp", "-a", data, copy))
            cluster.cli("key", "rotate", audit.KEY)
            cluster.cli("audit", "checkpoint", "--out", saved)
            self.assert_verifies(audit.verify(cluster, "--checkpoint", saved))
            with_nodes_stopped(lambda data, copy: shutil.rmtree(data) or copy.rename(data))
            # The logs grow past the checkpoint again, so their sizes alone do not reveal the rollback.
            for number in range(10):
                cluster.cli("key", "create", f"later-{number}")
            audit.make_calls(cluster, 1200)
            self.assert_verifies(audit.verify(cluster))
            self.assert_fails(audit.verify(cluster, "--checkpoint", saved))


class Loss(AuditTest):
    def test_records_survive_the_loss_of_a_disk_except_a_reported_tail(self):
        with Cluster() as cluster:
            start(cluster)
            victim = follower(cluster)
            marker = audit.mark(cluster, victim)
            # A search or a verification would make the nodes copy the log, so neither may run before the loss.
            time.sleep(MAX_TAIL_SECONDS)
            victim.process.kill()
            shutil.rmtree(victim.data)
            cluster.nodes.remove(victim)
            cluster.cli("cluster", "remove", victim, "--force")

            record = audit.find(cluster, marker)
            self.assertEqual(record["log"], str(victim))
            gaps = audit.verify(cluster)["gaps"]
            self.assertEqual([(gap["log"], gap["cause"]) for gap in gaps], [(str(victim), "unknown_tail")])
            self.assertGreater(gaps[0]["start"], record["index"])

    def test_records_of_a_removed_node_are_still_found(self):
        with Cluster() as cluster:
            start(cluster)
            victim = follower(cluster)
            marker = audit.mark(cluster, victim)
            cluster.nodes.remove(victim)
            cluster.cli("cluster", "remove", victim)
            victim.process.kill()
            shutil.rmtree(victim.data)
            # This node never saw the removed one.
            for node in (cluster.nodes[0], cluster.add_node()):
                self.assertEqual(wait_for("the record", lambda: audit.find(cluster, marker, node))["log"], str(victim))
            report = audit.verify(cluster)
            self.assert_verifies(report)
            self.assertEqual(report["gaps"], [])

    def test_node_whose_files_are_deleted_loses_nothing_and_restarts(self):
        with Cluster() as cluster:
            start(cluster)
            victim = follower(cluster)
            before = audit.mark(cluster, victim)
            directory = victim.data / "audit" / str(victim)
            for path in directory.glob("*.log"):
                path.unlink()
            after = wait_for("the node to serve", lambda: audit.mark(cluster, victim))
            victim.restart()
            for marker in (before, after):
                wait_for("the record", lambda: audit.find(cluster, marker, victim))
            self.assertEqual(wait_for("the logs to verify", lambda: verified(cluster))["gaps"], [])

    def test_node_fetches_an_old_file_that_was_moved_away(self):
        with Cluster() as cluster:
            start(cluster, '[audit]\nmax_size = "32MiB"\n')
            victim = follower(cluster)
            marker, directory = audit.mark(cluster, victim), victim.data / "audit" / str(victim)
            index = audit.find(cluster, marker)["index"]

            def compressed():
                return [path for first, end, path in audit.segments(directory, "*.zst") if first <= index < end]

            wait_for("a compressed file", lambda: audit.make_calls(cluster, 4000) and compressed(), timeout=600)
            # The file may still hold the only copy of its newest records.
            newer = audit.mark(cluster, victim)
            for node in cluster.nodes:
                wait_for(f"{node} to copy the log", lambda: audit.find(cluster, newer, node))
            victim.process.stop()
            compressed()[0].rename(cluster.directory / "moved")
            victim.restart()
            wait_for("the file to be fetched again", compressed)
            # The node searches the file only after it has synced and indexed it.
            self.assertEqual(wait_for("the record", lambda: audit.find(cluster, marker, victim))["index"], index)
            self.assertEqual(wait_for("the logs to verify", lambda: verified(cluster))["gaps"], [])


class Placement(AuditTest):
    def test_proof_is_available_again_when_a_node_returns_with_its_last_records(self):
        with Cluster() as cluster:
            start(cluster)
            victim = follower(cluster)
            others = [node for node in cluster.nodes if node is not victim]
            first, *_, last = [audit.mark(cluster, victim) for _ in range(4)]
            prove = ("audit", "prove", f"{victim}/{audit.find(cluster, first)['index']}")
            for node in others:
                audit.find(cluster, last, node)

            step("stop a node, and cut the last record from the copies of its log")
            for node in (victim, *others):
                node.process.kill()
            # The last node is a learner, which has no copy.
            for node in others[:-1]:
                segment = max((node.data / "audit" / str(victim)).glob("*.log"))
                os.truncate(segment, len(segment.read_bytes().rstrip(b"\0")) - 50)
            with concurrent.futures.ThreadPoolExecutor() as pool:
                list(pool.map(lambda node: node.restart(), others))
            with self.assertRaisesRegex(CommandFailed, "start it or remove it"):
                cluster.cli(*prove, node=others[0])

            step("start the node again")
            victim.restart()
            wait_for("the proof", lambda: cluster.cli(*prove, node=others[0]))

    def test_learner_keeps_only_its_own_log_and_answers_for_all_after_the_loss_of_disks(self):
        with Cluster() as cluster:
            start(cluster)
            lost_learner, learner = cluster.nodes[-1], cluster.add_node(learner=True)
            markers = {node: audit.mark(cluster, node) for node in cluster.nodes}

            def stored(node):
                return {path.name for path in (node.data / "audit").glob("node-*")}

            def assert_all_are_proven():
                for node, marker in markers.items():
                    record = wait_for(f"the record of {node}", lambda: audit.find(cluster, marker, learner))
                    self.assertEqual(record["log"], str(node))
                    cluster.cli("audit", "prove", f"{node}/{record['index']}", node=learner)

            step("search, prove, export and verify through a learner")
            assert_all_are_proven()
            export = cluster.directory / "export"
            cluster.cli("audit", "export", "--out", export, node=learner)
            self.assert_verifies(audit.verify_offline(export, audit.public_key(cluster)))
            self.assert_verifies(audit.verify(cluster))
            for node in (lost_learner, learner):
                wait_for(f"{node} to have only its own log", lambda: stored(node) == {str(node)})

            step("lose the disks of a learner and of a voter")
            victims = [lost_learner, follower(cluster)]
            # Until a lost node is removed, a proof needs its last records too. A search makes a voter copy them.
            for node in set(cluster.nodes) - {learner, *victims}:
                audit.find(cluster, markers[node], node)
            for victim in victims:
                victim.process.kill()
                shutil.rmtree(victim.data)
                cluster.nodes.remove(victim)
            assert_all_are_proven()

            step("remove them, so that the learner keeps the third copy")
            for victim in victims:
                cluster.cli("cluster", "remove", victim, "--force")
            wait_for("the learner to copy every log", lambda: stored(learner) == stored(cluster.leader()))
            assert_all_are_proven()

            step("add a voter, which takes over that copy")
            voter = cluster.add_node()
            wait_for("the learner to delete its copies", lambda: stored(learner) == {str(learner)})
            self.assertLessEqual({str(node) for node in markers}, stored(voter))
            assert_all_are_proven()
            report = audit.verify(cluster)
            self.assertEqual([log for log in report["logs"] if not log["verified"]], [])
            gaps = {(gap["log"], gap["cause"]) for gap in report["gaps"]}
            self.assertEqual(gaps, {(str(victim), "unknown_tail") for victim in victims})


class Tail(AuditTest):
    def test_tail_follows_every_node_and_resumes_from_its_cursor(self):
        with Cluster() as cluster:
            start(cluster)
            cursor, output = cluster.directory / "cursor", cluster.directory / "tail.log"
            command = [tools.chancery(), "audit", "tail", "--follow", "--cursor-file", cursor, "-o", "json"]

            def wait_for_records(markers):
                for marker in markers:
                    record = audit.find(cluster, marker)
                    wait_for(f"{record} in the output", lambda: (record["log"], record["index"]) in printed())

            def printed():
                lines = [line for line in output.read_text().splitlines(True) if line[0] + line[-2:] == "{}\n"]
                return {(record.get("log"), record.get("index")) for record in map(json.loads, lines)}

            tail = cluster.spawn("tail", command, env=cluster.cli_environment())
            wait_for("the cursor file", lambda: tail.assert_running() or cursor.exists())
            wait_for_records([audit.mark(cluster, node) for node in cluster.nodes])
            tail.stop()
            missed = [audit.mark(cluster, node) for node in cluster.nodes]
            # More records than a tail without a cursor would show.
            audit.make_calls(cluster, 1200)
            cluster.spawn("tail", command, env=cluster.cli_environment())
            wait_for_records(missed)


def verified(cluster):
    """The report of `audit verify` if it succeeds, and otherwise None."""
    report = audit.verify(cluster)
    return report if report["ok"] else None


def rewrite_bundle(path, change):
    """Applies `change` to the list of leaves in a C2SP entry bundle."""
    content, leaves = path.read_bytes(), []
    while content:
        end = 2 + int.from_bytes(content[:2], "big")
        leaves.append(content[2:end])
        content = content[end:]
    path.write_bytes(b"".join(len(leaf).to_bytes(2, "big") + leaf for leaf in change(leaves)))
