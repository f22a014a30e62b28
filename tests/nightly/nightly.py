"""Runs the checks that are too slow for CI, one after another, and ends with a table. `make nightly` calls this.

Each result is saved in target/nightly, beside the step's log. Running it again resumes: steps that passed on the same
sources are not repeated. A new run starts when the sources change, or after every step has passed. Several
processes that select different steps can share one run.
"""

import argparse
import fcntl
import fnmatch
import hashlib
import json
import os
import random
import signal
import subprocess
import sys
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
STEP_TIMEOUT_SECONDS = 4 * 3600
STOP_TIMEOUT_SECONDS = 60
LOG_TAIL_LINES = 30
PASSED, NOT_RUN = "passed", "not run"


def all_steps(seed):
    """Returns the shell command of each step, by name. Every module in tests/acceptance/suites is a step."""
    chaos_args = f"--no-skip --seed {seed}"
    long_tests = f"LONG_TESTS=1 CHANCERY_TEST_SEED={seed}"
    steps = {
        "advisories": "make advisories",
        "macos": "make check-macos",
        "long-tests": f"{long_tests} make test-ignored",
        "tests": f"{long_tests} cargo test --workspace --locked --no-fail-fast",
        "tour": "make programs PROFILE=dev && .ci/tour target/debug/chancery 2",
        "model": "make model",
        "sim-state": f"make sim-state SEED={seed}",
        "sim-raft": f"make sim SEEDS=1000 SEED={seed}",
        "sim-plants": "make sim-plants",
        "chaos": f"make test-tools chaos ROUNDS=3 CHAOS_ARGS='{chaos_args} --other $(NODE)'",
        "power-cut": f"make test-tools power-cut ROUNDS=24 CHAOS_ARGS='{chaos_args}'",
        "fuzz": f"make fuzz FUZZ_SEED={seed}",
        "bench-counts": "make bench-counts",
    }
    for path in sorted((REPOSITORY / "tests/acceptance/suites").glob("[a-z]*.py")):
        # Some suites import the tests of others. The pattern leaves those to their own step.
        steps[f"suite-{path.stem}"] = f"make acceptance SUITE={path.stem} ACCEPTANCE_ARGS='-k \"suites.{path.stem}.*\"'"
    return steps


@dataclass
class Run:
    """The saved progress of one run."""

    sources: str
    """What is being tested. See `sources_digest`."""
    seed: int = field(default_factory=lambda: random.randrange(1, 2**31))
    results: dict = field(default_factory=dict)
    """For each step that has ended, its `result` and its `seconds`."""

    @classmethod
    def load(cls, directory):
        """Returns the saved run, or None."""
        path = directory / "results.json"
        return cls(**json.loads(path.read_text())) if path.exists() else None

    @classmethod
    def resume(cls, directory, sources, names):
        """Returns the saved run if it tests the same sources and one of `names` has yet to pass, or else a new run."""
        saved = cls.load(directory)
        if saved and saved.sources == sources and not saved.has_passed(names):
            return saved
        return cls(sources)

    def save(self, directory, new_results=()):
        """Saves the run with `new_results`, and keeps the results that other processes have saved for it."""
        with (directory / "results.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            saved = self.load(directory)
            if saved and (saved.sources, saved.seed) == (self.sources, self.seed):
                self.results = saved.results
            self.results.update(new_results)
            temporary = directory / "results.json.new"
            temporary.write_text(json.dumps(asdict(self), indent=2) + "\n")
            temporary.replace(directory / "results.json")

    def result(self, name):
        return self.results.get(name, {}).get("result", NOT_RUN)

    def has_passed(self, names):
        return all(self.result(name) == PASSED for name in names)

    def table(self, names):
        """Returns the results as a Markdown table, which is also aligned for a terminal."""
        rows = [("Step", "Minutes", "Result"), ("---", "--:", "---")]
        for name in names:
            seconds = self.results.get(name, {}).get("seconds")
            rows.append((name, "" if seconds is None else f"{seconds / 60:.1f}", self.result(name)))
        width = max(len(name) for name, _, _ in rows)
        lines = [f"| {name:<{width}} | {minutes:>7} | {result:<18} |" for name, minutes, result in rows]
        passed = sum(self.result(name) == PASSED for name in names)
        return "\n".join(lines) + f"\n\n{passed} of {len(names)} steps passed, with seed {self.seed}.\n"


def run_steps(run, steps, directory, timeout=STEP_TIMEOUT_SECONDS):
    """Runs each step that has not passed, also after a failure, and saves the progress after each."""
    for name, command in steps.items():
        if run.result(name) == PASSED:
            continue
        log = directory / f"{name}.log"
        print(f"{time.strftime('%H:%M:%S')} {name}: {command}", flush=True)
        started = time.monotonic()
        result = run_command(command, log, timeout)
        run.save(directory, {name: {"result": result, "seconds": round(time.monotonic() - started)}})
        if result != PASSED:
            tail = log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
            print(*(f"    {line}" for line in tail), f"{name} {result}: see {log}", sep="\n", flush=True)


def run_command(command, log, timeout):
    """Runs a shell command with its output in `log`, and returns its result for the table."""
    with log.open("wb") as output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": subprocess.STDOUT}
        process = subprocess.Popen(command, shell=True, cwd=REPOSITORY, start_new_session=True, **streams)
    try:
        status = process.wait(timeout)
    except subprocess.TimeoutExpired:
        return "FAILED (timeout)"
    finally:
        stop_process_group(process)
    return PASSED if status == 0 else f"FAILED (exit {status})"


def stop_process_group(process):
    """Ends whatever a step has left running. SIGINT comes first, so that a suite can unmount its disks."""
    deadline = time.monotonic() + STOP_TIMEOUT_SECONDS
    try:
        os.killpg(process.pid, signal.SIGINT)
        while time.monotonic() < deadline:
            process.poll()
            os.killpg(process.pid, 0)
            time.sleep(0.1)
        os.killpg(process.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
    process.wait()


def sources_digest():
    """Returns a hash of the commit, the uncommitted changes and the settings that choose the programs under test."""

    def git(*arguments, **options):
        return subprocess.run(["git", *arguments], cwd=REPOSITORY, check=True, stdout=subprocess.PIPE, **options).stdout

    untracked = git("ls-files", "--others", "--exclude-standard")
    parts = [git("rev-parse", "HEAD"), git("diff", "--binary", "HEAD"), untracked]
    parts.append(git("hash-object", "--stdin-paths", input=untracked))
    parts += [os.environ.get(name, "").encode() for name in ("PROFILE", "CHANCERY_BIN")]
    return hashlib.sha256(b"\0".join(parts)).hexdigest()


def main():
    parser = argparse.ArgumentParser(prog="make nightly NIGHTLY_ARGS=", description=__doc__)
    parser.add_argument("patterns", nargs="*", metavar="STEP", help="run only these steps; * matches any text")
    parser.add_argument("--restart", action="store_true", help="discard the saved results")
    arguments = parser.parse_args()

    names, patterns = list(all_steps(seed=0)), arguments.patterns or ["*"]
    for pattern in patterns:
        if not fnmatch.filter(names, pattern):
            parser.error(f"no step matches `{pattern}`; the steps are: {' '.join(names)}")
    selected = [name for name in names if any(fnmatch.fnmatch(name, pattern) for pattern in patterns)]

    directory = REPOSITORY / "target/nightly"
    directory.mkdir(parents=True, exist_ok=True)
    run = Run(sources_digest()) if arguments.restart else Run.resume(directory, sources_digest(), names)
    run.save(directory)
    steps = all_steps(run.seed)
    for stop_signal in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop_signal, signal.default_int_handler)
    try:
        run_steps(run, {name: steps[name] for name in selected}, directory)
    except KeyboardInterrupt:
        print("\ninterrupted: run the same command to resume")
    (directory / "results.md").write_text(run.table(names))
    print(f"\n{run.table(names)}", end="")
    return 0 if run.has_passed(selected) else 1


if __name__ == "__main__":
    sys.exit(main())
