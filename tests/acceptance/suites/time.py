"""Wrong clocks and long downtimes, as docs/spec/state.md §5 specifies them.

Each row of `CASES` is a test with its own cluster. Most end with nine simulated days, because some damage shows only
when the authorities have rotated.
"""

import os
import re
import unittest
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime, timezone

from harness import tools
from harness.clocks import ADMINS, AGENT, KEY, NODES, WORKSTATION, ClockCluster, eventually
from harness.cluster import DAY
from harness.process import CommandFailed, run, step, wait_for

HOUR = 60 * 60
YEAR = 365 * DAY
# How far a time may be from the true time. Nodes tolerate 30 seconds.
TOLERANCE = 60
# How long processes are stopped if they start with a wrong clock.
DOWNTIME = 2 * HOUR
WAITING_PERIOD = 30 * DAY

EVERYTHING = (*NODES, AGENT, WORKSTATION)
MAJORITY = NODES[:2]
# Stands for the node that leads when the error begins.
LEADER = ("leader",)

# Each list, and how far ahead a deadline in it may be. No other time in it may be in the future.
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
    "key list": WAITING_PERIOD,
    f"key describe {KEY}": DAY,
    f"key versions {KEY}": 0,
    "namespace list": 0,
    "security finding list --all": 0,
}
DEADLINES = re.compile(r"(expire_time|next_rotation_time|scheduled_destroy_time|rotation_forecast\.time)$")


@dataclass
class WrongClocks:
    """The clocks of `processes` are wrong by `error` seconds, and are then corrected."""

    processes: tuple
    error: int
    # The error begins while those processes are stopped.
    across_stop: bool = False
    # The error lasts this much longer than the test waits.
    lasts: int = 0
    # The nodes restart one at a time during the error.
    rolling_restart: bool = False
    # An admin confirms the wrong time, and later resets it with an approval.
    confirmed: bool = False

    def run(self, test):
        cluster, clocks = test.cluster, test.cluster.clocks
        processes = (str(cluster.leader()),) if self.processes == LEADER else self.processes
        wrong = [node for node in cluster.nodes if str(node) in processes]
        is_majority = len(wrong) > 1
        # Whether cluster time follows the wrong clocks.
        is_adopted = is_majority and self.error > 0 and (self.across_stop or self.confirmed)
        # Monotonic clocks do not count the time for which the cluster is stopped, or which the test skips.
        needs_reset = is_adopted or (is_majority and (self.across_stop or self.lasts))
        expiring = test.create_token(ttl=3)
        # This one expires during the downtime, which clocks that are behind cannot measure.
        is_time_unknown = is_majority and self.error < 0 and self.across_stop
        expired = test.create_token(ttl=HOUR) if is_time_unknown else None

        test.step(f"set the clocks of {', '.join(processes)} wrong")
        if self.across_stop:
            cluster.stop(processes)
            clocks.skip(DOWNTIME if is_majority else 0)
        clocks.set_error(processes, self.error)
        if self.across_stop:
            cluster.start(processes)
        if self.confirmed:
            test.confirm_time(self.error)
        for node in wrong:
            test.wait_for_skew(node, 0 if is_adopted else self.error)
        if self.rolling_restart:
            for node in wrong:
                node.process.stop()
                node.start()
                test.wait_for_skew(node, self.error)
                # While most clocks are far behind, nothing signs the node's SVID, so it does not become ready.
                is_compared = lambda: node.readiness().startswith(("ready", "most nodes' clocks"))
                wait_for(f"{node} to take its time from the others", is_compared)

        if len(wrong) == 1:
            test.check_steps_aside(*wrong)
        elif not wrong:
            test.check_cluster_serves_wrong_client()
        if is_majority and self.error > YEAR:
            test.check_admins_are_locked_out(temporarily=not is_adopted)
        elif is_time_unknown:
            test.check_only_enrolled_keys_work(expired)
        else:
            test.make_changes()
            if not needs_reset:
                test.check_cluster_time()
        if not is_adopted:
            eventually("a token to expire", lambda: test.check_refused(expiring))
        if self.lasts:
            test.step("the error continues")
            cluster.stop(processes if self.across_stop else ())
            clocks.skip(self.lasts)
            cluster.start(processes if self.across_stop else ())
            for node in wrong:
                test.wait_for_skew(node, 0 if is_adopted else self.error + self.lasts)

        if is_majority and self.error < 0:
            test.check_reset_is_refused()

        test.step("correct the clocks")
        clocks.set_error(processes, 0)
        if needs_reset:
            test.reset_time(as_admin=self.confirmed)
        test.check_recovered()
        test.check_destructions_are_not_early()
        test.run_nine_days()
        test.check_destructions_are_not_early()


@dataclass
class Downtime:
    """The nodes and the agent are stopped for `seconds`, and start with correct clocks."""

    seconds: int

    def run(self, test):
        cluster = test.cluster
        test.create_token(ttl=HOUR)
        cluster.stop(EVERYTHING)
        cluster.clocks.skip(self.seconds)
        test.step("start after the downtime")
        cluster.start(EVERYTHING)
        for node in cluster.nodes:
            test.wait_for_skew(node, 0)
        if self.seconds > YEAR:
            test.check_admins_are_locked_out(temporarily=False)
            test.replace_expired_credentials()
        test.check_recovered()

        test.step("the downtime does not count toward a waiting period, even if an admin confirms it")
        assert "cluster confirm-time" in cluster.attempt("status")
        test.destructions["doomed"] += self.seconds
        test.confirm_time()
        test.run_nine_days()
        test.check_destructions_are_not_early()


class CommandAfterCorrection:
    """A script corrects the clocks and sets cluster time at once, while the nodes' last reports are still wrong."""

    def run(self, test):
        cluster = test.cluster
        # An approval would give the nodes time to report.
        cluster.cli("auth", "approval", "set-rules", "--required", 0)
        commands = [(cluster.as_seal_holder, "reset-time"), (cluster.cli, "reset-time"), (cluster.cli, "confirm-time")]
        # Each command races with the next reports, so it runs several times.
        for run_command, name in commands * 3:
            cluster.clocks.set_error(NODES, 20 * DAY)
            wait_for("the nodes to report their wrong clocks", lambda: cluster.status().get("clock_time"))
            cluster.clocks.set_error(NODES, 0)
            try:
                run_command("cluster", name)
            except CommandFailed as failure:
                check_in("PRECONDITION_FAILED", failure.done.stderr)
            test.check_cluster_time()
            wait_for("the nodes to report the correction", lambda: not cluster.status().get("clock_time"))


CASES = {
    "all_200_days_ahead_for_26_hours": WrongClocks(EVERYTHING, 200 * DAY, lasts=26 * HOUR),
    "all_200_days_behind_for_26_hours": WrongClocks(EVERYTHING, -200 * DAY, lasts=26 * HOUR),
    "all_366_days_ahead": WrongClocks(EVERYTHING, 366 * DAY),
    "all_366_days_behind": WrongClocks(EVERYTHING, -366 * DAY),
    "all_20_days_ahead_and_confirmed": WrongClocks(EVERYTHING, 20 * DAY, confirmed=True),
    "all_start_200_days_ahead_for_26_hours": WrongClocks(EVERYTHING, 200 * DAY, across_stop=True, lasts=26 * HOUR),
    "all_start_200_days_behind_for_26_hours": WrongClocks(EVERYTHING, -200 * DAY, across_stop=True, lasts=26 * HOUR),
    "all_start_364_days_ahead": WrongClocks(EVERYTHING, 364 * DAY, across_stop=True),
    "all_start_366_days_ahead": WrongClocks(EVERYTHING, 366 * DAY, across_stop=True),
    "all_start_366_days_behind": WrongClocks(EVERYTHING, -366 * DAY, across_stop=True),
    "all_start_11_years_ahead": WrongClocks(EVERYTHING, 11 * YEAR, across_stop=True),
    "command_after_correction": CommandAfterCorrection(),
    "leader_2_hours_ahead": WrongClocks(LEADER, 2 * HOUR),
    "leader_2_hours_behind": WrongClocks(LEADER, -2 * HOUR),
    "leader_366_days_ahead": WrongClocks(LEADER, 366 * DAY),
    "leader_366_days_behind": WrongClocks(LEADER, -366 * DAY),
    "leader_starts_366_days_ahead": WrongClocks(LEADER, 366 * DAY, across_stop=True),
    "leader_starts_366_days_behind": WrongClocks(LEADER, -366 * DAY, across_stop=True),
    "majority_200_days_ahead": WrongClocks(MAJORITY, 200 * DAY),
    "majority_200_days_behind": WrongClocks(MAJORITY, -200 * DAY),
    "rolling_restart_200_days_ahead": WrongClocks(NODES, 200 * DAY, rolling_restart=True),
    "rolling_restart_200_days_behind": WrongClocks(NODES, -200 * DAY, rolling_restart=True),
    "agent_366_days_ahead": WrongClocks((AGENT,), 366 * DAY),
    "agent_starts_366_days_behind": WrongClocks((AGENT,), -366 * DAY, across_stop=True),
    "workstation_366_days_ahead": WrongClocks((WORKSTATION,), 366 * DAY),
    "workstation_366_days_behind": WrongClocks((WORKSTATION,), -366 * DAY),
    "downtime_of_45_days": Downtime(45 * DAY),
    "downtime_of_400_days": Downtime(400 * DAY),
    "downtime_of_11_years": Downtime(11 * YEAR),
}


class Scenario:
    """The steps and checks of one case, and what they must remember."""

    def __init__(self, name, cluster):
        self.name, self.cluster, self.clocks = name, cluster, cluster.clocks
        # The true time at which each access token expires, and before which each key must not be destroyed.
        self.token_expiries, self.destructions = {}, {}
        self._changes = 0
        self.step(f"form a cluster in {cluster.directory}")
        cluster.form()
        self.schedule_destruction("doomed")
        eventually("every API to serve", lambda: cluster.use_every_api(cluster.nodes[:1]))

    def step(self, description):
        step(f"{self.name}: {description}")

    def create_token(self, ttl):
        token = self.cluster.json("auth", "token", "create", "--ttl", f"{ttl}s")["token"]
        self.token_expiries[token] = self.clocks.now() + ttl
        return token

    def schedule_destruction(self, key):
        self.cluster.cli("key", "create", key)
        self.cluster.cli("key", "disable", key)
        self.destructions[key] = self.clocks.now() + WAITING_PERIOD
        self.cluster.cli("key", "destroy", key)

    def make_changes(self):
        """Makes changes that store a time, one of them with an approval."""
        self._changes += 1
        eventually("an admin to be accepted", lambda: self.cluster.cli("auth", "whoami"))
        self.schedule_destruction(f"doomed-{self._changes}")
        self.cluster.cli("key", "rotate", KEY)
        self.create_token(ttl=HOUR)

    def wait_for_skew(self, node, seconds):
        """Waits until a node has found its wall clock to be this far ahead of cluster time."""

        def check():
            node.process.assert_running()
            # The metric is also zero until the node has compared its clock.
            if seconds == 0:
                check_ready(node)
            skew = node.metric("clock_skew_seconds")
            # The node does not know how long the cluster was stopped.
            assert abs(skew - seconds) < (DOWNTIME if abs(seconds) > DAY else 0) + TOLERANCE, skew

        eventually(f"{node} to have a clock skew of {seconds} s", check)

    def confirm_time(self, error=0):
        """Makes the cluster adopt its wall clocks, which are wrong by `error`."""

        def confirm():
            # This does nothing until a majority of the nodes has reported the new time.
            self.cluster.cli("cluster", "confirm-time")
            self.check_cluster_time(error)

        eventually("the cluster to adopt its clocks", confirm)

    def reset_time(self, as_admin):
        """Runs the command that `status` or its error names."""
        cluster = self.cluster
        # Until the nodes have reported their corrected clocks, there is nothing to reset.
        for node in cluster.nodes:
            eventually(f"{node} to notice", lambda: check_less(HOUR, abs(node.metric("clock_skew_seconds"))))
        eventually("an error that names the command", lambda: check_in("cluster reset-time", cluster.attempt("status")))
        reset = cluster.cli if as_admin else cluster.as_seal_holder
        eventually("the reset", lambda: reset("cluster", "reset-time"))

    def check_reset_is_refused(self):
        """A reset to clocks that are wrongly behind would shorten every credential."""
        eventually("the cluster to notice", lambda: check_in("behind", self.cluster.attempt("status")))
        check_in("--force", error_of(lambda: self.cluster.as_seal_holder("cluster", "reset-time")))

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

    def check_cluster_time(self, error=0):
        before = self.clocks.now() + error
        cluster_time = parse_time(self.cluster.status()["cluster_time"])
        assert before - TOLERANCE < cluster_time < self.clocks.now() + error + TOLERANCE, cluster_time - before

    def check_steps_aside(self, wrong):
        """Checks that one node with a wrong clock neither leads nor rejects a credential, and that the others serve."""
        cluster = self.cluster
        others = [node for node in cluster.nodes if node is not wrong]
        eventually(f"{wrong} to be unready", lambda: check_in("clock", wrong.readiness()))
        assert not wrong.is_ready()
        eventually("another leader", lambda: check_in(cluster.leader(), others))
        check_in("NODE_NOT_READY", error_of(lambda: cluster.use_json_api(wrong, "--insecure")))
        cluster.use_grpc(wrong, *others)
        eventually("the other nodes to serve", lambda: cluster.use_every_api(others))

        def check_status():
            rows = cluster.status()["nodes"]
            assert [row["node"] for row in rows if not row["healthy"]] == [str(wrong)], rows

        eventually(f"the status to name {wrong}", check_status)

    def check_cluster_serves_wrong_client(self):
        for node in self.cluster.nodes:
            check_ready(node)
            self.cluster.use_vault_api(node)
        eventually("the agent to serve", self.cluster.fetch_svid)

    def check_admins_are_locked_out(self, temporarily):
        """Checks that no clock extends an admin's credential, and that wall clocks alone do not reject it."""
        reason = "NODE_NOT_READY" if temporarily else "CREDENTIAL_REJECTED"
        eventually(reason, lambda: check_in(reason, self.cluster.attempt("key", "list")))

    def check_only_enrolled_keys_work(self, token):
        eventually("an admin to be accepted", lambda: self.cluster.cli("auth", "whoami"))
        error = error_of(lambda: self.cluster.as_application("auth", "whoami", env={"CHANCERY_TOKEN": token}))
        check_in("NODE_NOT_READY", error)
        check_in("cluster reset-time", error)

    def check_refused(self, token):
        env = {"CHANCERY_TOKEN": token}
        check_in("CREDENTIAL_REJECTED", error_of(lambda: self.cluster.as_application("auth", "whoami", env=env)))

    def check_recovered(self):
        self.step("service returns")
        self.check_service()
        self.check_cluster_time()
        self.make_changes()
        self.check_lists()

    def check_service(self):
        for node in self.cluster.nodes:
            eventually(f"{node} to be ready", lambda: check_ready(node))
        eventually("every API to serve", lambda: self.cluster.use_every_api(self.cluster.nodes))
        self.check_tokens()

    def check_tokens(self):
        for token, expiry in list(self.token_expiries.items()):
            if expiry + TOLERANCE < self.clocks.now():
                self.check_refused(token)
                del self.token_expiries[token]

    def check_lists(self):
        future = []
        for command, horizon in LISTS.items():
            # `cluster status` fails if a busy node responds late.
            for path, value in times_in(eventually(command, lambda: self.cluster.json(*command.split()))):
                if parse_time(value) > self.clocks.now() + (horizon if DEADLINES.search(path) else 0) + TOLERANCE:
                    future.append(f"`{command}` has {path} = {value}")
        assert not future, "\n".join([f"it is {datetime.fromtimestamp(self.clocks.now(), timezone.utc)}, but", *future])

    def run_nine_days(self):
        cluster = self.cluster
        self.step("nine more days")
        authorities = cluster.active_authorities()
        for day in range(1, 10):
            version = self.primary_version()
            self.clocks.skip(DAY)
            self.confirm_time()
            eventually(f"the rotation of day {day}", lambda: check_less(version, self.primary_version()))
            eventually(f"the SVIDs of day {day}", cluster.use_workload_api)
            for node in cluster.nodes:
                eventually(f"{node} to serve on day {day}", lambda: cluster.use_json_api(node))
            self.check_tokens()

        check_equal(cluster.active_authorities() & authorities, set())
        check_equal(len(cluster.active_authorities()), len(NODES))
        eventually("a backup", self.check_recent_backup)
        self.check_service()
        self.check_lists()
        cluster.cli("audit", "verify")
        cluster.cli("backup", "drill", "--backup", cluster.backups, "--backup-key", cluster.backup_key)

    def check_destructions_are_not_early(self):
        for key, earliest in self.destructions.items():
            described = self.cluster.json("key", "describe", key)
            assert "destroy_time" not in described, described
            early_by = earliest - parse_time(described["scheduled_destroy_time"])
            assert early_by < TOLERANCE, f"{key} is due {early_by:.0f} s early"

    def primary_version(self):
        return self.cluster.json("key", "describe", KEY)["primary_version"]

    def check_recent_backup(self):
        """The leader checks once a minute whether a backup is due, so most simulated days have none."""
        backups = self.cluster.json("backup", "list", "--dir", self.cluster.backups)
        ages = [self.clocks.now() - parse_time(each["create_time"]) for each in backups]
        assert any(-TOLERANCE < age < 9 * DAY for age in ages), ages


class Time(unittest.TestCase):
    """The cases mostly wait for the nodes' reports, so several run at once. Each test waits for its own."""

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
    with ClockCluster() as cluster:
        CASES[name].run(Scenario(name, cluster))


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
    """The message of a call that must fail."""
    try:
        call()
    except CommandFailed as failure:
        return str(failure)
    raise AssertionError("the call succeeded")


def check_ready(node):
    assert node.is_ready(), node.readiness()


_case = unittest.TestCase()
check_equal, check_in, check_less = _case.assertEqual, _case.assertIn, _case.assertLess
