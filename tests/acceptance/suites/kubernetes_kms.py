"""A real kube-apiserver with a Chancery cluster outside it: the KMS plugin, and attestation by TokenReview.

docs/operate/kubernetes-kms.md describes the same steps for users. The `kubernetes` suite includes these classes.
"""

import base64
import contextlib
import http.client
import json
import unittest

from harness import tools
from harness.api_server import ApiServer
from harness.cluster import Cluster
from harness.process import CommandFailed, free_port, step, wait_for

KEY = ("etcd", "--namespace", "kubernetes")


class KmsPlugin(unittest.TestCase):
    def test_secrets_are_stored_through_the_plugin(self):
        with Cluster() as cluster:
            self.cluster, self.plugin, self.health = cluster, None, f"127.0.0.1:{free_port()}"
            cluster.form()
            cluster.cli("namespace", "create", "kubernetes")
            cluster.cli("key", "create", *KEY)
            key_id = cluster.json("key", "describe", *KEY)["key_id"]
            cluster.add_operator("control-1", "key-user", namespace="kubernetes")
            api = self.api = ApiServer(cluster)

            step("the plugin starts while Chancery is down")
            for node in cluster.nodes:
                node.process.stop()
            self.start_plugin()
            self.wait_for_plugin(503, "no node responded")
            for node in cluster.nodes:
                node.start()
            self.wait_for_plugin(200, "ready")

            step("etcd holds only ciphertext")
            self.start_api_server()
            self.write("old")
            self.assertTrue(self.stored("old").startswith(b"k8s:enc:kms:v2:chancery:"))
            self.assertNotIn(b"value-of-old", self.stored("old"))
            self.assertIn(f"{key_id}/1".encode(), self.stored("old"))

            step("the API server follows a rotation")
            cluster.cli("key", "rotate", *KEY)
            second = f"{key_id}/2".encode()
            wait_for("a Secret under version 2", lambda: self.write("new") or second in self.stored("new"), timeout=240)
            self.assertNotIn(second, self.stored("old"))

            step("both versions decrypt after the plugin is killed, the API server restarts and a node is lost")
            cluster.nodes[0].process.kill()
            self.start_plugin()
            self.start_api_server()
            self.assert_readable("old", "new")

            step("the old version can be disabled once every Secret is rewritten")
            cluster.nodes[0].start()
            api.kubectl("replace", "-f", "-", input=api.kubectl("get", "secrets", "--all-namespaces", "-o", "json"))
            self.assertIn(second, self.stored("old"))
            cluster.cli("key", "disable", *KEY, "--version", 1)
            self.start_api_server()
            self.assert_readable("old", "new")

            step("the API server keeps reading and writing during an outage")
            for node in cluster.nodes:
                node.process.stop()
            self.wait_for_plugin(503, "")
            wait_for("the API server to notice", lambda: not self.is_provider_healthy())
            self.write("outage")
            self.assert_readable("old", "outage")
            for node in cluster.nodes:
                node.start()
            wait_for("the API server to recover", self.is_provider_healthy)

            step("a disabled key makes the plugin unhealthy")
            cluster.cli("key", "disable", *KEY)
            self.wait_for_plugin(503, "disabled")

    def start_plugin(self):
        if self.plugin:
            self.plugin.kill()
        listen = ["--listen", self.cluster.directory / "kms.sock", "--health-listen", self.health]
        command = [tools.chancery(), "kubernetes", "kms-plugin", *KEY, *listen]
        environment = self.cluster.cli_environment("control-1") | {"CHANCERY_TIMEOUT": "10s"}
        self.plugin = self.cluster.spawn("kms-plugin", command, env=environment)

    def wait_for_plugin(self, status, text):
        def has_status():
            self.plugin.assert_running()
            with contextlib.closing(http.client.HTTPConnection(self.health, timeout=10)) as connection:
                connection.request("GET", "/readyz")
                response = connection.getresponse()
                return response.status == status and text in response.read().decode()

        wait_for(f"the plugin to answer {status} {text}", has_status)

    def start_api_server(self):
        provider = {"apiVersion": "v2", "name": "chancery", "endpoint": f"unix://{self.cluster.directory}/kms.sock"}
        resources = [{"resources": ["secrets"], "providers": [{"kms": provider}]}]
        config = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
        self.api.start(f"--encryption-provider-config={self.cluster.write('encryption.json', json.dumps(config))}")

    def is_provider_healthy(self):
        with contextlib.suppress(CommandFailed):
            return self.api.kubectl("get", "--raw", "/readyz/kms-providers") == "ok"

    def write(self, name):
        self.api.kubectl("delete", "secret", name, "--ignore-not-found")
        self.api.kubectl("create", "secret", "generic", name, f"--from-literal=value=value-of-{name}")

    def stored(self, name):
        return self.api.stored(f"/registry/secrets/default/{name}")

    def assert_readable(self, *names):
        for name in names:
            value = self.api.kubectl("get", "secret", name, "-o", "jsonpath={.data.value}")
            self.assertEqual(base64.b64decode(value).decode(), f"value-of-{name}")


class TokenReview(unittest.TestCase):
    def test_only_the_token_of_a_live_pod_attests(self):
        with Cluster() as cluster:
            self.cluster, api = cluster, ApiServer(cluster)
            api.start()
            token_file = cluster.write("reviewer.token", api.tokens["chancery"])
            settings = {"api_server": api.url, "ca_file": api.ca_file, "token_file": token_file}
            cluster.config = "[kubernetes]\n" + "".join(f'{name} = "{value}"\n' for name, value in settings.items())
            output = cluster.init()
            self.pin = ["--cluster", output["cluster_id"], "--cluster-key", output["cluster_key_hash"]]

            step("the attestor is refused until the node may review tokens")
            attestor = ["agent", "attestor", "set", "k8s", "--kubernetes", "--audience", "chancery", "--agent", "k8s-{node}"]
            for condition in ("sub=system:serviceaccount:default:agent", "kubernetes.io/node/name={node}"):
                attestor += ["--condition", condition]
            with self.assertRaisesRegex(CommandFailed, "`create` on `tokenreviews`"):
                cluster.cli(*attestor)
            api.kubectl("create", "clusterrolebinding", "r", "--clusterrole=system:auth-delegator", "--user=chancery")
            wait_for("the attestor", lambda: cluster.cli(*attestor))

            api.kubectl("create", "serviceaccount", "agent")
            live, deleted = (self.pod_token(api, node) for node in ("n1", "n2"))
            api.kubectl("delete", "pod", "n2", "--force", "--grace-period=0")

            step("the token of a deleted pod and a forged token are rejected")
            forged = f"{live.rpartition('.')[0]}.{deleted.rpartition('.')[2]}"
            for name, token in (("deleted", deleted), ("forged", forged)):
                agent = self.start_agent(name, token)
                wait_for(f"the agent with the {name} token to exit", lambda: agent.child.poll())
                self.assertIn("rejected this agent's evidence", agent.log.read_text())

            step("an agent waits while the API server is down, and then enrolls")
            api.process.kill()
            agent = self.start_agent("live", live)
            wait_for("the agent to wait", lambda: agent.assert_running() or "cannot enroll" in agent.log.read_text())
            api.start()
            health = ["agent", "health", "--socket", cluster.directory / "live.sock"]
            wait_for("the agent", lambda: agent.assert_running() or cluster.cli(*health))
            self.assertEqual([row["name"] for row in cluster.json("agent", "list")], ["agents/k8s-n1"])

    def pod_token(self, api, node):
        """Creates a pod that is named after its node, and returns a token that is bound to it."""
        spec = {"spec": {"nodeName": node, "serviceAccountName": "agent"}}
        wait_for("the pod", lambda: api.kubectl("run", node, "--image=none", f"--overrides={json.dumps(spec)}"))
        bound = ["--bound-object-kind=Pod", f"--bound-object-name={node}"]
        return api.kubectl("create", "token", "agent", "--audience=chancery", *bound).strip()

    def start_agent(self, name, token):
        cluster = self.cluster
        files = ["--data-dir", cluster.directory / name, "--socket", cluster.directory / f"{name}.sock"]
        evidence = ["--attestor", "k8s", "--evidence-token", cluster.write(f"{name}.token", token)]
        command = [tools.chancery(), "agent", "run", *files, *evidence, *self.pin, "--addr", cluster.nodes[0].address]
        return cluster.spawn(name, command)
