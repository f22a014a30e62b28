"""Generates audit records and inspects the logs and archives that hold them."""

import json
import subprocess
import uuid

from . import tools
from .process import environment, run, wait_for

KEY = "orders"


def archive_config(directory, interval):
    """The `[audit.archive]` table for a directory, which this function creates."""
    directory.mkdir()
    return f'[audit.archive]\nurl = "{directory.as_uri()}"\ninterval = "{interval}"\n'


def add_tenant(cluster):
    """Creates the key `KEY` and the operator `tenant`, which may only use keys."""
    cluster.cli("key", "create", KEY)
    cluster.add_operator("tenant", "key-user")


def traffic_command(cluster, calls):
    """The command with which the tenant makes `calls` calls, spread over all nodes, without retries."""
    addresses = ",".join(node.address for node in cluster.nodes)
    target = ["--credentials", cluster.directory / "tenant", "--addr", addresses]
    return [tools.bench(), "traffic", *target, "--key", f"namespaces/default/keys/{KEY}", "--calls", calls]


def make_calls(cluster, calls, *flags):
    """Makes calls as the tenant and returns how many succeeded."""
    result = json.loads(run(*traffic_command(cluster, calls), *flags))
    return result["encrypted"] + result["decrypted"]


def counted_calls(cluster):
    """The uses of `KEY` that the cluster has counted."""
    return sum(row["protect_count"] + row["process_count"] for row in cluster.json("key", "rewrap-status", KEY))


def mark(cluster, node):
    """Adds a record to a node's log, and returns the marker with which `find` finds it."""
    marker = uuid.uuid4().hex
    cluster.cli("encrypt", KEY, "--context", f"marker={marker}", "--out", cluster.directory / marker, node=node)
    return marker


def find(cluster, marker, node=None):
    """The record with this marker, or None."""
    result = cluster.json("audit", "search", "--context", f"marker={marker}", node=node)
    return next(iter(result["records"]), None)


def public_key(cluster):
    return cluster.cli("audit", "public-key").strip()


def log_sizes(cluster, column="records"):
    """A column of `audit status` for every log, including those of removed nodes."""
    return {row["log"]: row[column] for row in cluster.json("audit", "status")["logs"]}


def verify(cluster, *flags):
    """The report of `audit verify`, whether or not verification succeeded."""
    return _report(flags, cluster.cli_environment())


def verify_offline(directory, key, *flags):
    """The report of `audit verify --dir`, which runs without credentials or a cluster address."""
    return _report(["--dir", directory, "--key", key, *flags], {"CHANCERY_CREDENTIALS": directory / "no-credentials"})


def segments(directory, pattern):
    """The index ranges of the files in `directory` that are named FIRST-END.*, as sorted (first, end, path)."""
    return sorted((*map(int, path.name.split(".")[0].split("-")), path) for path in directory.glob(pattern))


def first_stored(node, log):
    """The index of the oldest record of `log` on the node's disk."""
    paths = (node.data / "audit" / log).iterdir()
    return min(int(path.name[:20]) for path in paths if path.suffix in (".log", ".zst"))


def archived_size(archive, log):
    """The number of records of `log` that the objects in `archive` cover, from index 0 without a hole."""
    size = 0
    for first, end, _ in segments(archive / log, "*.jsonl.zst"):
        if first <= size:
            size = max(size, end)
    return size


def wait_for_archive(cluster):
    """Waits until the cluster has archived every record written so far, and returns the sizes of the logs."""
    sizes = log_sizes(cluster)

    def is_archived():
        archived = log_sizes(cluster, "archived")
        return all(archived[log] >= size for log, size in sizes.items())

    wait_for("every record to be archived", is_archived)
    return sizes


def assert_archive_holds(archive, sizes):
    for log, size in sizes.items():
        assert archived_size(archive, log) >= size, f"{archive} has {archived_size(archive, log)} of {size} in {log}"


def archive_directory(cluster, root):
    """The cluster's directory in an archive."""
    return root / cluster.json("cluster", "status")["cluster_id"]


def _report(flags, env):
    command = [tools.chancery(), "audit", "verify", "-o", "json", *map(str, flags)]
    done = subprocess.run(command, env=environment(env), capture_output=True, text=True, timeout=1800)
    # Any other status, such as that of a usage error, is not a verdict.
    assert done.returncode in (0, 7), f"`audit verify` exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    report = json.loads(done.stdout or '{"ok": false}')
    assert report["ok"] == (done.returncode == 0), report
    return report | {"stderr": done.stderr}
