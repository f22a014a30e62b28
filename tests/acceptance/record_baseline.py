"""Adds a data directory, backup and ciphertexts to the new baseline in tests/baseline. Run it with `make baseline`.

The node runs with its clock set back, so every credential and authority in the baseline has already expired. The
test that opens the baseline therefore behaves the same today as it will in ten years.
"""

import contextlib
import http.client
import json
import re
import shutil
import ssl
from pathlib import Path

from harness import audit, tools
from harness.cluster import DAY, Cluster
from harness.mesh import IdentityProvider
from harness.process import run, step, wait_for

AGE = 2 * 365 * DAY
MESSAGE = "Every later build must be able to read this.\n"
# Keys are named after their algorithms, in these directories of the baseline.
KEYS = {
    "ciphertexts": ["aes-256-gcm", "chacha20-poly1305"],
    "signatures": ["ed25519", "ecdsa-p256-sha-256", "rsa-pss-2048-sha-256"],
    "macs": ["hmac-sha-256"],
}


def use_keys(cluster, out, version):
    """Writes KEY.VERSION with the output of every key."""
    commands = {
        "ciphertexts": ["encrypt", "--context", "purpose=baseline"],
        "signatures": ["crypto", "sign"],
        "macs": ["crypto", "mac", "generate"],
    }
    for kind, keys in KEYS.items():
        (out / kind).mkdir(exist_ok=True)
        for key in keys:
            cluster.cli(*commands[kind], key, "--in", out / "message.txt", "--out", out / kind / f"{key}.{version}")


def add_rows(cluster, suffix):
    """Adds keys in several states, and other resources."""
    for state in ("disabled", "scheduled", "pre-active"):
        cluster.cli("key", "create", f"{state}-{suffix}", "--label", f"state={state}", "--max-uses", "100000")
    cluster.cli("key", "update", f"disabled-{suffix}", "--max-uses", "none")
    cluster.cli("key", "disable", f"disabled-{suffix}")
    cluster.cli("key", "disable", f"scheduled-{suffix}")
    cluster.cli("key", "destroy", f"scheduled-{suffix}", "--force")
    cluster.cli("key", "rotate", f"pre-active-{suffix}", "--pre-active")
    cluster.cli("key", "alias", "create", f"current-{suffix}", "--key", "aes-256-gcm")
    cluster.cli("namespace", "create", f"tenant-{suffix}", "--dns-suffix", f"{suffix}.example.org")
    cluster.cli("entry", "create", f"web-{suffix}", "--parent", "agents/-", "--selector", "unix:uid:1000")
    name = f"former-{suffix}"
    public_key = cluster.cli("auth", "operator", "key", "create", "--dangerous-unencrypted-key", credentials=name)
    cluster.cli("auth", "operator", "enroll", name, "--role", "admin", "--cluster-wide", input=public_key)
    cluster.cli("auth", "operator", "revoke", f"operators/{name}")


def scim(node, token, method, path, body):
    """Sends a SCIM request and returns the resource's ID. The node's certificate has expired, so it is not verified."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/scim+json"}
    with contextlib.closing(http.client.HTTPSConnection(node.address, context=context, timeout=60)) as connection:
        connection.request(method, f"/scim/v2/{path}", json.dumps(body), headers)
        response = connection.getresponse()
        text = response.read().decode()
    assert response.status in (200, 201), text
    return json.loads(text)["id"]


def add_access_rows(cluster, node, suffix):
    """Adds an identity provider, tokens, SCIM users and groups, signals, a group, policies and a posture report."""
    provider, group = f"corp-{suffix}", f"team-{suffix}"
    trust = ["--url", f"https://{provider}.example.org", "--jwks", IdentityProvider(cluster, provider).jwks]
    audiences = ["--client-id", "chancery", "--mesh-audience", "shop"]
    cluster.cli("auth", "identity-provider", "create", provider, *trust, *audiences)
    cluster.cli("auth", "token", "create")
    token = cluster.json("auth", "identity-provider", "create-scim-token", provider)["token"]
    alice = scim(node, token, "POST", f"{provider}/Users", {"userName": "alice", "externalId": "1"})
    scim(node, token, "POST", f"{provider}/Users", {"userName": "bob", "active": False})
    scim(node, token, "POST", f"{provider}/Groups", {"displayName": "Engineering", "members": [{"value": alice}]})
    cluster.cli("security", "risk", "set", f"users/{provider}/alice", "high")
    members = ["--member", f"identityProviders/{provider}/groups/Engineering", "--member", f"users/{provider}/carol"]
    cluster.cli("auth", "group", "create", group, *members)
    cluster.cli("auth", "group", "update", group, "--remove", f"users/{provider}/carol")
    cluster.cli("role", "grant", f"groups/{group}", "key-user", "--label", "state=disabled")
    cluster.cli("role", "grant", f"users/{provider}/alice", "key-decrypter", "--key", "aes-256-gcm", "--ttl", "8h")
    cedar = f'forbid (principal in Group::"{group}", action == Action::"Decrypt", resource);\n'
    for scope in (["--cluster-wide"], ["--namespace", "default"]):
        cluster.cli("apply", cluster.write(f"rules-{suffix}.cedar", cedar), *scope)
    proxy = ["--parent", "agents/-", "--selector", "unix:uid:1001", "--mesh", "enforce"]
    cluster.cli("entry", "create", f"proxy-{suffix}", *proxy)
    agent = f"host-{suffix}"
    cluster.add_agent(agent)
    reported = lambda: [row["name"] for row in cluster.json("agent", "list") if row.get("posture")]
    wait_for("a posture report", lambda: any(name.endswith(agent) for name in reported()), timeout=30)
    cluster.agents[agent].stop()


def force_snapshot(cluster, node):
    """Destroys a key urgently, which makes the node replace its log with a snapshot."""
    cluster.cli("namespace", "update", "default", "--min-waiting-period", "0s")
    cluster.cli("key", "create", "destroyed", "--waiting-period", "0s")
    cluster.cli("key", "disable", "destroyed")
    cluster.cli("key", "destroy", "destroyed", "--force", "--erase-now")
    wait_for("a snapshot", lambda: list(node.data.glob("raft/snapshots/*.snapshot")))


def record_audit_files(cluster, node, out):
    """Makes the node compress a segment, and saves a checkpoint, an export and the archive."""

    def has_compressed_segment():
        cluster.cli("key", "list")
        return list(node.data.glob("audit/node-1/*.zst"))

    wait_for("a compressed segment", has_compressed_segment, timeout=600)
    (out / "audit-key.txt").write_text(audit.public_key(cluster) + "\n")
    cluster.cli("audit", "checkpoint", "--out", out / "audit-checkpoint.txt")
    cluster.cli("audit", "export", "--out", out / "audit-export")
    audit.wait_for_archive(cluster)


def record(cluster, out):
    archive = cluster.directory / "archive"
    cluster.config = '[audit]\nmax_size = "4MiB"\n' + audit.archive_config(archive, interval="20s")
    (out / "message.txt").write_text(MESSAGE)
    recipient = run(tools.chancery(), "backup", "keygen", "--out", out / "backup-identity.txt").split()[0]
    cluster.env["CHANCERY_BACKUP_RECIPIENTS"] = recipient
    (out / "cluster-key.txt").write_text(cluster.init()["cluster_key_hash"] + "\n")
    [node] = cluster.nodes
    all_keys = [key for keys in KEYS.values() for key in keys]

    step("the part that is in the snapshot")
    for key in all_keys:
        cluster.cli("key", "create", key, "--algorithm", key)
    use_keys(cluster, out, 1)
    add_rows(cluster, "a")
    add_access_rows(cluster, node, "a")
    force_snapshot(cluster, node)

    step("the part that is in the log")
    for key in all_keys:
        cluster.cli("key", "rotate", key)
    use_keys(cluster, out, 2)
    add_rows(cluster, "b")
    add_access_rows(cluster, node, "b")
    record_audit_files(cluster, node, out)
    cluster.cli("backup", "create", "--out", out / "backup.chybackup")
    # Killed, as in a crash, so that it cannot compact its log on the way out.
    node.process.child.kill()
    node.process.child.wait()
    shutil.copytree(archive, out / "audit-archive")
    # The node recreates these files, which are large or cannot be committed.
    shutil.copytree(node.data, out / "data", ignore=shutil.ignore_patterns("*.sock", "reserve*", "index-*"))
    for segment in out.glob("data/audit/*/*.log"):
        # Drop the preallocated space, but not the zeros that the last record may end with.
        segment.write_bytes(segment.read_bytes().rstrip(b"\0") + bytes(64))


def main():
    with Cluster(clock_offset=-AGE) as cluster:
        out = Path(cluster.directory, "baseline")
        out.mkdir()
        record(cluster, out)
        (out / "COMMIT").write_text(run("git", "rev-parse", "HEAD", cwd=tools.REPOSITORY))
        version = re.search(r'^version = "(.+)"', (tools.REPOSITORY / "Cargo.toml").read_text(), re.MULTILINE)[1]
        baseline = tools.BASELINES / f"release-{version}"
        # `make baseline` has just created the directory, with the simulation's log.
        assert [path.name for path in baseline.iterdir()] == ["entries.msgpack"], f"{baseline} is already recorded"
        shutil.copytree(out, baseline, dirs_exist_ok=True)


if __name__ == "__main__":
    main()
