"""Installs and operates the Helm chart on a real Kubernetes, as docs/operate/kubernetes.md says."""

import contextlib
import functools
import json
import os
import shutil
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

from harness import kubernetes_tools, tools
from harness.cluster import Cluster
from harness.kubernetes import NODES, Kubernetes, images
from harness.process import CommandFailed, run, step
from harness.release import PODS, Release, blocks, is_ready, uninstall, wait_for
from suites.kubernetes_kms import KmsPlugin, TokenReview  # noqa: F401

# A directory in which Kubernetes keeps running for the next run.
KEPT = os.environ.get("KUBERNETES_DIR")
CLIENT_PORTS = {"api": 7443, "web": 7446, "pki": 8080, "vault": 8200, "aws": 7449, "kmip": 5696}
CURL = "curl --silent --show-error --fail --noproxy '*' --max-time 10"


@functools.cache
def shared_kubernetes():
    kubernetes = Kubernetes(KEPT or tools.TARGET / "kubernetes-state")
    if not KEPT:
        unittest.addModuleCleanup(shared_kubernetes.cache_clear)
        unittest.addModuleCleanup(lambda: kubernetes.stop() or shutil.rmtree(kubernetes.state))
    if not kubernetes.is_running():
        kubernetes.start()
    kubernetes.load_images()
    return kubernetes


class Installation(unittest.TestCase):
    """The tests of a subclass share one installation, and each relies on those before it."""

    @classmethod
    def setUpClass(cls):
        cls.has_failed = False
        stack = contextlib.ExitStack()
        cls.addClassCleanup(stack.close)
        kubernetes = cls.kubernetes = shared_kubernetes()
        uninstall(kubernetes)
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


class Chart(Installation):
    """The default installation."""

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
        release.write_values(f"image: {{ repository: registry.example.org/chancery, tag: {images.VERSION}-next }}")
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
        output = wait_for("the restore", lambda: release.shell(restore, CLUSTER_KEY=self.cluster_key))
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
        # An empty volume would count as one that is not mounted.
        copied = backups / "copied.chybackup"
        release.cli("backup", "create", "--out", copied)
        os.chown(copied, 10001, 10001)
        release.write_values(blocks("Use a volume instead of S3", "yaml")[0])
        release.shell(blocks("Upgrade")[0])
        release.wait_until_ready()
        release.cli("key", "create", "on-volume")
        wait_for("a segment of the log", lambda: any(backups.glob("log/*/*.chylog")))
        backup = wait_for("a backup", lambda: max(set(backups.glob("*.chybackup")) - {copied}, default=None))
        self.assertIn("verified", release.cli("backup", "verify", backup, "--backup-key", "backup.key"))

    def test_13_nodes_and_agents_get_their_sites(self):
        release = self.release
        for node in NODES:
            self.kubernetes.kubectl("label", "--overwrite", "node", node, f"topology.kubernetes.io/zone=zone-{node}")
        release.write_values(blocks("Use a volume instead of S3", "yaml")[0] + blocks("Span sites", "yaml")[0])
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


class ChartOptions(Installation):
    """An installation with every listener and the ServiceMonitors, which starts without agents."""

    def write_values(self, agents):
        listeners = "".join(f"{name}: {{ enabled: true }}\n" for name in CLIENT_PORTS if name != "api")
        self.release.write_values(listeners + blocks("Collect metrics", "yaml")[0] + agents)

    def test_1_installs_without_agents_in_restricted_namespace(self):
        release = self.release
        self.kubernetes.kubectl("apply", "--server-side", "--filename", kubernetes_tools.service_monitor_crd())
        self.write_values(blocks("Install without agents", "yaml")[0])
        *prepare, install, init = blocks("Install")
        release.shell("".join(prepare))
        release.kubectl("label", "namespace", "chancery", "pod-security.kubernetes.io/enforce=restricted")
        release.kubectl("wait", "--for=condition=Established", "crd/servicemonitors.monitoring.coreos.com")
        release.shell(install)

        step("the ServiceMonitor finds nodes that are not ready")
        self.assert_metrics({"node": "chancery_ready 0"})
        self.assertIn("has 3 healthy nodes\n", release.shell(init))
        release.connect_bob()
        kinds = "daemonsets,csidrivers,clusterroles,clusterrolebindings"
        self.assertEqual(release.get(kinds, "--selector=app.kubernetes.io/name=chancery")["items"], [])
        self.assertEqual(release.json("agent", "attestor", "list"), [])

    def test_2_every_listener_is_exposed(self):
        release = self.release
        ports = lambda spec, key="port": {each["name"]: each[key] for each in spec["ports"]}
        service, pod = release.get("service", "chancery")["spec"], release.get("pod", PODS[0])["spec"]
        self.assertEqual(ports(service), CLIENT_PORTS)
        self.assertEqual(ports(release.get("service", PODS[0])["spec"]), CLIENT_PORTS | {"peer": 7444})
        self.assertEqual(ports(pod["containers"][0], "containerPort"), CLIENT_PORTS | {"peer": 7444, "health": 7445})
        rules = release.get("networkpolicy", "chancery")["spec"]["ingress"]
        peers = {each["port"]: rule.get("from") for rule in rules for each in rule["ports"]}
        nodes = {"podSelector": {"matchLabels": service["selector"]}}
        prometheus = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}
        self.assertEqual(peers, dict.fromkeys(CLIENT_PORTS.values()) | {7444: [nodes], 7445: [prometheus]})

        step("each port answers through the Service")
        address, name = service["clusterIP"], "chancery.chancery.svc"
        release.shell(blocks("Expose more ports")[0], CHANCERY_ADDR=release.addresses())
        for listener in ("api", "vault", "aws", "kmip"):
            # KMIP ends the handshake after the server's certificate, because this client has none.
            command = f"openssl s_client -connect {address}:{CLIENT_PORTS[listener]} -servername {name}"
            command += f" -verify_hostname {name} -CAfile chancery-ca.pem || true"
            wait_for(listener, lambda: f"Verified peername: {name}" in release.shell(command), timeout=60)
        self.assertIn("x509-svid", release.shell(f"{CURL} --insecure https://{address}:7446/bundle"))
        self.assertRaisesRegex(CommandFailed, "error: 404", release.shell, f"{CURL} http://{address}:8080/pki/a/1.crl")

    def test_3_agents_can_be_added_and_monitored(self):
        release = self.release
        release.kubectl("label", "namespace", "chancery", "pod-security.kubernetes.io/enforce-")
        self.write_values("agents: { enabled: true }")
        release.shell(blocks("Upgrade")[0])
        self.assertIn("its agents can enroll", release.shell("chancery kubernetes init"))
        samples = {"agent": "chancery_agent_connected 1", "csi-driver": "chancery_csi_driver_ready 1"}
        self.assert_metrics(samples | {"node": "chancery_ready 1"})

        step("the API server knows every field of the chart")
        validate = "kubectl apply --server-side --force-conflicts --dry-run=server --validate=strict --filename=-"
        manifest = "helm get manifest chancery -n chancery"
        release.shell(f"{manifest} | {validate}")
        misspelled = f"{manifest} | sed s/relabelings/relabellings/ | {validate}"
        self.assertRaisesRegex(CommandFailed, r"\.relabellings", release.shell, misspelled)

    def assert_metrics(self, samples):
        """Checks that exactly these components have a ServiceMonitor, and that three targets of each have the sample."""
        monitors = {each["metadata"]["name"]: each for each in self.release.get("servicemonitors")["items"]}
        self.assertEqual(set(monitors), {f"chancery-{component}" for component in samples})
        for component, sample in samples.items():
            monitor = monitors[f"chancery-{component}"]
            self.assertEqual(monitor["metadata"]["labels"]["release"], "prometheus")
            wait_for(sample, lambda: [sample in text.splitlines() for text in self.scrape(monitor)] == [True] * 3)

    def scrape(self, monitor):
        """Follows a ServiceMonitor to its targets, and yields their metrics. A slice has the labels of its Service."""
        selector = ",".join(map("=".join, monitor["spec"]["selector"]["matchLabels"].items()))
        (endpoint,) = monitor["spec"]["endpoints"]
        for targets in self.release.get("endpointslices", "--selector", selector)["items"]:
            for target in targets.get("endpoints") or []:
                (port,) = (each["port"] for each in targets["ports"] if each["name"] == endpoint["port"])
                yield self.release.shell(f"{CURL} http://{target['addresses'][0]}:{port}/metrics")


class ChartTemplates(unittest.TestCase):
    """Renders the chart without a cluster."""

    def render(self, url="s3://backups", **values):
        values |= {"image": {"repository": "chancery"}, "seal": {"existingSecret": "unseal"}}
        values |= {"backup": {"url": url, "recipients": ["age1a"]}}
        options = ["--namespace=keys", "--kube-version", kubernetes_tools.KUBERNETES_VERSION, "--values=-"]
        chart = tools.REPOSITORY / "deploy/helm/chancery"
        return run(kubernetes_tools.helm(), "template", "kms", chart, *options, input=json.dumps(values))

    def test_optional_listeners_are_off_by_default(self):
        self.assertNotRegex(self.render(), r"\b(7446|8080|8200|7449|5696)\b")

    def test_listener_in_the_nodes_settings_is_exposed(self):
        port_lines = lambda text: [line for line in text.splitlines() if "ports:" in line or "containerPort" in line]
        expected = port_lines(self.render(pki={"enabled": True}))
        variable = {"name": "CHANCERY_PKI_LISTEN", "value": "[::]:8080"}
        for nodes in ({"config": "[pki]\nlisten = '[::]:8080'"}, {"env": [variable]}):
            text = self.render(nodes=nodes)
            self.assertEqual(port_lines(text), expected)
            self.assertNotIn("0.0.0.0:8080", text)

    def test_settings_that_cannot_work_are_refused(self):
        for values, message in [
            ({"nodes": {"config": "[web]\nlisten = '127.0.0.1:7446'"}}, "use 0.0.0.0:7446"),
            ({"nodes": {"env": [{"name": "CHANCERY_API_LISTEN", "value": "0.0.0.0:443"}]}}, "use 0.0.0.0:7443"),
            ({"nodes": {"config": "[log]\nlevel = 'debug'"}}, "must not repeat"),
            ({"url": "az://backups"}, "set azure.account"),
            ({"nodes": {"config": "[web"}}, "must be valid TOML"),
            ({"serviceMonitor": {"enabled": True}}, "set networkPolicy.metricsFrom"),
        ]:
            self.assertRaisesRegex(CommandFailed, message, self.render, **values)

    def test_other_clouds_get_their_settings(self):
        self.assertNotIn("region =", self.render("gs://backups", s3={"region": "eu-west-1"}))
        labels = {"azure.workload.identity/use": "true"}
        text = self.render("az://backups", azure={"account": "example"}, nodes={"podLabels": labels})
        self.assertIn('AZURE_STORAGE_ACCOUNT, value: "example"', text)
        self.assertEqual(text.count("azure.workload.identity/use"), 1)

    def test_agents_without_csi_driver_are_not_privileged(self):
        text = self.render(agents={"csiDriver": False})
        self.assertEqual(text.count("kind: DaemonSet"), 1)
        self.assertNotRegex(text, "kind: CSIDriver|privileged: true")

    def test_job_matches_the_alerts_for_any_release_name(self):
        text = self.render(serviceMonitor={"enabled": True}, networkPolicy={"enabled": False})
        self.assertIn("replacement: keys/chancery-kms-node\n", text)


def node_ids(status):
    return {node["node"] for node in status["nodes"]}


def time_of(text):
    return datetime.strptime(text, "%Y-%m-%dT%H:%M:%SZ")
