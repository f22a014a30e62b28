"""An admin's workstation, which installs and operates the Helm chart with the commands of its guide."""

import json
import re
import textwrap
import time

from . import process, tools
from .approvals import with_approval
from .kubernetes import ADDRESS, NODES
from .process import run
from .seaweedfs import SeaweedFS

GUIDE = (tools.REPOSITORY / "docs/operate/kubernetes.md").read_text()
PODS = [f"chancery-{ordinal}" for ordinal in range(3)]
TIMEOUT = 300


def blocks(section, language="sh"):
    """The code blocks of a section of the guide."""
    text = re.split(r"\n#+ ", re.split(rf"\n#+ {section}\n", GUIDE)[1])[0]
    return [textwrap.dedent(code) for code in re.findall(rf"```{language}\n(.*?) *```", text, re.DOTALL)]


def wait_for(what, condition, timeout=TIMEOUT, **options):
    """Like `process.wait_for`, but polls less often, because each `kubectl` takes CPU time from the pods."""
    return process.wait_for(what, lambda: time.sleep(1) or condition(), timeout, **options)


class Bucket(SeaweedFS):
    bucket = "example-chancery"


class Release:
    """Keeps its files and processes in `scratch`, a `Cluster` without nodes."""

    def __init__(self, kubernetes, scratch):
        self.kubernetes, self.directory = kubernetes, scratch.directory
        (self.directory / "bin").mkdir()
        (self.directory / "bin/chancery").symlink_to(tools.chancery())
        (self.directory / "deploy").symlink_to(tools.REPOSITORY / "deploy")
        passphrase = scratch.write("passphrase", "the admin's passphrase\n")
        passphrase.chmod(0o600)
        self.env = kubernetes.env | {
            "PATH": f"{self.directory / 'bin'}:{kubernetes.env['PATH']}",
            "HOME": self.directory,
            "XDG_CONFIG_HOME": self.directory / ".config",
            "CHANCERY_PASSPHRASE_FILE": passphrase,
            "CHANCERY_TIMEOUT": "60s",
        }
        self.bucket = Bucket(scratch, ADDRESS, kubernetes.enter())
        self.shell("chancery --credentials bob auth operator key create > bob.pub")

    def connect_bob(self):
        """Connects the second admin, who then approves every request."""
        pins = self.get("configmap", "chancery-cluster")["data"]
        self._bob("auth", "operator", "key", "join", "bob", "--cluster", pins["id"], "--cluster-key", pins["key"])

    def write_values(self, more=""):
        """Writes the guide's values, and adds the bucket's endpoint and credentials. The nodes tolerate all taints."""
        (values,) = blocks("Install", "yaml")
        variables = [{"name": name, "value": value} for name, value in Bucket.credentials.items()]
        values = values.replace("region: eu-west-1", f'region: us-east-1, endpoint: "{self.bucket.endpoint}"')
        values += f"  env: {json.dumps(variables)}\n  tolerations: [{{ operator: Exists }}]\n"
        for line in more.splitlines():
            values = re.sub(rf"(?m)^{line.split(':')[0]}: .*\n", "", values) + line + "\n"
        (self.directory / "values.yaml").write_text(values)

    def shell(self, script, **variables):
        return self._run("bash", "-euo", "pipefail", "-c", script, env=variables)

    def cli(self, *arguments, env=None, **options):
        """Runs `chancery` as the admin, against the nodes' Services."""
        return self._run("chancery", *arguments, env={"CHANCERY_ADDR": self.addresses()} | (env or {}), **options)

    def json(self, *arguments, **options):
        return json.loads(self.cli(*arguments, "--output=json", **options))

    def addresses(self):
        services = self.get("services", *PODS)["items"]
        return ",".join(f"{service['spec']['clusterIP']}:7443" for service in services)

    def kubectl(self, *arguments, **options):
        return self.kubernetes.kubectl("--namespace=chancery", *arguments, timeout=TIMEOUT, **options)

    def get(self, *arguments):
        return self.kubernetes.get("--namespace=chancery", *arguments)

    def pods(self, component):
        """The pods of `node`, `agent` or `csi-driver` by the name of their Kubernetes node."""
        pods = self.get("pods", f"--selector=app.kubernetes.io/component={component}")["items"]
        return {pod["spec"].get("nodeName"): pod for pod in pods if "deletionTimestamp" not in pod["metadata"]}

    def wait_until_ready(self):
        for component in ("node", "csi-driver", "agent"):
            wait_for(component, lambda: sum(map(is_ready, self.pods(component).values())) == len(NODES))
        return wait_for("three healthy nodes", lambda: len((status := self.json("status"))["nodes"]) == 3 and status)

    def save_logs(self):
        """Saves the state and the logs of all pods in the scratch directory."""
        (self.directory / "pods.txt").write_text(self.kubernetes.kubectl("describe", "pods", "--all-namespaces"))
        for node in NODES:
            run("cp", "-rT", self.kubernetes.state / node / "log/pods", self.directory / "pods")

    def _bob(self, *arguments):
        return self.cli("--credentials", "bob", *arguments)

    def _run(self, *command, env, **options):
        options |= {"env": self.env | env, "cwd": self.directory, "timeout": TIMEOUT}
        return with_approval(lambda: run(*self.kubernetes.enter(), *command, **options), self._bob)


def uninstall(kubernetes):
    """Removes what an earlier run left."""
    for namespace in ("example", "chancery"):
        kubernetes.kubectl("delete", "namespace", namespace, "--ignore-not-found", timeout=TIMEOUT)
    kinds = "clusterroles,clusterrolebindings,csidrivers"
    kubernetes.kubectl("delete", kinds, "--selector=app.kubernetes.io/name=chancery")
    kubernetes.kubectl("delete", "persistentvolumes", "--all")
    for node in NODES:
        run("rm", "-rf", kubernetes.state / node / "lib/volumes")


def is_ready(pod):
    return any(each["type"] == "Ready" and each["status"] == "True" for each in pod["status"].get("conditions", []))
