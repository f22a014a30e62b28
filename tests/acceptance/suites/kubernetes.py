"""Installs and operates the Helm chart on a real Kubernetes, as docs/operate/kubernetes.md says."""

import contextlib
import json
import os
import shutil
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

from harness import tools
from harness.cluster import Cluster
from harness.kubernetes import NODES, Kubernetes, images
from harness.process import CommandFailed, run, step
from harness.release import PODS, Release, blocks, is_ready, uninstall, wait_for
from suites.kubernetes_kms import KmsPlugin, TokenReview  # noqa: F401

# A directory in which Kubernetes keeps running for the next run.
KEPT = os.environ.get("KUBERNETES_DIR")


class Chart(unittest.TestCase):
    """The tests share one installation, and each relies on those before it."""

    @classmethod
    def setUpClass(cls):
        cls.has_failed = False
        stack = contextlib.ExitStack()
        cls.addClassCleanup(stack.close)
        kubernetes = cls.kubernetes = Kubernetes(KEPT or tools.TARGET / "kubernetes-state")
        if not KEPT:
            stack.callback(lambda: kubernetes.stop() or shutil.rmtree(kubernetes.state))
        if kubernetes.is_running():
            uninstall(kubernetes)
        else:
            kubernetes.start()
        kubernetes.load_images()
        kubernetes.create_volumes(3)
        kubernetes.kubectl("taint", "--overwrite", "node", "n3", "dedicated=test:NoSchedule")
        cls.scratch = Cluster()
        stack.callback(lambda: cls.scratch.__exit__(AssertionError if cls.has_failed else None, None, None))
        cls.release = Release(kubernetes, cls.scratch)

    def run(self, result):
        problems = len(result.failures + result.errors)
        super().run(result)
        if len(result.failures + result.errors) > problems:
            type(self).has_failed = True
            self.release.save_logs()

    def test_01_five_commands_install(self):
        release, commands = self.release, blocks("Install")
        self.assertLessEqual(len("".join(commands).replace("\\\n", "").splitlines()), 5)
        release.write_values()
        for command in commands:
            step(command.splitlines()[0])
            output = release.shell(command)
        self.assertIn("has 3 healthy nodes", output)
        type(self).cluster_key = output.split()[-1]
        release.wait_until_ready()
        release.connect_bob()
        self.assertEqual(release.json("auth", "approval", "rules")["required_approvals"], 1)
        for role in ("key-admin", "key-user"):
            release.cli("role", "grant", "operators/root", role, "--namespace", "default")
        self.assertEqual(sorted(release.pods("agent")), NODES, "the tainted node has an agent too")
        self.assertEqual(len(release.json("agent", "list")), 3)

        step("connect, and open the console")
        forward, commands = blocks("Connect")
        command = [*self.kubernetes.enter(), *forward.split()]
        process = self.scratch.spawn("port-forward", command, env=release.env)
        wait_for("the port", lambda: "Forwarding" in process.log.read_text())
        output = wait_for("the guide's commands to succeed", lambda: release.shell(commands))
        self.assertIn("https://127.0.0.1:7443/console/link#", output)
        page = release.shell("curl --silent --insecure --location --fail https://127.0.0.1:7443/console/")
        self.assertIn("Chancery", page)
        process.stop()

        step("the nodes' pods are `restricted`, and Kubernetes holds no credential but the passphrase")
        label = "kubectl label --dry-run=server namespace chancery pod-security.kubernetes.io/enforce=restricted 2>&1"
        warnings = release.shell(label)
        self.assertIn("chancery-agent-", warnings)
        self.assertNotRegex(warnings, r"chancery-\d\b")
        secrets = release.get("secrets", "--field-selector=type!=helm.sh/release.v1")["items"]
        self.assertEqual([secret["metadata"]["name"] for secret in secrets], ["chancery-unseal"])
        self.assertEqual(release.json("cluster", "token", "list"), [])

    def test_02_init_can_be_repeated(self):
        release, init = self.release, ["kubernetes", "init", "--trust-domain", "example.org"]
        self.assertEqual(release.cli(*init, "--dry-run"), "nothing to do\n")
        self.assertRaisesRegex(CommandFailed, "no credentials", release.cli, *init, "--credentials", "other")
        self.assertRaisesRegex(CommandFailed, "already has the trust domain", release.cli, *init[:-1], "example.com")

        step("finish a run that stopped just after it initialized the cluster")
        (release.directory / ".config/chancery/default/identity.json").unlink()
        release.kubectl("delete", "configmap", "chancery-cluster")
        release.shell("rm .config/chancery/default/trust*")
        result = release.json(*init)
        self.assertEqual((result["initialized"], result["joined"], result["pins_published"]), (False, [], True))
        self.assertEqual(result["cluster_key_hash"], self.cluster_key)

    def test_03_policy_decides_between_restricted_pods(self):
        for script in blocks("Give pods an identity")[:2]:
            self.release.shell(script, CHANCERY_ADDR=self.release.addresses())
        self.assert_traffic()
        self.assertRaisesRegex(CommandFailed, "403", self.call, "caller", "--post-data=x")
        self.assertRaisesRegex(CommandFailed, "wget: ", self.call, "other", url="http://server:8443/")
        denials = lambda: self.release.cli("audit", "search", "--action=HttpRequest", "--outcome=deny")
        wait_for("the audit record", lambda: "ns/default/other" in denials())

    def test_04_token_of_deleted_pod_does_not_attest(self):
        pod = self.release.pods("agent")["n3"]["metadata"]
        path = f"/var/lib/kubelet/pods/{pod['uid']}/volumes/kubernetes.io~projected/credentials/token"
        token = self.scratch.write("token", self.kubernetes.on_node("n3", "cat", path))
        token.chmod(0o600)
        pins = self.release.get("configmap", "chancery-cluster")["data"]
        command = [*self.kubernetes.enter(), tools.chancery(), "agent", "run", "--attestor=k8s", "--evidence-token", token]
        command += ["--cluster", pins["id"], "--cluster-key", pins["key"], "--addr", self.release.addresses()]

        def attests():
            directory = self.scratch.directory / os.urandom(4).hex()
            agent = self.scratch.spawn(directory.name, [*command, "--data-dir", directory, "--socket", directory / "s"])
            is_rejected = lambda: "rejected this agent's evidence" in agent.log.read_text()
            health = [tools.chancery(), "agent", "health", "--socket", directory / "s"]
            # While the real agent is connected, a valid token gets only as far as the check for a second key.
            wait_for("a result", lambda: is_rejected() or "with another key" in agent.log.read_text() or run(*health))
            agent.stop()
            return not is_rejected()

        self.assertTrue(attests())
        self.release.kubectl("delete", "pod", pod["name"])
        # The API server caches its result for ten seconds.
        wait_for("the token to be rejected", lambda: not attests(), timeout=60)
        self.release.wait_until_ready()

    def test_05_agent_that_kubelet_refuses_is_not_ready(self):
        release = self.release
        role = release.get("clusterrole", "chancery-agent")
        release.kubectl("patch", "clusterrole", "chancery-agent", '--patch={"rules": []}')
        try:
            wait_for("unready agents", lambda: not any(map(is_ready, release.pods("agent").values())))
        finally:
            release.kubectl("patch", "clusterrole", "chancery-agent", "--patch", json.dumps({"rules": role["rules"]}))
        release.wait_until_ready()

    def test_06_post_start_hook_gets_svid(self):
        fetch = {"exec": {"command": ["chancery", "agent", "svid", "fetch"]}}
        container = {"name": "main", "image": images.CHANCERY, "args": ["agent", "svid", "watch"]}
        container |= {"lifecycle": {"postStart": fetch}}
        container["volumeMounts"] = [{"name": "chancery", "mountPath": "/run/chancery", "readOnly": True}]
        container["securityContext"] = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
        spec = {"containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 1}
        spec["securityContext"] = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
        spec["volumes"] = [{"name": "chancery", "csi": {"driver": "csi.chancery.internal", "readOnly": True}}]
        metadata = {"name": "hook", "namespace": "example"}
        self.kubernetes.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
        pod = lambda: self.kubernetes.get("--namespace=example", "pod", "hook")
        wait_for("the hook", lambda: pod()["status"]["phase"] != "Pending")
        self.assertEqual(pod()["status"]["phase"], "Running")
        logs = lambda: self.kubernetes.kubectl("logs", "--namespace=example", "hook")
        wait_for("the SVID", lambda: "spiffe://example.org/ns/default/default" in logs())
        self.kubernetes.kubectl("delete", "--namespace=example", "pod", "hook")

    def test_07_deleted_pods_return(self):
        release = self.release
        status = release.wait_until_ready()
        leader = next(node for node in status["nodes"] if node["node"] == status["leader"])
        name = leader["api_address"].split(".")[0]
        before = release.get("pod", name)
        release.kubectl("delete", "pod", name)
        self.assertEqual(node_ids(release.wait_until_ready()), node_ids(status))
        after = release.get("pod", name)["status"]
        self.assertNotEqual(after["podIP"], before["status"]["podIP"])
        ready = next(each["lastTransitionTime"] for each in after["conditions"] if each["type"] == "Ready")
        seconds = (time_of(ready) - time_of(after["containerStatuses"][0]["state"]["running"]["startedAt"])).seconds
        step(f"the node was ready {seconds} s after its start")
        self.assertLess(seconds, 20, "the peers must not wait for the DNS cache, which lasts 30 s")

        step("running pods keep their socket when the agents and the CSI driver restart")
        release.kubectl("delete", "pods", "--selector=app.kubernetes.io/component in (agent, csi-driver)")
        release.wait_until_ready()
        self.assert_traffic()

    def test_08_new_agent_waits_for_sealed_cluster(self):
        release, socket = self.release, "--socket=/var/lib/chancery/node/admin.sock"
        for pod in PODS:
            release.kubectl("exec", pod, "--", "chancery", "seal", "seal", socket)
        self.kubernetes.on_node("n3", "sh", "-c", "rm -r /var/lib/chancery-agent/*")
        release.kubectl("delete", "pod", release.pods("agent")["n3"]["metadata"]["name"])
        name = wait_for("the new agent", lambda: release.pods("agent").get("n3"))["metadata"]["name"]
        wait_for("the agent to find the cluster sealed", lambda: "sealed" in release.kubectl("logs", name))
        release.kubectl("delete", "pods", *PODS)
        release.wait_until_ready()
        self.assertEqual(release.get("pod", name)["status"]["containerStatuses"][0]["restartCount"], 0)

    def test_09_lost_volume_is_replaced_only_on_request(self):
        release = self.release
        before = node_ids(release.wait_until_ready())
        lose, replace = blocks("Replace a lost volume")
        release.shell(lose)
        install = blocks("Install")[-1]
        self.assertRaisesRegex(CommandFailed, "its volume is now empty", release.shell, install)
        release.shell(replace)
        self.assertEqual(node_ids(release.wait_until_ready()), before - {"node-1"} | {"node-4"})

    def test_10_upgrade_fails_no_call(self):
        release = self.release
        release.cli("key", "create", "load")
        uids = lambda: {pod["metadata"]["uid"] for part in ("node", "agent") for pod in release.pods(part).values()}
        before, calls = uids(), 0
        self.kubernetes.tag_image(images.CHANCERY, f"{images.CHANCERY}-next")
        release.write_values("image: { repository: registry.example.org/chancery, tag: 0.1.0-next }")
        with ThreadPoolExecutor() as pool:
            upgrade = pool.submit(release.shell, blocks("Upgrade")[0])
            while not upgrade.done():
                release.json("encrypt", "load", input="data")
                calls += 1
            upgrade.result()
        step(f"{calls} calls succeeded during the upgrade")
        release.kubectl("rollout", "status", "daemonset/chancery-agent")
        release.wait_until_ready()
        self.assertFalse(before & uids())
        self.assert_traffic()

    def test_11_restore_keeps_data_and_revocations(self):
        release = self.release
        for key in ("kept", "disabled"):
            release.cli("key", "create", key)
            release.cli("encrypt", key, "--out", f"{key}.bin", input="secret")
        wipe, restore, join = blocks("Restore a backup")
        release.cli("key", "disable", "disabled")

        step("lose every volume")
        release.shell(wipe)
        install = blocks("Install")[-1].strip() + " --credentials new"
        self.assertRaisesRegex(CommandFailed, "this release had a cluster", release.shell, install)
        output = wait_for("a minute without writes", lambda: release.shell(restore, CLUSTER_KEY=self.cluster_key))
        self.assertNotIn("quarantine", output)
        restart, init = join.splitlines()
        release.shell(restart)
        self.assertIn(self.cluster_key, release.shell(init))
        release.wait_until_ready()
        self.assertEqual(release.cli("decrypt", "--in", "kept.bin"), "secret")
        self.assertRaisesRegex(CommandFailed, "is disabled", release.cli, "decrypt", "--in", "disabled.bin")

        step("new pods get identities from the restored cluster")
        self.kubernetes.kubectl("delete", "--namespace=example", "pods", "--all")
        self.assert_traffic()

    def test_12_backups_go_to_a_volume(self):
        release = self.release
        backups = self.kubernetes.create_shared_claim("chancery", "backups", 10001)
        release.write_values(blocks("Use a volume instead of S3", "yaml")[0])
        release.shell(blocks("Upgrade")[0])
        release.wait_until_ready()
        release.cli("key", "disable", "load")
        wait_for("a segment of the log", lambda: any(backups.glob("log/*/*.chylog")))
        backup = wait_for("a backup", lambda: max(backups.glob("*.chybackup"), default=None))
        self.assertIn("verified", release.cli("backup", "verify", backup, "--backup-key", "backup.key"))

    def test_13_nodes_and_agents_get_their_sites(self):
        release = self.release
        for node in NODES:
            self.kubernetes.kubectl("label", "--overwrite", "node", node, f"topology.kubernetes.io/zone=zone-{node}")
        release.write_values(blocks("Span sites", "yaml")[0])
        release.shell(blocks("Upgrade")[0])
        release.kubectl("rollout", "status", "daemonset/chancery-agent")
        expected = {pod["metadata"]["name"]: f"zone-{node}" for node, pod in release.pods("node").items()}
        sites = lambda: {each["api_address"].split(".")[0]: each["site"] for each in release.json("status")["nodes"]}
        wait_for("the nodes' sites", lambda: sites() == expected)
        for node, pod in release.pods("agent").items():
            path = f"/var/lib/kubelet/pods/{pod['metadata']['uid']}/volumes/kubernetes.io~empty-dir/config/agent.toml"
            self.assertIn(f'site = "zone-{node}"', self.kubernetes.on_node(node, "cat", path))
        self.assert_traffic()

    def call(self, client, *options, url="http://127.0.0.1:9000/"):
        command = ["exec", "--namespace=example", f"deployment/{client}", "--container=application", "--"]
        return self.kubernetes.kubectl(*command, "wget", "-qO-", *options, url)

    def assert_traffic(self):
        def is_denied():
            try:
                self.fail(f"the other client received {self.call('other')!r}")
            except CommandFailed as failure:
                return "403 Forbidden" in str(failure)

        wait_for("the allowed request", lambda: self.call("caller") == "hello\n")
        wait_for("the denied request", is_denied)


def node_ids(status):
    return {node["node"] for node in status["nodes"]}


def time_of(text):
    return datetime.strptime(text, "%Y-%m-%dT%H:%M:%SZ")
