"""Destroys a site at a random moment under load. No ciphertext may be lost, and no revocation undone."""

import collections
import contextlib
import os
import random
import statistics
import time
import unittest

from harness import aws_tools, tools
from harness.process import CommandFailed, step, wait_for
from harness.sites import ROUND_TRIP, SITES, STORAGE, SiteCluster
from harness.traffic import ENCRYPTIONS, NEW_MATERIAL, REVOCATIONS, Traffic
from suites.copies import Copies  # noqa: F401 (unittest runs imported classes)
from suites.sites_histories import CarelessOperator, Mistakes  # noqa: F401 (unittest runs imported classes)
from suites.sites_retention import Contents, Retention  # noqa: F401 (unittest runs imported classes)
from suites.sites_stores import LimitedStores  # noqa: F401 (unittest runs imported classes)
from suites.sites_writes import (  # noqa: F401 (unittest runs imported classes)
    LaggingFollower,
    MissingDestination,
    SlowDestination,
)

SEED = int(os.environ.get("SITES_SEED") or random.randrange(1 << 32))
# The most rounds of each layout. Each has its different kinds of round first.
MAX_ROUNDS = int(os.environ.get("SITES_ROUNDS") or 100)
# A revocation waits for the lease of a lost node. The default of 30 s would only make the suite slower.
LEASE = "5s"
FIRST, SECOND = SITES[:2]

# For each kind of failure, the seconds until keys worked again and until revocations did, in each round.
outages = collections.defaultdict(list)


def setUpModule():
    step(f"SITES_SEED={SEED}")
    # Once the network exists, nothing can be downloaded.
    tools.seaweedfs()
    aws_tools.python()


def tearDownModule():
    print(f"\nSeconds until service returned, with a round trip of {ROUND_TRIP * 1000:.0f} ms and a lease of {LEASE}:")
    print(f"{'':40}{'rounds':>6}{'keys: median':>16}{'max':>6}{'revocations: median':>23}{'max':>6}")
    for failure, rounds in outages.items():
        keys, revocations = (f"{statistics.median(times):.1f}{max(times):6.1f}" for times in zip(*rounds))
        print(f"{failure:40}{len(rounds):6}{keys:>22}{revocations:>29}")
    print("With three sites, the target for keys is 10 s.", flush=True)


class SiteCase(unittest.TestCase):
    """One cluster goes through all rounds of a layout. To save time, its clients pause for most joins."""

    def setUp(self):
        self.random = random.Random(f"{SEED} {type(self).__name__}")

    def run_rounds(self, form, rounds):
        """Calls `form` with a cluster of one node, and then each of `rounds`."""
        rounds = rounds[:MAX_ROUNDS]
        with SiteCluster() as self.cluster:
            self.cluster.start()
            self.cluster.cli("cluster", "lease", "set", LEASE)
            self.cluster.cli("cluster", "mount", "create", "transit")
            form()
            with Traffic(self.cluster) as self.traffic:
                self._checked = 0, 0
                for number, one_round in enumerate(rounds, 1):
                    step(f"round {number} of {len(rounds)}")
                    self.wait_for_every_call()
                    one_round()
                self.wait_for_every_call()
                self.traffic.stop()
                step("check all rounds again")
                self._checked = 0, 0
                self.assert_nothing_lost()
        counts = {kind: len(calls) for kind, calls in self.traffic.acknowledged.items()}
        step(f"acknowledged: {counts}")
        for kinds, per_round in {ENCRYPTIONS: 30, NEW_MATERIAL: 20, REVOCATIONS: 5}.items():
            self.assertGreaterEqual(sum(counts[kind] for kind in kinds), per_round * len(rounds), f"too few of {kinds}")

    def wait_for_every_call(self):
        """Ensures that each failure puts recent key material and revocations of every kind at risk."""
        self.traffic.wait_for(NEW_MATERIAL + ENCRYPTIONS + REVOCATIONS, time.monotonic())

    def wait_for_random_moment(self):
        time.sleep(self.random.uniform(0, 2))
        self._failed_at = time.monotonic()

    def destroy(self, site):
        """Destroys a site at a random moment, and returns its nodes."""
        self.wait_for_random_moment()
        lost = self.cluster.destroy(site)
        # A call that began earlier may still get its response.
        self._failed_at = time.monotonic()
        step(f"destroyed {site}")
        return lost

    @contextlib.contextmanager
    def destination(self, is_down):
        """If `is_down`, makes the backup destination unreachable."""
        if is_down:
            step("the destination is down")
            self.cluster.network.disconnect(STORAGE)
            self.assert_service_without_destination()
        yield
        if is_down:
            # A destroyed site has no process that could use its link.
            self.cluster.network.reconnect(STORAGE)

    def assert_service_without_destination(self):
        """Another site protects new keys and revocations."""
        self.wait_for_every_call()

    def assert_service_returns(self, failure):
        """Records how long the clients waited since the failure."""
        keys = self.traffic.wait_for(NEW_MATERIAL + ENCRYPTIONS, self._failed_at)
        revocations = self.traffic.wait_for(REVOCATIONS, self._failed_at)
        step(f"keys work after {keys:.1f} s, and revocations after {revocations:.1f} s")
        outages[failure].append((keys, revocations))

    def assert_nothing_lost(self):
        """Checks what has been acknowledged since the previous check."""
        traffic = self.traffic
        ciphertexts, keys = traffic.ciphertexts[self._checked[0] :], traffic.disabled_keys[self._checked[1] :]
        self._checked = self._checked[0] + len(ciphertexts), self._checked[1] + len(keys)
        self.assertTrue(ciphertexts and keys, "there is nothing to check")
        problems = traffic.lost(ciphertexts) + traffic.undone(keys)
        if problems:
            self.fail(f"{len(problems)} losses with SITES_SEED={SEED}:\n" + "\n".join(problems[:20]))
        step(f"{len(ciphertexts)} ciphertexts decrypt, and {len(keys)} keys and every role stay revoked")

    def assert_not_quarantined(self):
        self.assertEqual(self.traffic.quarantined_namespaces(), [])


class OneSite(SiteCase):
    """Three voters in one site. The cluster is restored from the destination."""

    def test_restore_loses_nothing(self):
        rounds = [self.lose_the_site, lambda: self.lose_the_site(without_destination=True)]
        self.run_rounds(self.add_voters, 3 * rounds + [self.lose_the_site])

    def add_voters(self):
        for _ in range(2):
            self.cluster.join(self.cluster.nodes[0].site)

    def lose_the_site(self, without_destination=False):
        site = self.cluster.nodes[0].site
        with self.destination(is_down=without_destination):
            self.destroy(site)
        elsewhere = SECOND if site == FIRST else FIRST
        self.cluster.restore_in(elsewhere)
        self.assert_not_quarantined()
        self.assert_service_returns("one site: restore")
        self.assert_nothing_lost()
        with self.traffic.paused():
            self.add_voters()
        self.cluster.network.reconnect(site)

    def assert_service_without_destination(self):
        """Nothing can be protected, so only existing keys work."""
        failure = lambda: self.traffic.failures.get("native create")
        wait_for("a key to be refused", lambda: getattr(failure(), "reason", None) == "PROTECTION_PENDING")
        self.traffic.wait_for(ENCRYPTIONS, time.monotonic())


class TwoSites(SiteCase):
    """Three voters in the first site, and a learner in the second."""

    def test_promotion_and_failback_lose_nothing(self):
        splits = [lambda: self.split(SECOND, STORAGE), lambda: self.split(SECOND)]
        under_load = lambda: self.lose_first_site(fail_back_under_load=True)
        without_destination = lambda: self.lose_first_site(without_destination=True)
        rounds = [under_load, without_destination, *splits, self.lose_second_site]
        self.run_rounds(self.form, [*rounds, self.lose_first_site])

    def form(self):
        """Creates the layout, or returns to it."""
        while sum(node.site == FIRST for node in self.cluster.nodes) < 3:
            self.cluster.join(FIRST)
        for promoted in [node for node in self.cluster.nodes if node.site == SECOND]:
            self.cluster.remove(promoted)
        self.cluster.join(SECOND, learner=True)

    def lose_first_site(self, without_destination=False, fail_back_under_load=False):
        with self.destination(is_down=without_destination):
            self.destroy(FIRST)
            if without_destination:
                # The learner cannot know that the destination protected nothing that it lacks.
                with self.assertRaisesRegex(CommandFailed, "may have changes that this node lacks"):
                    self.cluster.promote(*self.cluster.nodes)
                self._failed_at = time.monotonic()
        self.cluster.promote(*self.cluster.nodes)
        self.cluster.published = self.cluster.nodes[:]
        self.assert_not_quarantined()
        self.assert_service_returns("two sites: promote the second")
        self.assert_nothing_lost()
        self.fail_back(fail_back_under_load)

    def lose_second_site(self):
        (learner,) = self.destroy(SECOND)
        self.assert_service_returns("two sites: lose the second")
        self.cluster.remove(learner)
        self.assert_nothing_lost()
        self.cluster.network.reconnect(SECOND)
        with self.traffic.paused():
            self.form()

    def split(self, *unreachable):
        """The second site is promoted while the first still runs, and clients call both."""
        cluster = self.cluster
        self.wait_for_random_moment()
        cluster.network.disconnect(FIRST, *unreachable)
        step(f"{FIRST} cannot reach {' or '.join(unreachable)}")
        # If the first site still has the destination, this adds keys that the learner lacks.
        self.traffic.wait_for(ENCRYPTIONS if STORAGE in unreachable else NEW_MATERIAL, time.monotonic())
        superseded = cluster.abandon(FIRST)
        if STORAGE not in unreachable:
            with self.assertRaisesRegex(CommandFailed, "still running"):
                cluster.promote(*cluster.nodes)
        cluster.promote(*cluster.nodes, "--force")
        # A change that is sent to the first site can wait for seconds, so most calls go to the promoted node.
        cluster.published = superseded + 9 * cluster.nodes
        self.traffic.wait_for(NEW_MATERIAL + REVOCATIONS, time.monotonic())

        step("the old nodes halt, and halt again if they are restarted")
        cluster.network.reconnect(FIRST)
        for node in superseded:
            self.assert_exits_with_error(node)
            self.assertTrue((node.data / "halted.json").exists(), f"{node} exited for another reason")
        superseded[0].start()
        self.assert_exits_with_error(superseded[0])
        cluster.published = cluster.nodes[:]
        self.assert_not_quarantined()
        self.assert_nothing_lost()
        self.fail_back()

    def fail_back(self, under_load=False):
        step("fail back")
        self.cluster.network.reconnect(FIRST)
        with contextlib.nullcontext() if under_load else self.traffic.paused():
            self.form()

    def assert_exits_with_error(self, node):
        wait_for(f"{node} to exit", lambda: node.process.child.poll() is not None)
        self.assertGreater(node.process.child.returncode, 0)


class ThreeSites(SiteCase):
    """A voter in each of three sites. Service returns without an operator."""

    def test_failover_loses_nothing(self):
        leader = lambda: self.cluster.leader().site
        follower = lambda: self.random.choice([site for site in SITES if site != leader()])
        rounds = [
            lambda: self.lose(leader(), "the leader"),
            lambda: self.lose(leader(), "the leader", without_destination=True),
            lambda: self.lose(follower(), "a follower"),
            lambda: self.lose(leader(), "the leader"),
        ]
        self.run_rounds(lambda: [self.cluster.join(site) for site in SITES[1:]], 2 * rounds)

    def lose(self, site, role, without_destination=False):
        with self.destination(is_down=without_destination):
            (lost,) = self.destroy(site)
            self.assert_service_returns(f"three sites: {role}{', no destination' if without_destination else ''}")
        self.cluster.published = self.cluster.nodes[:]
        self.assert_not_quarantined()
        self.assert_nothing_lost()
        self.cluster.network.reconnect(site)
        with self.traffic.paused():
            self.cluster.join(site, replaces=lost)
