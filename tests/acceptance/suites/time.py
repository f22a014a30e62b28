"""Wrong clocks, pauses and long downtimes, as docs/spec/time.md specifies them.

Each row of `CASES` is a test with its own cluster. No case runs a command to repair time: once the clocks are right,
every API must work within a minute. Each then skips a day, and a few skip nine, in which the authorities rotate.
"""

import contextlib
import os
import re
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime, timezone
from enum import Enum, auto

from harness import tools
from harness.clocks import ADMINS, AGENT, KEY, NODES, WORKSTATION, ClockCluster, eventually
from harness.cluster import DAY
from harness.process import CommandFailed, run, step

MINUTE = 60
HOUR = 60 * MINUTE
YEAR = 365 * DAY
# How long applications may fail after the clocks are corrected.
RECOVERY_MAX = MINUTE
# How far a time may be from the expected one. The cluster ignores 5 seconds, and the machine may be busy.
TOLERANCE = 15
# How long a cluster is stopped or paused.
DOWNTIME = 2 * HOUR
# The default minimum of a namespace.
WAITING_PERIOD = DAY
# The lifetime of a token whose end a test waits for.
SHORT_TTL = 10
# As an error, this sets a clock to 1970, where a machine without a battery starts.
UNSET = "unset"

EVERYTHING = (*NODES, AGENT, WORKSTATION)
MAJORITY = NODES[:2]
# Stands for the node that leads when the error begins.
LEADER = ("leader",)

# Each list, and how far ahead a deadline in it may be.
LISTS = {
    "agent list": YEAR,
    "auth approval list": DAY,
    "auth login-role list": 0,
    "auth operator list": YEAR,
    "auth token list": YEAR,
    "ca status": 7 * DAY,
    "cluster status": YEAR,
    "cluster token list": HOUR,
    "entry list": 0,
    "key list": 2 * WAITING_PERIOD,
    f"key describe {KEY}": DAY,
    f"key versions {KEY}": 0,
    "namespace list": 0,
    "security finding list --all": 0,
}
DEADLINES = re.compile(r"(expire_time|next_rotation_time|scheduled_destroy_time|rotation_forecast\.time)$")


class Onset(Enum):
    """How the clocks become wrong."""

    # They are set while the processes run.
    STEP = auto()
    # They gain or lose half a second each second, which is a thousand times as fast as a bad crystal.
    DRIFT = auto()
    # The processes are stopped, and start with them.
    START = auto()
    # The processes are paused, and resume with them.
    RESUME = auto()


@dataclass
class WrongClocks:
    """The clocks of `processes` are wrong by `error` seconds, and are then corrected."""

    processes: tuple
    error: int | str
    onset: Onset = Onset.STEP
    # The error lasts this much longer than the test waits.
    lasts: int = 0
    # The nodes restart one at a time during the error.
    rolling_restart: bool = False
    days: int = 1
    size: int = len(NODES)

    def run(self, test):
        cluster = test.cluster
        processes = (str(cluster.leader()),) if self.processes == LEADER else self.processes
        wrong = [node for node in cluster.nodes if str(node) in processes]
        is_majority = 2 * len(wrong) > self.size

        test.step(f"the clocks of {', '.join(processes)} become wrong")
        self.begin(test, processes, is_majority)
        if is_majority and self.error != UNSET:
            self.while_the_cluster_follows(test, wrong)
        elif wrong:
            test.check_steps_aside(wrong)
        else:
            self.while_a_client_is_wrong(test)
        test.check_agent_hands_out_nothing_expired()

        test.step("correct the clocks")
        test.clocks.set_errors(dict.fromkeys(processes, 0))
        test.check_recovers()
        test.check_baselines_are_kept()
        test.skip_days(self.days)

    def begin(self, test, processes, is_majority):
        cluster, clocks = test.cluster, test.clocks

        def set_errors(downtime):
            # No time can be skipped while a majority is running.
            clocks.skip(downtime if is_majority else 0)
            clocks.set_errors(dict.fromkeys(processes, MINUTE - clocks.now() if self.error == UNSET else self.error))

        match self.onset:
            case Onset.STEP:
                set_errors(0)
            case Onset.DRIFT:
                clocks.drift(dict.fromkeys(processes, self.error), seconds=2 * abs(self.error))
            case Onset.START:
                cluster.stop(processes)
                set_errors(DOWNTIME)
                cluster.start(processes)
            case Onset.RESUME:
                with cluster.paused(processes):
                    set_errors(DOWNTIME)
                    if others := [node for node in cluster.nodes if str(node) not in processes]:
                        eventually("another leader", lambda: check_in(1, [n.metric("raft_leader") for n in others]))

    def while_the_cluster_follows(self, test, wrong):
        cluster = test.cluster
        test.has_been_ahead = self.error > 0
        test.wait_for_time(wrong, self.error)
        for node in cluster.nodes:
            if node not in wrong:
                test.check_is_unready(node)
            elif self.rolling_restart:
                node.restart()
        if self.lasts:
            test.clocks.skip(self.lasts)
            test.wait_for_time(wrong, self.error)
        if self.error > YEAR:
            eventually("`agent health` to fail", lambda: error_of(cluster.agent_health))
            return test.check_admins_are_rejected()
        if AGENT not in self.processes:
            test.check_agent_names_the_clock()
            if 0 < self.error < HOUR:
                test.check_agent_keeps_its_good_svid()
        test.make_changes(self.error)
        test.check_destructions_are_not_early(self.error)

    def while_a_client_is_wrong(self, test):
        cluster = test.cluster
        for node in cluster.nodes:
            check_ready(node)
            cluster.use_vault_api(node)
        if AGENT in self.processes:
            test.check_agent_names_the_clock()
        if AGENT in self.processes and self.error > 0:
            # By its clock, every SVID has expired.
            error_of(cluster.fetch_svid)
            error_of(cluster.fetch_jwt)
        else:
            eventually("the agent to serve", cluster.use_svid)
        test.make_changes()


class NoMajority:
    """No two clocks agree, so the cluster keeps its time, and the node that agrees with it serves."""

    size = len(NODES)

    def run(self, test):
        test.clocks.set_errors({NODES[0]: 20 * DAY, NODES[1]: -20 * DAY})
        test.check_steps_aside(test.cluster.nodes[:2])
        test.step("correct the clocks")
        test.clocks.set_errors(dict.fromkeys(NODES, 0))
        test.check_recovers()
        test.skip_days(1)


@dataclass
class Pause:
    """The nodes and the agent are paused for `seconds`, and resume with correct clocks."""

    seconds: int
    # How much of the pause the monotonic clocks count. The test really waits for so long.
    counted: int = 0
    times: int = 1
    size: int = len(NODES)

    def run(self, test):
        for _ in range(self.times):
            test.step("pause")
            with test.cluster.paused(EVERYTHING):
                time.sleep(self.counted)
                test.clocks.skip(self.seconds - self.counted)
            test.check_recovers()
        test.skip_days(1)


@dataclass
class Downtime:
    """The nodes and the agent are stopped for `seconds`, and start with correct clocks."""

    seconds: int
    days: int = 1
    size: int = len(NODES)

    def run(self, test):
        cluster = test.cluster
        cluster.stop(EVERYTHING)
        test.clocks.skip(self.seconds)
        test.step("start after the downtime")
        cluster.start(EVERYTHING)
        if self.seconds > YEAR:
            test.wait_for_time(cluster.nodes)
            test.check_admins_are_rejected()
            test.replace_expired_credentials()
        test.check_recovers()
        test.skip_days(self.days)


class CreepingRestarts:
    """A node restarts 25 times, each time with its clock 59 minutes further ahead. That exceeds the waiting period."""

    size = 1

    def run(self, test):
        cluster = test.cluster
        test.has_been_ahead = True
        for restart in range(1, 26):
            error = restart * 59 * MINUTE
            cluster.stop(NODES)
            test.clocks.set_errors(dict.fromkeys(NODES, error))
            cluster.start(NODES)
            test.wait_for_time(cluster.nodes, error)
        test.make_changes(error)
        test.check_destructions_are_not_early(error)
        test.step("correct the clock")
        test.clocks.set_errors(dict.fromkeys(NODES, 0))
        test.check_recovers()
        test.skip_days(1)


class Destruction:
    """Keys are destroyed once the cluster has run for their waiting period, whatever the clocks say."""

    size = 1
    PERIOD = 30

    def run(self, test):
        cluster, clocks = test.cluster, test.clocks
        cluster.cli("namespace", "update", "default", "--min-waiting-period", f"{self.PERIOD}s")

        test.step("neither clocks that are ahead nor downtime shorten a waiting period")
        scheduled = test.schedule_destruction("before", self.PERIOD)
        cluster.stop(NODES)
        time.sleep(stopped := self.PERIOD / 2)
        clocks.set_errors(dict.fromkeys(EVERYTHING, 200 * DAY))
        cluster.start(NODES)
        check_less(self.PERIOD, self.wait_for_destruction(cluster, "before") - scheduled - stopped)

        test.step("a waiting period that began while the clocks were ahead ends after their correction")
        scheduled = test.schedule_destruction("during", self.PERIOD)
        clocks.set_errors(dict.fromkeys(EVERYTHING, 0))
        check_less(self.PERIOD, self.wait_for_destruction(cluster, "during") - scheduled)
        test.check_destructions_are_not_early()

    @staticmethod
    def wait_for_destruction(cluster, key):
        eventually(f"the destruction of {key}", lambda: check_in("destroy_time", cluster.json("key", "describe", key)))
        return time.monotonic()


# One node costs a third of the CPU time, so cases that only vary the size of an error, or a client's clock, have one.
CASES = {
    "all_200_days_ahead_for_26_hours": WrongClocks(EVERYTHING, 200 * DAY, lasts=26 * HOUR, days=9),
    "all_200_days_behind_for_26_hours": WrongClocks(EVERYTHING, -200 * DAY, lasts=26 * HOUR, days=9),
    "all_366_days_ahead": WrongClocks(EVERYTHING, 366 * DAY),
    "all_366_days_behind": WrongClocks(EVERYTHING, -366 * DAY, size=1),
    "all_start_200_days_ahead_for_26_hours": WrongClocks(EVERYTHING, 200 * DAY, Onset.START, lasts=26 * HOUR),
    "all_start_200_days_behind_for_26_hours": WrongClocks(EVERYTHING, -200 * DAY, Onset.START, 26 * HOUR, size=1),
    "all_start_364_days_ahead": WrongClocks(EVERYTHING, 364 * DAY, Onset.START, size=1),
    "all_start_366_days_ahead": WrongClocks(EVERYTHING, 366 * DAY, Onset.START),
    "all_start_366_days_behind": WrongClocks(EVERYTHING, -366 * DAY, Onset.START, size=1),
    "all_start_11_years_ahead": WrongClocks(EVERYTHING, 11 * YEAR, Onset.START, size=1),
    "all_start_in_1970": WrongClocks(EVERYTHING, UNSET, Onset.START),
    "all_start_15_minutes_ahead": WrongClocks(EVERYTHING, 15 * MINUTE, Onset.START),
    "drift_of_all_ahead": WrongClocks(EVERYTHING, 40, Onset.DRIFT),
    "drift_of_all_behind": WrongClocks(EVERYTHING, -40, Onset.DRIFT, size=1),
    "drift_of_the_leader": WrongClocks(LEADER, 40, Onset.DRIFT),
    "pause_of_2_hours": Pause(DOWNTIME),
    "pause_that_monotonic_clocks_count": Pause(DOWNTIME, counted=35),
    "pause_that_stops_wall_clocks_too": WrongClocks(EVERYTHING, -DOWNTIME, Onset.RESUME),
    "pause_of_the_leader": WrongClocks(LEADER, -DOWNTIME, Onset.RESUME),
    "pause_of_a_laptop_every_night": Pause(14 * HOUR, times=3, size=1),
    "leader_2_hours_ahead": WrongClocks(LEADER, 2 * HOUR),
    "leader_2_hours_behind": WrongClocks(LEADER, -2 * HOUR),
    "leader_366_days_ahead": WrongClocks(LEADER, 366 * DAY),
    "leader_366_days_behind": WrongClocks(LEADER, -366 * DAY),
    "leader_starts_366_days_ahead": WrongClocks(LEADER, 366 * DAY, Onset.START),
    "leader_starts_366_days_behind": WrongClocks(LEADER, -366 * DAY, Onset.START),
    "majority_45_minutes_ahead": WrongClocks(MAJORITY, 45 * MINUTE),
    "majority_200_days_ahead": WrongClocks(MAJORITY, 200 * DAY),
    "majority_200_days_behind": WrongClocks(MAJORITY, -200 * DAY),
    "no_majority": NoMajority(),
    "rolling_restart_200_days_ahead": WrongClocks(NODES, 200 * DAY, rolling_restart=True),
    "rolling_restart_200_days_behind": WrongClocks(NODES, -200 * DAY, rolling_restart=True),
    "agent_366_days_ahead": WrongClocks((AGENT,), 366 * DAY, size=1),
    "agent_starts_366_days_behind": WrongClocks((AGENT,), -366 * DAY, Onset.START, size=1),
    "workstation_366_days_ahead": WrongClocks((WORKSTATION,), 366 * DAY, size=1),
    "workstation_366_days_behind": WrongClocks((WORKSTATION,), -366 * DAY, size=1),
    "downtime_of_45_days": Downtime(45 * DAY, days=9),
    "downtime_of_400_days": Downtime(400 * DAY),
    "downtime_of_11_years": Downtime(11 * YEAR, size=1),
    "destruction_after_its_waiting_period": Destruction(),
    "destruction_despite_25_restarts": CreepingRestarts(),
}


class Scenario:
    """The steps and checks of one case, and what they must remember."""

    def __init__(self, name, cluster):
        self.name, self.cluster, self.clocks = name, cluster, cluster.clocks
        # The true times from which each access token may be refused, and from which it must be.
        self.tokens = {}
        self.short_tokens = []
        # The monotonic time at which each key's waiting period began.
        self.destructions = {}
        # Whether the cluster has recorded events with dates in the future.
        self.has_been_ahead = False
        self.step(f"form a cluster in {cluster.directory}")
        cluster.form()
        self.schedule_destruction("doomed")
        self.create_token(HOUR)
        self.create_token(12 * HOUR)
        cluster.use_every_api(cluster.nodes[:1])

    def step(self, description):
        step(f"{self.name}: {description}")

    def create_token(self, ttl, error=0):
        """Creates a token while the cluster's time is wrong by `error`. If that is negative, the token ends early.

        If it is positive, the token ends by running time. Skipped time does not count toward that.
        """
        before = self.clocks.now()
        token = self.cluster.json("auth", "token", "create", "--ttl", f"{ttl}s")["token"]
        self.tokens[token] = (before + ttl + min(error, 0), self.clocks.now() + ttl + max(error, 0))
        return token

    def schedule_destruction(self, key, period=WAITING_PERIOD):
        """Returns a monotonic time that is not after the start of the waiting period."""
        self.cluster.cli("key", "create", key, "--waiting-period", f"{period}s")
        self.cluster.cli("key", "disable", key)
        scheduled = time.monotonic()
        self.cluster.cli("key", "destroy", key)
        if period == WAITING_PERIOD:
            self.destructions[key] = scheduled
        return scheduled

    def make_changes(self, error=0):
        """Makes changes that store a time, one of them with an approval, while the cluster is wrong by `error`."""
        eventually("an admin to be accepted", lambda: self.cluster.cli("auth", "whoami"))
        self.schedule_destruction(f"doomed-{len(self.destructions)}")
        self.cluster.cli("key", "rotate", KEY)
        self.create_token(HOUR, error)
        if error:
            self.short_tokens.append(self.create_token(SHORT_TTL, error))

    def replace_expired_credentials(self):
        """Recovers both admins in one run, and replaces what could not be renewed while the cluster was stopped."""
        cluster = self.cluster
        recover = ["auth", "operator", "recover", "rescue", "--dangerous-unencrypted-key"]
        cluster.as_seal_holder(*recover, credentials="rescue")
        for name in ADMINS:
            public_key = run("openssl", "pkey", "-pubout", "-in", cluster.directory / name / "operator.key")
            cluster.cli("auth", "operator", "enroll", name, input=public_key, credentials="rescue")
        cluster.create_vault_secrets()
        cluster.stop([AGENT])
        cluster.add_agent(AGENT)

    def wait_for_time(self, nodes, error=0, retry=eventually):
        """Waits until these nodes are ready, and the cluster's time is wrong by `error`."""

        def check(node):
            check_ready(node)
            before = self.clocks.now() + error
            check_between(before, node.metric("time_seconds"), self.clocks.now() + error)
            check_between(0, node.metric("clock_skew_seconds"), 0)

        for node in nodes:
            retry(f"{node} to be ready, and wrong by {error} s", lambda: check(node))

    def check_is_unready(self, node):
        eventually(f"/readyz of {node} to name the clock", lambda: check_in("clock", node.readiness()))
        assert not node.is_ready()
        check_equal(node.metric("ready"), 0)

    def check_steps_aside(self, wrong):
        """Checks that nodes with wrong clocks say so and reject no credential, and that any others lead and serve."""
        cluster = self.cluster
        others = [node for node in cluster.nodes if node not in wrong]
        for node in wrong:
            self.check_is_unready(node)
        if not others:
            return eventually("the status to name the clocks", lambda: check_in("clock", cluster.attempt("status")))

        def check_status():
            rows = [row for row in cluster.status()["nodes"] if not row["healthy"]]
            check_equal([row["node"] for row in rows], [str(node) for node in wrong])
            assert all("clock" in row["unhealthy_reason"] for row in rows), rows

        # In its first 10 seconds, a node that is not ready holds calls. It cannot tell a wrong clock from downtime yet.
        refusal = lambda: error_of(lambda: cluster.use_json_api(wrong[0], "--insecure"))
        eventually("a refusal", lambda: check_in("NODE_NOT_READY", refusal()))
        eventually("another leader", lambda: check_in(cluster.leader(), others))
        self.wait_for_time(others)
        cluster.use_every_api(others)
        cluster.use_grpc(*wrong, *others)
        eventually("the status to name the clocks", check_status)
        self.make_changes()

    def check_admins_are_rejected(self):
        reason = "CREDENTIAL_REJECTED"
        eventually(reason, lambda: check_in(reason, self.cluster.attempt("key", "list")))

    def check_agent_names_the_clock(self):
        eventually("`agent health` to name the clock", lambda: check_in("clock", error_of(self.cluster.agent_health)))

    def check_agent_keeps_its_good_svid(self):
        """The agent is due to renew its SVID, and the cluster dates the new one in the future."""
        for _ in range(5):
            self.cluster.use_svid()
            time.sleep(1)

    def check_agent_hands_out_nothing_expired(self):
        """The agent may refuse. Each fetch checks what it gets."""
        for fetch in (self.cluster.fetch_jwt, self.cluster.fetch_svid):
            with contextlib.suppress(CommandFailed):
                fetch()

    def check_recovers(self):
        """Checks that everything works within a minute from now, with the credentials from before."""
        cluster, start = self.cluster, time.monotonic()
        last_failure = start

        def within_a_minute(what, check):
            # Only a failure counts against the minute, because the calls themselves are slow on a busy machine.
            nonlocal last_failure
            while True:
                attempt = time.monotonic()
                try:
                    return check()
                except (AssertionError, OSError) as failure:
                    last_failure = attempt
                    if attempt - start > RECOVERY_MAX:
                        raise AssertionError(f"{what} still fails after {attempt - start:.0f} s") from failure
                time.sleep(0.5)

        self.check_agent_hands_out_nothing_expired()
        self.wait_for_time(cluster.nodes, retry=within_a_minute)
        cluster.use_every_api(cluster.nodes, within_a_minute)
        within_a_minute("the tokens", self.check_tokens)
        within_a_minute("`agent health`", cluster.agent_health)
        within_a_minute("`cluster status`", cluster.members)
        self.step(f"no call failed later than {last_failure - start:.0f} s after the clocks were right")

        while self.short_tokens:
            token = self.short_tokens.pop()
            eventually("a token from the wrong time to end", lambda: self.check_refused(token))
        self.make_changes()
        self.check_lists()
        self.check_destructions_are_not_early()

    def check_baselines_are_kept(self):
        status = eventually("`security status`", lambda: self.cluster.json("security", "status"))
        assert "learned again" not in str(status), status

    def check_tokens(self):
        for token, (earliest_end, latest_end) in list(self.tokens.items()):
            if self.clocks.now() < earliest_end - TOLERANCE:
                self.use_token(token)
            elif self.clocks.now() > latest_end + TOLERANCE:
                self.check_refused(token)
                del self.tokens[token]

    def use_token(self, token):
        self.cluster.as_application("auth", "whoami", env={"CHANCERY_TOKEN": token})

    def check_refused(self, token):
        check_in("CREDENTIAL_REJECTED", error_of(lambda: self.use_token(token)))

    def check_lists(self):
        """Checks that no deadline is too far away, and that no event is in the future unless it was dated there."""
        future = []
        for command, horizon in LISTS.items():
            # `cluster status` fails if a busy node responds late.
            for path, value in times_in(eventually(command, lambda: self.cluster.json(*command.split()))):
                is_deadline = DEADLINES.search(path)
                # The dates of an authority are those in its certificate.
                if self.has_been_ahead and (not is_deadline or command == "ca status"):
                    continue
                if parse_time(value) > self.clocks.now() + (horizon if is_deadline else 0) + TOLERANCE:
                    future.append(f"`{command}` has {path} = {value}")
        assert not future, "\n".join([f"it is {datetime.fromtimestamp(self.clocks.now(), timezone.utc)}, but", *future])

    def check_destructions_are_not_early(self, error=0):
        """Checks that no key is destroyed, and that no skipped time counts toward the date that each key shows."""
        for key, scheduled in self.destructions.items():
            earliest = self.clocks.now() + error + WAITING_PERIOD - (time.monotonic() - scheduled)
            described = eventually(key, lambda: self.cluster.json("key", "describe", key))
            assert "destroy_time" not in described, described
            early_by = earliest - parse_time(described["scheduled_destroy_time"])
            assert early_by < TOLERANCE, f"{key} is due {early_by:.0f} s early"

    def skip_days(self, days):
        """To the cluster, each day is downtime: keys and authorities rotate, and nothing is destroyed."""
        cluster = self.cluster
        self.step(f"skip to day {days}")
        authorities = cluster.active_authorities()
        for day in range(1, days + 1):
            version = self.primary_version()
            self.clocks.skip(DAY)
            self.wait_for_time(cluster.nodes)
            eventually(f"the rotation of day {day}", lambda: check_less(version, self.primary_version()))
            eventually(f"the SVIDs of day {day}", cluster.use_workload_api)
            for node in cluster.nodes:
                eventually(f"{node} to serve on day {day}", lambda: cluster.use_json_api(node))
            self.check_tokens()
        self.check_destructions_are_not_early()
        cluster.cli("audit", "verify")

        if days > 7:
            cluster.use_every_api(cluster.nodes)
            # Downtime retires no root, so the bundle may have been full. A root from the last day must still propagate.
            self.clocks.skip(HOUR + MINUTE)
            count_new = lambda: len(cluster.active_authorities() - authorities)
            eventually("a new authority on each node", lambda: check_equal(count_new(), cluster.size))
            self.check_lists()
            eventually("a backup", lambda: self.check_recent_backup(days))
            cluster.cli("backup", "drill", "--backup", cluster.backups, "--backup-key", cluster.backup_key)

    def primary_version(self):
        return self.cluster.json("key", "describe", KEY)["primary_version"]

    def check_recent_backup(self, days):
        """The leader checks once a minute whether a backup is due, so most skipped days have none."""
        backups = self.cluster.json("backup", "list", "--dir", self.cluster.backups)
        ages = [self.clocks.now() - parse_time(each["create_time"]) for each in backups]
        assert any(-TOLERANCE < age < days * DAY for age in ages), ages


class Time(unittest.TestCase):
    """The cases mostly wait for the nodes, so several run at once. Each test waits for its own."""

    selected = []

    def __init__(self, method):
        super().__init__(method)
        self.selected.append(method.removeprefix("test_"))

    @classmethod
    def setUpClass(cls):
        tools.libfaketime()
        tools.require("curl")
        tools.require("openssl")
        pool = ThreadPoolExecutor(int(os.environ.get("TIME_JOBS", 3)))
        cls.addClassCleanup(pool.shutdown, cancel_futures=True)
        cls.results = {name: pool.submit(run_case, name) for name in cls.selected}


for _name in CASES:
    setattr(Time, f"test_{_name}", lambda self, name=_name: self.results[name].result())


def run_case(name):
    with ClockCluster(CASES[name].size) as cluster:
        test = Scenario(name, cluster)
        try:
            CASES[name].run(test)
        except Exception as failure:
            # unittest reports it only after all other cases.
            test.step(f"FAILED: {failure}\n{failure.__cause__ or ''}")
            raise
        test.step("passed")


def parse_time(text):
    return datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()


def times_in(value, path=""):
    """Yields the path and the text of each time in a JSON value."""
    if isinstance(value, (dict, list)):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from times_in(item, f"{path}.{key}")
    elif isinstance(value, str) and re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:.]+Z", value):
        yield path, value


def error_of(call):
    """The output of a command that must fail."""
    try:
        call()
    except CommandFailed as failure:
        return failure.done.stdout + failure.done.stderr
    raise AssertionError("the call succeeded")


def check_ready(node):
    assert node.is_ready(), node.readiness()


def check_between(low, value, high):
    assert low - TOLERANCE < value < high + TOLERANCE, f"wrong by {value - low:.0f} s"


_case = unittest.TestCase()
check_equal, check_in, check_less = _case.assertEqual, _case.assertIn, _case.assertLess
