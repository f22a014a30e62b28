"""A real Kubernetes of three nodes on this machine, with no route to other networks. Needs root.

`machine.sh` isolates `control_plane.sh`, which in turn starts each `node.sh` in the same way. The tests' commands run
in the control plane's network, where they reach the API server and the pods.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import uuid
from pathlib import Path

from .. import kubernetes_tools, tools
from ..process import run, step, wait_for
from . import images

ADDRESS = "10.99.0.1"
NODES = ["n1", "n2", "n3"]
SCRIPTS = Path(__file__).parent


class Kubernetes:
    """The Kubernetes whose files are in `state`. It keeps running until `stop` is called."""

    def __init__(self, state):
        self.state = Path(state).resolve()
        runtime = kubernetes_tools.runtime()
        programs = [runtime / "wrappers", runtime / "usr/bin", runtime / "usr/sbin", kubernetes_tools.helm().parent]
        programs += ["/usr/sbin", "/usr/bin", "/sbin", "/bin"]
        self.env = {
            "PATH": ":".join(map(str, [kubernetes_tools.kubernetes(), *programs])),
            "HOME": str(self.state / "home"),
            "KUBECONFIG": str(self.state / "admin.conf"),
            "STATE": str(self.state),
            "NODES": str(len(NODES)),
            "CNI_PLUGINS": str(runtime / "usr/lib/cni"),
        }

    def is_running(self):
        return (self.state / "ready").exists() and self._init() is not None

    def start(self):
        if os.geteuid() != 0 or not Path("/sys/fs/cgroup/unified").is_dir():
            raise RuntimeError("this suite needs root, and cgroup v1 with v2 mounted at /sys/fs/cgroup/unified")
        for path in (self.state, tools.REPOSITORY):
            if any(path.is_relative_to(hidden) for hidden in ("/run", "/opt", "/var/lib", "/var/log")):
                raise RuntimeError(f"the nodes have their own /run, /opt, /var/lib and /var/log: move {path}")
        if self.state.exists() and any(self.state.iterdir()):
            if not (self.state / "control.cgroups").exists():
                raise RuntimeError(f"{self.state} is not empty")
            self.stop()
            shutil.rmtree(self.state)
        step(f"start Kubernetes; its logs are in {self.state / 'log'}")
        for name in ("log", "home"):
            (self.state / name).mkdir(parents=True)
        command = ["setsid", "--fork", SCRIPTS / "machine.sh", "control", SCRIPTS / "control_plane.sh"]
        with open(self.state / "log/control.log", "wb") as log:
            subprocess.run(command, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=True)
        wait_for("the control plane's machine", self._init)

        def is_ready():
            assert self._init(), (self.state / "log/control.log").read_text()
            return (self.state / "ready").exists()

        wait_for("Kubernetes", is_ready, timeout=600)

    def stop(self):
        """Ends the first process of the outer PID namespace, and with it all processes, mounts and networks."""
        if init := self._init():
            os.kill(init, signal.SIGKILL)
        with contextlib.suppress(FileNotFoundError):
            for group in filter(os.path.exists, (self.state / "control.cgroups").read_text().split()):
                wait_for("empty cgroups", lambda: run("find", group, "-depth", "-type", "d", "-delete") == "")
            (self.state / "control.pid").unlink()

    def load_images(self):
        step("build and import the images")
        for archive in images.build(self.state):
            for node in NODES:
                self.on_node(node, "ctr", "--namespace", "k8s.io", "images", "import", archive)
            archive.unlink()

    def tag_image(self, name, new_name):
        for node in NODES:
            self.on_node(node, "ctr", "--namespace", "k8s.io", "images", "tag", "--force", name, new_name)

    def create_volumes(self, count):
        """Gives each node `count` new volumes of the default storage class."""
        annotations = {"storageclass.kubernetes.io/is-default-class": "true"}
        self.apply({
            "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": annotations},
            "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer",
        })
        for node in NODES * count:
            name = f"{node}-{uuid.uuid4().hex[:8]}"
            (self.state / node / "lib/volumes" / name).mkdir(parents=True)
            term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}
            # Not `hostPath`, to which Kubernetes applies no fsGroup.
            spec = {"local": {"path": f"/var/lib/volumes/{name}"}, "storageClassName": "local"}
            spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [term]}}
            self._create_volume(name, "ReadWriteOnce", spec)

    def create_shared_claim(self, namespace, name, owner):
        """Creates a claim that every node can mount, and returns its directory."""
        directory = self.state / f"shared-{uuid.uuid4().hex[:8]}"
        directory.mkdir(mode=0o700)
        os.chown(directory, owner, owner)
        self._create_volume(directory.name, "ReadWriteMany", {"hostPath": {"path": str(directory)}})
        spec = {"volumeName": directory.name, "storageClassName": "", "accessModes": ["ReadWriteMany"]}
        spec["resources"] = {"requests": {"storage": "1Gi"}}
        metadata = {"name": name, "namespace": namespace}
        self.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
        return directory

    def enter(self):
        """The prefix that runs a command in the control plane's network."""
        return ["nsenter", f"--net=/proc/{self._init()}/ns/net"]

    def kubectl(self, *arguments, **options):
        return run(*self.enter(), "kubectl", *arguments, env=self.env, **options)

    def get(self, *arguments):
        return json.loads(self.kubectl("get", "--output=json", *arguments))

    def apply(self, resource):
        self.kubectl("apply", "--filename=-", input=json.dumps(resource))

    def on_node(self, node, *command):
        """Runs a command among a node's processes and mounts."""
        script = f'source {SCRIPTS}/common.sh; exec nsenter --target "$(init_of {node})" --net --mount --pid "$@"'
        outer = ["nsenter", "--target", self._init(), "--mount", "--pid"]
        return run(*outer, "bash", "-c", script, "bash", *command, env=self.env, timeout=600)

    def _create_volume(self, name, mode, spec):
        spec = spec | {"capacity": {"storage": "10Gi"}, "accessModes": [mode]}
        self.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})

    def _init(self):
        """The PID of the control plane's first process, if it is running."""
        with contextlib.suppress(OSError, ValueError):
            parent = int((self.state / "control.pid").read_text())
            # The PID may have been reused.
            if f"STATE={self.state}\0".encode() in Path(f"/proc/{parent}/environ").read_bytes():
                children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
                if children and Path(f"/proc/{parent}/comm").read_text() == "unshare\n":
                    return int(children[0])
        return None
