"""Makes an operator's mistakes with copies, clones and restores beside production, and follows the printed advice."""

import os
import random
import shutil
import signal
import unittest

from harness import tools
from harness.cluster import Cluster, Node
from harness.process import CommandFailed, run, step, wait_for

SEED = int(os.environ.get("SITES_SEED") or random.randrange(1 << 32))
# The number of random mistakes.
MISTAKES = int(os.environ.get("SITES_MISTAKES") or 25)
PLAINTEXT = "a salary"
# A cluster takes its log back five minutes after a restore that is never started.
CLAIM_TIMEOUT = 6 * 60


class Production(unittest.TestCase):
    """Production is one node with a directory as its destination. The other nodes are copies of it."""

    def setUp(self):
        self.cluster = cluster = Cluster()
        self.addCleanup(lambda: cluster.__exit__(None, self._failure, None))
        self._failure = "the test failed"
        self.own_settings = cluster.backup_config()
        cluster.config = self.own_settings
        self.pin = ["--cluster-key", cluster.init()["cluster_key_hash"]]
        (self.production,) = cluster.nodes
        # Each node has settings of its own.
        cluster.config, self.production.config = "", self.own_settings
        self.ciphertexts, self.disabled, self._names = [], [], 0
        self.work()

    def name(self, prefix):
        self._names += 1
        return f"{prefix}-{self._names}"

    def work(self):
        """Encrypts with a new key in production, and disables another."""
        used, spare = self.name("payroll"), self.name("spare")
        for key in (used, spare):
            self.cluster.cli("key", "create", key)
        self.ciphertexts.append(self.cluster.cli("encrypt", used, "--armor", input=PLAINTEXT))
        self.cluster.cli("key", "disable", spare)
        self.disabled.append(spare)

    def assert_serving(self):
        for ciphertext in self.ciphertexts:
            self.assertEqual(self.cluster.cli("decrypt", input=ciphertext), PLAINTEXT)
        for key in self.disabled:
            self.assertRaisesRegex(CommandFailed, "KEY_DISABLED", self.cluster.cli, "encrypt", key, input=PLAINTEXT)

    def finish(self):
        """Checks that production has lost nothing, and that a restore would not either."""
        self.work()
        self.assert_serving()
        drill = ["backup", "drill", "--backup", self.cluster.backups, "--backup-key", self.cluster.backup_key]
        self.assertGreaterEqual(self.cluster.json(*drill)["key_count"], len(self.ciphertexts) + len(self.disabled))
        self._failure = None

    def copy_destination(self):
        """Returns a copy of production's destination, and the settings that name it."""
        copy = self.cluster.directory / self.name("copy")
        shutil.copytree(self.cluster.backups, copy, ignore=shutil.ignore_patterns(".*", "*-partial"))
        return copy, self.own_settings.replace(str(self.cluster.backups), str(copy))

    def use_empty_destination(self):
        """Creates a new destination for production, and returns the settings that name it."""
        old, self.cluster.backups = self.cluster.backups, self.cluster.directory / self.name("backups")
        self.cluster.backups.mkdir()
        self.own_settings = self.own_settings.replace(str(old), str(self.cluster.backups))
        return self.own_settings

    def new_node(self, settings):
        self._names += 1
        node = Node(self.cluster, 100 + self._names, self.cluster.directory)
        node.config = settings
        return node

    def restore(self, source, settings, *flags, clock_offset=None):
        """Restores on a new host, whose operator has no credentials. Returns the node, which is not started."""
        node = self.new_node(settings)
        env = {"CHANCERY_CREDENTIALS": self.cluster.directory / "none"}
        if clock_offset:
            env |= tools.faketime_environment(self.cluster.write("offset", f"{clock_offset:+}"))
        source = ["--backup", source, "--backup-key", self.cluster.backup_key, *self.pin]
        run(tools.chancery(), "backup", "restore", *source, *flags, *node.flags(), env=env)
        return node

    def clone(self, settings):
        """Copies production's disk, as a snapshot of the running machine would."""
        node = self.new_node(settings)
        if self.is_running(self.production):
            self.production.process.child.send_signal(signal.SIGSTOP)
        run("cp", "--archive", self.production.data, node.data)
        if self.is_running(self.production):
            self.production.process.child.send_signal(signal.SIGCONT)
        return node

    def recover(self, node, *flags):
        settings = ["--data-dir", node.data, "--config", self.cluster.write(f"{node}.toml", node.config)]
        return self.cluster.cli("cluster", "recover", *settings, "--backup-key", self.cluster.backup_key, *flags)

    def lose_quorum(self):
        """Adds a second voter, loses it, and stops production."""
        self.cluster.config = self.own_settings
        lost = self.cluster.add_node()
        self.cluster.config = ""
        lost.process.kill()
        self.cluster.nodes.remove(lost)
        self.production.process.stop()

    @staticmethod
    def is_running(node):
        return node.process is not None and node.process.child.poll() is None

    def start(self, node, settings):
        """Starts or restarts a node, and returns whether it `writes` to its destination, `refrains` or has `halted`."""
        if node.process:
            node.process.stop()
        node.config = settings
        node.start()

        def outcome():
            if not self.is_running(node):
                self.assertTrue((node.data / "halted.json").exists(), f"{node} exited for another reason")
                return "halted"
            if node.metric("backup_destination_failing"):
                return "refrains"
            return "writes" if node.metric("backup_segments_total") else None

        return wait_for(f"{node} to look at its destination", outcome)


class Mistakes(Production):
    def test_staging_with_productions_destination_writes_nothing(self):
        copy, copy_settings = self.copy_destination()
        with self.assertRaisesRegex(CommandFailed, "backup copy"):
            self.restore(copy, copy_settings)
        staging = self.restore(copy, copy_settings, "--force")
        self.assertEqual(self.start(staging, copy_settings), "writes")
        self.work()
        self.assertEqual(self.start(staging, self.own_settings), "refrains")
        self.work()
        self.assertFalse(self.production.metric("backup_destination_failing"))

        step("production is given staging's destination")
        self.assertEqual(self.start(self.production, copy_settings), "refrains")
        self.assert_serving()
        self.assertEqual(self.start(self.production, self.own_settings), "writes")

        step("production loses its quorum, and a recovery with staging's destination is refused")
        self.lose_quorum()
        self.production.config = copy_settings
        refusal = r"(?s)missing key: \S+ KeyService.CreateKey \S+payroll.*another history"
        self.assertRaisesRegex(CommandFailed, refusal, self.recover, self.production, "--force", "--accept-loss")
        self.production.config = self.own_settings
        self.recover(self.production)
        self.assertEqual(self.start(self.production, self.own_settings), "writes")
        self.finish()

    def test_restore_with_a_fast_clock_is_refused(self):
        copy, _ = self.copy_destination()
        with self.assertRaisesRegex(CommandFailed, "still running"):
            self.restore(copy, self.own_settings, clock_offset=90)
        self.finish()

    def test_production_takes_its_log_back_from_an_abandoned_restore(self):
        abandoned = self.restore(self.cluster.backups, self.own_settings, "--force")
        wait_for("production to see the marker", lambda: self.production.metric("backup_destination_failing"))
        self.assert_serving()
        is_back = lambda: not self.production.metric("backup_destination_failing")
        wait_for("production to continue its log", is_back, timeout=CLAIM_TIMEOUT)
        self.assertEqual(self.start(abandoned, self.own_settings), "halted")
        self.finish()

    def test_clone_of_a_running_node_halts(self):
        self.assertEqual(self.start(self.clone(self.own_settings), self.own_settings), "halted")
        self.assertFalse(self.production.metric("backup_destination_failing"))
        self.finish()

    def test_rehearsal_that_overwrites_the_destination_undoes_no_revocation(self):
        self.production.process.stop()
        copy, copy_settings = self.copy_destination()
        self.enable_key_in(self.restore(copy, copy_settings, "--force"), copy_settings)
        shutil.copytree(copy, self.cluster.backups, dirs_exist_ok=True)
        self.keep_own_history()

    def test_clone_that_runs_while_production_is_stopped_undoes_no_revocation(self):
        self.production.process.stop()
        self.enable_key_in(self.clone(self.own_settings), self.own_settings)
        self.keep_own_history()

    def enable_key_in(self, other, settings):
        self.assertEqual(self.start(other, settings), "writes")
        shutil.copytree(self.cluster.directory / "root", self.cluster.directory / "other")
        self.cluster.cli("key", "enable", self.disabled[0], credentials="other", node=other)
        other.process.stop()

    def keep_own_history(self):
        self.assertEqual(self.start(self.production, self.own_settings), "halted")
        self.assertRaisesRegex(CommandFailed, r"(?s)EnableKey.*an empty one", self.recover, self.production)

        step("production keeps its own history")
        self.production.config = self.use_empty_destination()
        self.assertRaisesRegex(CommandFailed, "--accept-loss", self.recover, self.production)
        self.recover(self.production, "--accept-loss")
        self.assertEqual(self.start(self.production, self.own_settings), "writes")
        self.cluster.cli("namespace", "release", "default")
        self.finish()

    def test_recovery_lists_a_revocation_that_was_never_protected(self):
        cluster, node = self.cluster, self.production
        cluster.cli("key", "create", "leaked")
        snapshot = self.clone(self.own_settings).data
        self.work()
        node.process.kill()
        shutil.rmtree(node.data)
        snapshot.rename(node.data)
        away = cluster.backups.rename(cluster.directory / "away")
        self.assertEqual(self.start(node, self.own_settings), "refrains")
        with self.assertRaisesRegex(CommandFailed, "PROTECTION_PENDING"):
            cluster.cli("key", "disable", "leaked", "--timeout", "10s")
        away.rename(cluster.backups)
        wait_for("the node to halt", lambda: not self.is_running(node))
        cluster.backups.rename(away)
        cluster.backups.mkdir()
        self.assertRaisesRegex(CommandFailed, "check that the destination is mounted", self.recover, node)
        away.rename(cluster.backups)
        with self.assertRaisesRegex(CommandFailed, r"(?s)KeyService.DisableKey \S+leaked.*--accept-loss"):
            self.recover(node)
        self.assertNotIn("nothing needs to be repeated", self.recover(node, "--accept-loss"))
        self.assertEqual(self.start(node, self.own_settings), "writes")
        self.finish()


class CarelessOperator(Production):
    """Never passes --force for production's destination, which would be an intended takeover."""

    def test_random_mistakes_lose_nothing(self):
        step(f"SITES_SEED={SEED}")
        self.random = random.Random(SEED)
        self.copies, self.others = [self.copy_destination()], []
        mistakes = [self.copy_again, self.restore_anywhere, self.clone_disk, self.start_other, self.start_other]
        mistakes += [self.recover_other, self.misconfigure_production, self.stop_production_meanwhile]
        for number in range(1, MISTAKES + 1):
            mistake = self.random.choice(mistakes)
            step(f"mistake {number} of {MISTAKES}: {mistake.__name__}")
            mistake()
            self.production.process.assert_running()
            self.work()
        for other in filter(self.is_running, self.others):
            other.process.stop()
        self.finish()

    def any_settings(self):
        return self.random.choice([self.own_settings, self.random.choice(self.copies)[1]])

    def add_other(self, node):
        """Keeps at most two other nodes."""
        self.others.append(node)
        if len(self.others) > 2 and (oldest := self.others.pop(0)).process:
            oldest.process.stop()

    def copy_again(self):
        self.copies.append(self.copy_destination())

    def clone_disk(self):
        self.add_other(self.clone(self.any_settings()))

    def restore_anywhere(self):
        source = self.random.choice([self.cluster.backups, self.random.choice(self.copies)[0]])
        settings, offset = self.any_settings(), self.random.choice([None, 90, -90, 3000])
        flags = [] if settings == self.own_settings else ["--force", "--accept-loss"]
        try:
            self.add_other(self.restore(source, settings, *flags, clock_offset=offset))
        except CommandFailed as refusal:
            self.assertIn("Nothing was changed", str(refusal))

    def start_other(self):
        if self.others:
            step(f"it {self.start(self.random.choice(self.others), self.any_settings())}")

    def recover_other(self):
        """A halted clone's message names this command."""
        if not self.others:
            return
        node = self.random.choice(self.others)
        if node.process:
            node.process.stop()
        node.config = self.any_settings()
        try:
            self.recover(node, "--accept-loss")
        except CommandFailed as refusal:
            # A single node that has not halted is its own quorum.
            self.assertRegex(str(refusal), "Nothing was changed|has not lost its quorum")

    def misconfigure_production(self):
        """Production starts with the destination of another node that has written there."""
        other = self.restore(*(copy := self.copy_destination()), "--force")
        self.start(other, copy[1])
        self.add_other(other)
        self.assertIn(self.start(self.production, copy[1]), ["refrains", "halted"])
        self.bring_production_back()

    def stop_production_meanwhile(self):
        """Another node starts, and perhaps takes the log, while production is stopped."""
        self.production.process.stop()
        self.random.choice([self.clone_disk, lambda: None])()
        self.start_other()
        self.bring_production_back()

    def bring_production_back(self):
        """Does what production's messages say: corrects its destination, and then stops the other cluster."""
        outcome = self.start(self.production, self.own_settings)
        if outcome == "writes":
            return
        for other in filter(self.is_running, self.others):
            other.process.stop()
        if outcome == "halted":
            self.assertIn("chancery cluster recover", (self.production.data / "halted.json").read_text())
            try:
                self.recover(self.production)
            except CommandFailed as refusal:
                self.assertIn("if that cluster was the real successor, pass --accept-loss", str(refusal))
                self.recover(self.production, "--accept-loss")
        else:
            self.assertIn("give this cluster an empty one", self.production.process.log.read_text())
            self.use_empty_destination()
            self.cluster.cli("backup", "create", "--out", self.cluster.backups / "first.chybackup")
        self.assertEqual(self.start(self.production, self.own_settings), "writes")
