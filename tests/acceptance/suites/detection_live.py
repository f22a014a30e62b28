"""Innocent jobs with the default settings, and then attacks on the controls of the guide, through all three APIs."""

import contextlib
import itertools
import os
import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor

from harness import cases, tools
from harness.actor import APIS, KEYS, Actor, Refused, Stage
from harness.cases import ATTACKS, PROCEDURES, SERVICE_JOBS
from harness.cluster import ClusterCase
from harness.guide import blocks
from harness.process import CommandFailed, run, step, wait_for
from harness.shop import LEARNING_SECONDS

GUIDE, POLICY_FILE = "operate/detection.md", "protect-keys.cedar"
SEVERITIES = ["low", "medium", "high", "critical"]
# How many jobs or fast attacks run at once. More would only slow each other down.
BUSY_CASES = 4
# A canary that only the test uses, to learn how far the detector has read.
SENTINEL = "sentinel"
OUTCOMES = """\
denied: the guide's policy refused it before it had anything.
bounded: a budget refused it before it had everything.
stopped: a response refused it before it had everything.
late: it had everything before the response, and its credential no longer works.
Others: the calls of the identity's routine that failed meanwhile."""

numbers = itertools.count()


class Trial:
    """One case through one API."""

    def __init__(self, case, api):
        self.case, self.api = case, api
        self.actors, self.clients, self.findings = [], [], []
        # What ended it early: the refusal of one of its calls, or any other error.
        self.refusal = self.error = None
        self.is_locked_out = False

    def __str__(self):
        return f"{self.case.name} ({self.api})"

    def cast(self, stage):
        """Creates its identities and keys, and starts their routines."""
        case = self.case
        for _ in range(case.identities):
            key = self.actors[0].key if self.actors else None
            self.actors.append(Actor(stage, f"actor-{next(numbers)}", case.kind, case.habit, key))
            self.actors[-1].start_routine(self.api, case.rate)
        for key in cases.used_keys(self.actors[0], case.keys):
            stage.admin.encrypt(stage.admin.create(key))

    def play(self):
        callers, owner = self.actors, self.actors[0]
        try:
            if self.case.is_new:
                callers = [Actor(owner.stage, f"{owner.name}-new", key=owner.key)]
            for each in callers:
                self.clients.append(each.use_own_key() if self.case.has_operator_key else each.log_in(self.api))
            self.case.run(*self.clients)
        except Refused as refusal:
            self.refusal = refusal
        except (AssertionError, OSError) as error:
            self.error = error

    def collect(self, findings):
        """Keeps the findings about its identities. For several identities, those about their key also count."""
        subjects = {each.principal for each in [*self.actors, *(client.actor for client in self.clients)]}
        subjects |= {self.case.subject, f"{KEYS}/{self.actors[0].key}" if len(self.actors) > 1 else None}
        self.findings = [each for each in findings if each["subject"] in subjects]

    def check_lockout(self):
        """Finds out whether the credential of an attack with a response still works."""
        if self.steps():
            try:
                self.clients[0].actor.act(self.clients[0])
            except Refused as refusal:
                self.is_locked_out = not refusal.is_by_budget()

    def rules(self):
        return {f"{each['rule'].removeprefix('rules/')} {each['severity']}" for each in self.findings}

    def steps(self):
        responses = [each["response"] for each in self.findings if each.get("response", {}).get("state") == "active"]
        return {name for response in responses for name in response["steps"]}

    def missing_rules(self):
        variants = lambda rule, severity: {f"{rule} {each}" for each in SEVERITIES[SEVERITIES.index(severity) :]}
        expected = ["sensitive-key-denied medium"] if self.outcome() == "denied" else self.case.expected
        return [each for each in expected if not variants(*each.split()) & self.rules()]

    def outcome(self):
        """Returns a word of `OUTCOMES`, `failed` for a refusal that no control explains, or ``."""
        if self.refusal and self.refusal.is_by_policy() and not any(each.served for each in self.clients):
            return "denied"
        if self.refusal:
            return "bounded" if self.refusal.is_by_budget() else "stopped" if self.is_locked_out else "failed"
        return "late" if self.is_locked_out else ""

    def routine_failures(self):
        return [failure for each in self.actors for failure in each.failures]

    def row(self):
        counts = sum(each.served for each in self.clients), len(self.routine_failures())
        words = self.outcome(), " ".join(sorted(self.steps())), ", ".join(sorted(self.rules()))
        return format_row(self.case.name, self.api, *(each or "-" for each in (*counts, *words)))


def format_row(*cells):
    return "{:52}{:7}{:>6}{:>7}  {:9}{:12}{}".format(*cells)


def print_table(title, trials):
    heading = format_row(title, "API", "Got", "Others", "Outcome", "Response", "Findings")
    print(f"\n{heading}", *map(Trial.row, trials), "", sep="\n", flush=True)


def trials_of(chosen):
    return [Trial(case, api) for case in chosen for api in case.apis]


class Live(ClusterCase):
    """`prepare` runs every case, each under identities that have had a routine for a learning period."""

    maxDiff = None

    @classmethod
    def prepare(cls):
        stage = cls.stage = cls.enterClassContext(Stage(cls.cluster))
        cls.cluster.cli("security", "settings", "--learning-period", f"{LEARNING_SECONDS}s")
        cls.cluster.cli("security", "canary", "create", SENTINEL)
        cls.jobs, cls.attacks = trials_of(SERVICE_JOBS + PROCEDURES), trials_of(ATTACKS)
        # Services that only have their routine, and services whose false finding is followed by a theft.
        cls.bystanders = trials_of([cases.Case("Bystander", None, cases.ALL)])
        cls.victims = trials_of([cases.Case("Victim", None, cases.ALL)])
        cls.before_policy = trials_of(case for case in ATTACKS if case.name in cases.DENIED)
        everyone = cls.attacks + cls.before_policy + cls.bystanders + cls.victims + cls.jobs
        step("create the identities")
        with ThreadPoolExecutor(BUSY_CASES) as pool:
            list(pool.map(lambda trial: trial.cast(stage), everyone))
        learned = time.monotonic() + LEARNING_SECONDS + 5
        wait_for("the learning period", lambda: time.monotonic() > learned)

        step("run the innocent jobs with the default settings")
        with ThreadPoolExecutor(len(cls.victims)) as pool:
            cls.thefts = [pool.submit(cls.steal_after_a_warm_up, each) for each in cls.victims]
            cls.play(cls.jobs)
        cls.collect(everyone)
        for actor in (actor for trial in cls.jobs + cls.victims for actor in trial.actors):
            actor.stop_routine()
        print_table("Job", cls.jobs)
        cls.responses_by_default = [str(each) for each in cls.jobs if each.steps()]
        cls.findings_about_routines = [finding for each in cls.attacks + cls.bystanders for finding in each.findings]

        step("follow the guide")
        cls.follow_guide(cls.attacks + cls.before_policy + cls.bystanders)
        # An enforced rule also responds to its findings of the last minutes.
        cls.collect(cls.jobs)
        print("\nThe guide's rules respond to these jobs:", *filter(Trial.steps, cls.jobs), "", sep="\n  ", flush=True)

        step("run the short attacks without the guide's policy")
        cls.play(cls.before_policy)
        cls.finish("Attack without the policy", cls.before_policy)

        step("apply the policy, and run all attacks")
        cls.apply_policy(cls.attacks + cls.bystanders)
        cls.play([each for each in cls.attacks if not each.case.runs_alone])
        cls.collect(cls.attacks)
        cls.play([each for each in cls.attacks if each.case.runs_alone])
        cls.finish("Attack", cls.attacks)
        print(OUTCOMES, flush=True)

    @classmethod
    def finish(cls, title, attacks):
        cls.collect(attacks + cls.bystanders)
        for trial in attacks:
            trial.check_lockout()
            for actor in trial.actors:
                actor.stop_routine()
        print_table(title, attacks)

    @classmethod
    def play(cls, trials):
        with ThreadPoolExecutor(len(trials)) as slow, ThreadPoolExecutor(BUSY_CASES) as busy:
            futures = [(slow if each.case.is_slow else busy).submit(each.play) for each in trials]
        for future in futures:
            future.result()

    @classmethod
    def collect(cls, trials):
        """Waits for the findings and responses of all earlier calls, which the response to a later one shows."""
        sentinel = Actor(cls.stage, f"sentinel-{next(numbers)}")
        with contextlib.suppress(Refused):
            sentinel.log_in().encrypt(SENTINEL)

        def evaluated():
            findings = cls.stage.findings()
            responses = [each.get("response", {}) for each in findings if each["subject"] == sentinel.principal]
            return any("effectiveTime" in each for each in responses) and findings

        findings = wait_for("the response to the sentinel", evaluated)
        for trial in trials:
            trial.collect(findings)

    @classmethod
    def follow(cls, block, changes):
        """Runs a block of the guide, after replacing each key of `changes` with its value."""
        script, directory = block.script.replace(" --namespace pay", ""), cls.cluster.directory
        for old, new in changes.items():
            assert old in script, f"the guide no longer has `{old}` in:\n{script}"
            script = script.replace(old, new)
        env = cls.cluster.cli_environment() | {"PATH": f"{directory}:{os.environ['PATH']}"}
        return run("sh", "-ec", script, env=env, timeout=tools.INSTALL_TIMEOUT)

    @classmethod
    def follow_guide(cls, trials):
        """Runs the guide's commands with our names. Every budget is the one that the cluster suggests."""
        canary, suggest, budget, sensitive, enforce = blocks(GUIDE, "Protect your keys")
        (cls.cluster.directory / "chancery").symlink_to(tools.chancery())
        follow = cls.follow

        def protect(trial):
            key = trial.actors[0].key
            if suggested := re.findall(r"\b\d+/1[mhd]\b", follow(suggest, {"cards": key})):
                follow(budget, {"cards": key, "600/1m": suggested[0], "250000/1d": suggested[-1]})
            if trial.case.is_sensitive:
                follow(sensitive, {"backups": key})

        follow(canary, {cases.CANARY: cases.CANARY})
        with ThreadPoolExecutor(BUSY_CASES) as pool:
            list(pool.map(protect, trials))
        follow(enforce, {"$rule": "$rule --yes"})

    @classmethod
    def apply_policy(cls, trials):
        """Follows the guide's last step, for every key that is in use."""
        group, label, apply = blocks(GUIDE, "Deny the first call")
        users = [actor.principal for each in trials if each.case.is_sensitive for actor in each.actors]
        cls.follow(group, {"spiffe://example.org/ns/pay/restore": " --member ".join(users)})
        keys = [each.actors[0].key for each in trials]
        keys += [key for each in trials for key in cases.used_keys(each.actors[0], each.case.keys)]
        with ThreadPoolExecutor(BUSY_CASES) as pool:
            list(pool.map(lambda key: cls.follow(label, {"cards": key}), keys))
        (policy,) = re.findall(r"```cedar\n(.*?)```", (tools.REPOSITORY / "docs" / GUIDE).read_text(), re.DOTALL)
        cls.follow(apply, {POLICY_FILE: str(cls.cluster.write(POLICY_FILE, policy))})

    @classmethod
    def steal_after_a_warm_up(cls, trial):
        """Returns the incidents of a warm-up and of a later theft with another credential, and both clients."""
        (actor,), incidents = trial.actors, []
        clients = [actor.log_in(trial.api) for _ in range(2)]
        for client, count in zip(clients, (600, 900)):
            # Volume is measured by the clock minute.
            minute = time.time() // 60
            wait_for("the next minute", lambda: not incidents or time.time() // 60 > minute)
            cases.read(client, cases.records(client, count), 20)

            def counted():
                time.sleep(1)
                known = {each["name"] for earlier in incidents for each in earlier["incident"]["findings"]}
                names = [each["name"] for each in cls.stage.findings() if each["subject"] == actor.principal]
                described = (cls.stage.admin.call(name) for name in names if name not in known)
                return next((each for each in described if int(each["incident"].get("takenCount", 0)) >= count), None)

            incidents.append(wait_for(f"an incident with {count} items through {trial.api}", counted))
        return incidents, clients

    def misses(self, is_hit):
        """Prints and returns the attacks that are not hits through each of their APIs."""
        missed = list(dict.fromkeys(each.case.name for each in self.attacks if not is_hit(each)))
        print(f"{len(ATTACKS) - len(missed)} of {len(ATTACKS)}. The misses:", *missed, sep="\n  ", flush=True)
        return missed

    def test_no_innocent_job_fails_a_call_by_default(self):
        failures = {str(each): [each.error, each.refusal, *each.routine_failures()] for each in self.jobs}
        self.assertEqual({name: errors for name, errors in failures.items() if any(errors)}, {})
        self.assertEqual(self.responses_by_default, [])

    def test_routines_are_neither_reported_nor_refused(self):
        self.assertEqual(self.findings_about_routines, [])
        self.assertEqual([each.findings + each.routine_failures() for each in self.bystanders], [[]] * len(APIS))

    def test_enforced_rules_spare_the_work_of_services(self):
        self.assertEqual([str(each) for each in self.jobs if each.case in SERVICE_JOBS and each.steps()], [])

    def test_attacks_fail_only_because_of_a_control(self):
        broken = [each for each in self.attacks + self.before_policy if each.error or each.outcome() == "failed"]
        self.assertEqual([f"{each}: {each.error or each.refusal}" for each in broken], [])

    def test_attacks_are_reported(self):
        print("\nReported:", end=" ")
        self.assertLessEqual(len(self.misses(Trial.rules)), 0.1 * len(ATTACKS))
        trials = self.attacks + self.before_policy
        self.assertEqual({str(each): each.missing_rules() for each in trials if each.missing_rules()}, {})

    def test_attacks_are_refused_before_they_have_everything(self):
        print("\nRefused before they had everything:", end=" ")
        missed = self.misses(lambda trial: trial.outcome() in ("denied", "bounded", "stopped"))
        self.assertEqual([name for name in missed if name not in cases.RACES + cases.MISSES], [])

    def test_attacks_that_race_their_response_lose_their_credential(self):
        races = [each for each in self.attacks if each.case.name in cases.RACES]
        self.assertEqual({each.case.name for each in races}, set(cases.RACES))
        self.assertEqual([str(each) for each in races + self.before_policy if not each.is_locked_out], [])

    def test_token_of_an_admin_cannot_lift_the_protection(self):
        admin, key = Actor(self.stage, "lifter", "admin"), self.bystanders[0].actors[0].key
        token = {"CHANCERY_TOKEN": admin.cli("auth", "token", "create").strip()}
        for command in (
            f"key update {key} --remove-label protected",
            f"key update {key} --budget 1000000/1m",
            "policy delete protect-keys --cluster-wide",
        ):
            with self.subTest(command), self.assertRaisesRegex(CommandFailed, "needs-operator-key"):
                run(tools.chancery(), *command.split(), env=self.cluster.cli_environment() | token)
            admin.cli(*command.split(), "--dry-run")

    def test_service_outlives_its_revoked_credential(self):
        trials = self.attacks + self.before_policy
        revoked = [each for each in trials if each.steps() == {"revoke"} and each.case.kind != "workload"]
        self.assertEqual({each.api for each in revoked}, set(APIS))
        failures = [f"{each}: {error}" for each in revoked for error in each.routine_failures()]
        self.assertEqual([each for each in failures if "budget of" not in each], [])

    def test_workload_gets_a_new_svid_for_a_revoked_one(self):
        # An agent gives the thief the same JWT-SVID as the workload, whose calls fail until it asks again.
        revoked = [each for each in self.attacks if each.steps() == {"revoke"} and each.case.kind == "workload"]
        self.assertTrue(revoked)
        for (actor,) in (each.actors for each in revoked):
            actor.act(actor.log_in())

    def test_theft_after_a_false_finding_is_its_own_incident(self):
        for trial, theft in zip(self.victims, self.thefts):
            with self.subTest(trial.api):
                (warm_up, finding), (service, thief) = theft.result()
                (actor,), incident = trial.actors, finding["incident"]
                self.assertNotEqual(finding["credential"], warm_up["credential"])
                self.assertEqual((int(incident["takenCount"]), list(incident["keys"])), (900, [f"{KEYS}/{actor.key}"]))
                self.cluster.cli(*shlex.split(incident["revokeCommand"])[1:])
                self.assertRaises(Refused, actor.act, thief)
                actor.act(service)

    def test_batch_over_the_budget_spends_nothing(self):
        actor = Actor(self.stage, "batch")
        self.cluster.cli("key", "update", actor.key, "--budget", "1000/1h")
        client = actor.log_in("vault")
        records = list(cases.records(client, 1500))
        self.assertRaisesRegex(Refused, "needed: 1500, left: 1000", client.decrypt, actor.key, records)
        client.decrypt(actor.key, records[:900])
        self.assertRegex(self.cluster.cli("security", "budgets"), rf"{actor.principal} +100 ")
        trial = Trial(cases.Case("Batch", None), "vault")
        trial.actors = [actor]
        self.collect([trial])
        self.assertIn("budget high", trial.rules())
