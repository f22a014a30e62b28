"""Follows docs/operate/gitops.md with git, an admin whose key is in SoftHSM behind ssh-agent, and a CI job."""

import contextlib
import json
import os
import re
import subprocess
import time

from harness import tools
from harness.cluster import Cluster, ClusterCase
from harness.guide import Reader, Terminal, blocks
from harness.process import CommandFailed, run, step, wait_for
from harness.service_account import create_jwks, sign_jwt
from harness.ssh_agent import SshAgent

GUIDE = "operate/gitops.md"
EXAMPLE = re.search(r"```yaml\n# (\S+)\n(.*?)```", (tools.REPOSITORY / "docs" / GUIDE).read_text(), re.DOTALL)
GIT = {f"GIT_{who}_{field}": "test@example.org" for who in ("AUTHOR", "COMMITTER") for field in ("NAME", "EMAIL")}
GIT |= {"GIT_CONFIG_GLOBAL": os.devnull}
RESOURCES = 10_000
# Only ends a hang.
LARGE_TIMEOUT = 3600


class GitOpsCase(ClusterCase):
    """Alice and Bob are admins, Carol administers keys, and `job` is the CI job's clone of the repository."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        tools.require("git")
        created = cluster.init()
        cluster.add_node()
        cluster.add_node()
        cls.cluster_key, cls.audience = created["cluster_key_hash"], cluster.json("auth", "whoami")["audience"]
        add_operators(cluster, alice="admin", carol="key-admin")

        step("enroll Bob, whose key is in SoftHSM")
        cls.agent = SshAgent(cluster.directory)
        cluster.on_exit(cls.agent.stop)
        cluster.env |= cls.agent.env
        key = ["auth", "operator", "key"]
        public_key = cluster.cli(*key, "create", "--ssh-key", cls.agent.add_token_key("bob"), credentials="bob")
        cluster.cli("auth", "operator", "enroll", "bob", "--role", "admin", "--cluster-wide", input=public_key)
        pin = ["--cluster", created["cluster_id"], "--cluster-key", cls.cluster_key]
        cluster.cli(*key, "join", "bob", *pin, credentials="bob")

        origin = cluster.directory / "origin.git"
        run("git", "init", "--bare", "--initial-branch", "main", origin, env=GIT)
        cls.work, cls.job = cluster.directory / "work", cluster.directory / "job"
        for clone in (cls.work, cls.job):
            run("git", "init", "--initial-branch", "main", clone, env=GIT)
            git(clone, "remote", "add", "origin", origin)
        (cluster.directory / "bin").mkdir()
        (cluster.directory / "bin/chancery").symlink_to(tools.chancery())

        # The suite signs GitHub's tokens itself, so the cluster cannot discover the key.
        jwks = create_jwks(cluster.directory / "github.key")
        cls.reader = Reader(["NUMBER", "HASH"])
        for block in blocks(GUIDE, "Set up the repository", ("--accept-bearer", f"--jwks {jwks} --accept-bearer")):
            cls.follow(block, cluster.cli_environment("alice"))

    @classmethod
    def follow(cls, block, env, directory=None):
        env = env | GIT | {"PATH": f"{cls.cluster.directory / 'bin'}{os.pathsep}{os.environ['PATH']}"}
        with Terminal(cls.cluster.directory, env) as terminal:
            terminal.run(f"cd {directory or cls.work}")
            cls.reader.follow(block, terminal.run)

    def log_in_job(self, branch="main"):
        """Gives the CI job a token that lasts five minutes, and returns its environment. It has no other credential."""
        now, directory = int(time.time()), self.cluster.directory
        claims = {"iss": "https://token.actions.githubusercontent.com", "aud": self.audience}
        claims |= {"iat": now, "exp": now + 300}
        claims |= {"sub": f"repo:acme/config:ref:refs/heads/{branch}", "repository_owner_id": "123456"}
        staged = self.cluster.write("job.token.new", sign_jwt(directory / "github.key", claims))
        staged.chmod(0o600)
        staged.rename(directory / "job.token")
        addresses = self.cluster.cli_environment()["CHANCERY_ADDR"]
        env = {"CHANCERY_ADDR": addresses, "CHANCERY_CLUSTER_KEY": self.cluster_key}
        return env | {"CHANCERY_TOKEN_FILE": directory / "job.token"}

    def run_job(self, *arguments, branch="main"):
        return run(tools.chancery(), *arguments, env=self.log_in_job(branch), cwd=self.job)

    def merge(self):
        """Commits Alice's files to the main branch, and checks that out for the CI job."""
        git(self.work, "add", "config")
        git(self.work, "commit", "--allow-empty", "--message", "Change the configuration")
        git(self.work, "push", "origin", "HEAD:main")
        git(self.job, "pull", "origin", "main")

    def request(self):
        """Requests approval for Alice's files, and returns the result."""
        command = ["apply", "config", "--prune", "--request-only"]
        return self.cluster.json(*command, credentials="alice", cwd=self.work, timeout=LARGE_TIMEOUT)

    def approve(self, name, admin="bob"):
        """Signs an approval, and returns the changes that the admin saw."""
        shown = self.cluster.json("auth", "approval", "describe", name, credentials=admin)
        self.cluster.cli("auth", "approval", "approve", name, "--change", shown["change_sha256"], credentials=admin)
        return shown["changes"]

    def pending(self):
        return [approval["name"] for approval in self.cluster.json("auth", "approval", "list")]

    def assert_job_fails(self, code, *arguments, **options):
        """Returns the job's standard error."""
        with self.assertRaises(CommandFailed) as failure:
            self.run_job(*arguments, **options)
        self.assertEqual(failure.exception.done.returncode, code, failure.exception)
        return failure.exception.done.stderr


class Guide(GitOpsCase):
    def test_guide_runs_as_written(self):
        self.file = self.work / EXAMPLE[1]
        self.file.parent.mkdir()
        self.file.write_text(EXAMPLE[2])
        self.change_is_applied_once_approved()
        self.changed_files_void_the_approval()
        self.changed_cluster_voids_the_approval()
        self.drift_is_found_and_corrected()
        self.rebuilt_cluster_has_the_same_export()

    def change_is_applied_once_approved(self):
        cluster, apply = self.cluster, ["apply", "config", "--prune"]
        diff, request, review, sign, deploy = blocks(GUIDE, "Make a change")
        self.follow(diff, cluster.cli_environment("alice"))
        self.assertEqual(self.pending(), [])
        self.follow(request, cluster.cli_environment("alice"))
        self.merge()

        step("neither the CI job nor Alice can apply it yet, and another branch never can")
        name = f"approvals/{self.reader.values['NUMBER']}"
        self.assertIn(f"{name} is waiting for 1 admin", self.assert_job_fails(5, *apply))
        self.assertRaisesRegex(CommandFailed, "exited with 5", cluster.cli, *apply, credentials="alice", cwd=self.work)
        self.assertRaises(CommandFailed, self.approve, name, "alice")
        self.assertRaisesRegex(CommandFailed, "exited with [34]", self.run_job, *apply, branch="pay")
        self.assertEqual(self.pending(), [name])

        self.follow(review, cluster.cli_environment("bob"))
        for path in (cluster.directory / "bob").iterdir():
            self.assertNotIn(b"PRIVATE KEY", path.read_bytes())
        self.follow(sign, cluster.cli_environment("bob"))
        self.assertEqual(self.request()["result"], "planned", "a request must not apply what is approved")
        self.follow(deploy, self.log_in_job(), self.job)
        self.assertEqual(self.pending(), [])
        self.run_job(*apply, "--check")
        encrypt = ["encrypt", "cards", "--namespace", "pay", "--in", EXAMPLE[1], "--armor"]
        self.assertRaisesRegex(CommandFailed, "exited with [34]", self.run_job, *encrypt)

    def changed_files_void_the_approval(self):
        step("a commit after the approval gives the key to another workload")
        self.file.write_text(EXAMPLE[2].replace("unix:uid:1000", "unix:uid:1001"))
        approved = self.request()
        self.assertEqual(self.approve(approved["approval"]), without_files(approved["changes"]))
        self.file.write_text(EXAMPLE[2].replace("unix:uid:1000", "unix:uid:666"))
        self.merge()
        error = self.assert_job_fails(5, "apply", "config", "--prune")
        self.assertIn(f"{approved['approval']} has another diff", error)
        self.assertIn("is waiting for 2 admins", error)
        self.assertIn("unix:uid:1000", self.cluster.cli("entry", "describe", "billing", "--namespace", "pay"))

        step("Alice's next request replaces her earlier one")
        self.file.write_text(EXAMPLE[2].replace("unix:uid:1000", "unix:uid:1002"))
        self.assertIn(self.request()["approval"], self.pending())
        self.assertNotIn(approved["approval"], self.pending())
        self.discard_requests()

    def changed_cluster_voids_the_approval(self):
        step("Carol changes the key after the approval")
        self.file.write_text(EXAMPLE[2].replace("90d", "60d"))
        name = self.request()["approval"]
        self.approve(name)
        self.merge()
        update = ["key", "update", "cards", "--namespace", "pay", "--rotation-period", "30d"]
        self.cluster.cli(*update, credentials="carol")
        self.assertIn(f"{name} is void", self.assert_job_fails(5, "apply", "config", "--prune"))
        self.discard_requests()

    def drift_is_found_and_corrected(self):
        (check,) = blocks(GUIDE, "Find drift")
        self.follow(check, self.log_in_job(), self.job)
        self.assert_job_fails(11, "apply", "config", "--prune", "--check")
        self.assertEqual(self.pending(), [])

        step("the CI job's own request needs both admins")
        for admin in ("bob", "alice"):
            self.assert_job_fails(5, "apply", "config", "--prune")
            self.approve(*self.pending(), admin)
        self.run_job("apply", "config", "--prune")
        self.run_job("apply", "config", "--prune", "--check")

    def rebuilt_cluster_has_the_same_export(self):
        (rebuild,) = blocks(GUIDE, "Rebuild a cluster")
        first, second = self.cluster.directory / "first", self.cluster.directory / "second"
        self.run_job("cluster", "export", "--out", first)
        with Cluster() as other:
            other.init()
            add_operators(other, alice="admin", carol="key-admin")
            self.follow(rebuild, other.cli_environment("alice"))
            other.cli("cluster", "export", "--out", second)
            other.cli("apply", first, "--prune", "--check")
        run("diff", "--recursive", first, second)

        step("validate the export and the guide's example against the JSON Schema")
        header = (first / "namespaces/pay/scope.yaml").read_text().splitlines()[0]
        example = first / "namespaces/pay/example.yaml"
        example.write_text(f"{header}\n{EXAMPLE[2]}")
        run(*tools.manifest_validator(), *first.rglob("*.yaml"))
        example.write_text(f"{header}\n{EXAMPLE[2].replace('rotation_period', 'rotation')}")
        self.assertRaisesRegex(CommandFailed, "'rotation' was unexpected", run, *tools.manifest_validator(), example)

    def discard_requests(self):
        self.file.write_text(EXAMPLE[2])
        self.merge()
        for approval in self.cluster.json("auth", "approval", "list"):
            delete = ["auth", "approval", "delete", approval["name"]]
            if approval["requester"] == "operators/alice":
                self.cluster.cli(*delete, credentials="alice")
            else:
                self.run_job(*delete)


class Large(GitOpsCase):
    def test_interrupted_apply_continues_under_one_approval(self):
        keys = (f"kind: Key\nname: key-{number}\n" for number in range(RESOURCES))
        (self.work / "config/namespaces/default/keys.yaml").write_text("---\n".join(keys))
        step(f"request and approve {RESOURCES} keys")
        name = self.request()["approval"]
        self.assertEqual(len(self.approve(name)), RESOURCES)
        self.merge()

        step("kill the CI job once it shows progress")
        job = self.start_job("killed")
        wait_for("progress", lambda: job.assert_running() or any(progress(job)), timeout=LARGE_TIMEOUT)
        job.kill()

        step("run it again")
        job, started = self.start_job("resumed"), time.monotonic()
        while job.child.poll() is None:
            self.assertLess(time.monotonic() - started, LARGE_TIMEOUT)
            # The command reads the token file for every call, so a run can outlast one token.
            self.log_in_job()
            with contextlib.suppress(subprocess.TimeoutExpired):
                job.child.wait(timeout=60)
        applied = re.search(rf"^applied (\d+) changes under {name}$", job.log.read_text(), re.MULTILINE)
        self.assertTrue(applied and int(applied[1]) < RESOURCES, job.log.read_text()[-2000:])
        step(f"{applied[1]} keys in {time.monotonic() - started:.0f} s, with {len(progress(job))} lines of progress")
        self.assertGreater(len(progress(job)), 1)
        self.assertEqual(self.pending(), [])
        self.assertEqual(json.loads(self.run_job("apply", "config", "--prune", "--check", "-o", "json"))["changes"], [])

    def start_job(self, name):
        command = [tools.chancery(), "apply", "config", "--prune"]
        return self.cluster.spawn(name, command, env=self.log_in_job(), cwd=self.job)


def add_operators(cluster, **roles):
    """Enrolls operators, each with one cluster-wide role."""
    for name, role in roles.items():
        cluster.add_operator(name, "auditor")
        cluster.cli("role", "grant", f"operators/{name}", role, "--cluster-wide")
        cluster.cli("role", "revoke", f"operators/{name}", "auditor", "--namespace", "default")


def git(directory, *arguments):
    run("git", *arguments, env=GIT, cwd=directory)


def progress(job):
    """The number of finished changes at each line of progress that a job has printed."""
    return [int(number) - 1 for number in re.findall(r"(?m)^applying change (\d+) of \d+$", job.log.read_text())]


def without_files(changes):
    return [{field: value for field, value in change.items() if field != "file"} for change in changes]
