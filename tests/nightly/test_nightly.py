"""Tests how a nightly run handles failures and resumes. Shell commands take the place of its steps."""

import contextlib
import io
import os
import tempfile
import unittest
from pathlib import Path

from nightly import Run, all_steps, run_steps


class Nightly(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)
        self.steps = {
            "first": f"test -e {self.directory}/fixed",
            "second": f"echo ran >>{self.directory}/second",
        }

    def run_all(self, sources="commit", **options):
        run = Run.resume(self.directory, sources, self.steps)
        with contextlib.redirect_stdout(io.StringIO()):
            run_steps(run, self.steps, self.directory, **options)
        return run

    def runs_of_second_step(self):
        return len((self.directory / "second").read_text().splitlines())

    def test_a_failure_is_reported_and_later_steps_run(self):
        run = self.run_all()
        self.assertFalse(run.has_passed(self.steps))
        self.assertRegex(run.table(self.steps), r"first .* FAILED \(exit 1\).*\n.*second .* passed.*\n\n1 of 2 steps")

    def test_resuming_repeats_only_what_has_not_passed(self):
        seed = self.run_all().seed
        (self.directory / "fixed").touch()
        run = self.run_all()
        self.assertTrue(run.has_passed(self.steps))
        self.assertEqual((run.seed, self.runs_of_second_step()), (seed, 1))

    def test_processes_with_different_steps_share_a_run(self):
        Run("commit").save(self.directory)
        runs = {name: Run.resume(self.directory, "commit", self.steps) for name in self.steps}
        with contextlib.redirect_stdout(io.StringIO()):
            for name, run in runs.items():
                run_steps(run, {name: "true"}, self.directory)
        self.assertTrue(Run.resume(self.directory, "commit", ["third"]).has_passed(self.steps))

    def test_changed_sources_start_a_new_run(self):
        self.run_all()
        self.run_all(sources="another commit")
        self.assertEqual(self.runs_of_second_step(), 2)

    def test_a_complete_run_is_not_resumed(self):
        (self.directory / "fixed").touch()
        self.run_all()
        self.run_all()
        self.assertEqual(self.runs_of_second_step(), 2)

    def test_a_hung_step_is_stopped(self):
        self.steps = {"hung": "exec sleep 600"}
        self.assertEqual(self.run_all(timeout=0.1).result("hung"), "FAILED (timeout)")

    def test_a_step_leaves_no_process_running(self):
        # The child is in the step's process group, and the step waits until it has written its ID.
        child = "import os, signal; signal.signal(signal.SIGINT, signal.SIG_DFL); print(os.getpid(), flush=True)"
        pid = self.directory / "pid"
        self.steps = {"leaky": f"python3 -c '{child}; signal.pause()' >{pid} & until test -s {pid}; do sleep 0.1; done"}
        self.run_all()
        self.assertRaises(OSError, os.readlink, f"/proc/{int(pid.read_text())}/exe")

    def test_suites_are_discovered(self):
        self.assertLessEqual({"suite-vault", "suite-acme"}, set(all_steps(seed=1)))
