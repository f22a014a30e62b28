"""A cluster whose nodes are in several sites, with its backup destination and its clients elsewhere."""

import json
import shutil

from . import seaweedfs
from .cluster import Cluster, Node
from .network import Network
from .process import CommandFailed, wait_for

SITES = ("east", "west", "north")
# The sites of the backup destination and of this process.
STORAGE, CLIENTS = "storage", "clients"
ROUND_TRIP = 0.05


class SiteCluster(Cluster):
    """Each site is a network namespace. While the cluster exists, this thread is in that of the clients."""

    def __init__(self):
        super().__init__(vault_api=True, aws_api=True)
        # The nodes that applications call. Like a DNS record, it lists a lost node until an operator removes it.
        self.published = []
        self._next_site = SITES[0]

    def start(self):
        """Starts the network, SeaweedFS, and the first node, which is in the first site."""
        self.network = self._cleanup.enter_context(Network([*SITES, STORAGE, CLIENTS], ROUND_TRIP))
        self._cleanup.enter_context(self.network.inside(CLIENTS))
        with self.network.inside(STORAGE):
            s3 = seaweedfs.SeaweedFS(self, self.network.address(STORAGE))
        self.env |= s3.credentials | {"NO_PROXY": "*"}
        bucket = {"url": f"s3://{s3.bucket}/backups", "endpoint": s3.endpoint, "region": seaweedfs.REGION}
        self.config = self.backup_config(**bucket, site=STORAGE)
        self.init()
        self.published = self.nodes[:]

    def join(self, site, learner=False, replaces=None):
        """Joins a node in `site`, and publishes it once it is ready and has its role."""
        self._next_site, token = site, self.directory / f"node-{self._started_nodes + 1}.token"
        request = ["replace", self._member(replaces)["node"]] if replaces else ["token", "create", "--for", "node"]
        self.cli("cluster", *request, "--out", token)
        node = self._new_node()
        node.start("--join", token, *(["--learner"] if learner else []))
        node.wait_until_ready()
        wait_for(f"{node} to have its role", lambda: (row := self._member(node)) and row["voting"] != learner)
        if replaces:
            wait_for(f"the removal of {replaces}", lambda: not self._member(replaces))
        self.published = self.nodes[:]

    def remove(self, node):
        """Removes a node from the cluster, by force if it is lost."""
        is_lost = node not in self.nodes
        self.cli("cluster", "remove", self._member(node)["node"], *(["--force"] if is_lost else []))
        if not is_lost:
            self.nodes.remove(node)
            node.process.stop()
        self.published = self.nodes[:]

    def destroy(self, site):
        """Drops a site's packets, kills its nodes and deletes their data. Returns the nodes."""
        lost = self.abandon(site)
        self.network.disconnect(site)
        for node in lost:
            node.process.assert_running()
            node.process.child.kill()
        for node in lost:
            node.process.child.wait()
            shutil.rmtree(node.data)
        return lost

    def abandon(self, site):
        """Stops administering the nodes of a site, and returns them."""
        abandoned = [node for node in self.nodes if node.site == site]
        self.nodes = [node for node in self.nodes if node.site != site]
        return abandoned

    def restore_in(self, site):
        """Restores the lost cluster from the destination, as one node in `site`."""
        self._next_site = site
        with self.network.inside(site):
            self.restore("--force")
        self.published = self.nodes[:]

    def promote(self, node, *flags):
        """Makes a surviving learner the only node of the cluster."""
        node.process.stop()
        settings = ["--data-dir", node.data, "--config", self.directory / f"{node}.toml"]
        with self.network.inside(node.site):
            self.cli("cluster", "recover", *settings, "--backup-key", self.backup_key, *flags)
        node.start()
        node.wait_until_ready()

    def _member(self, node):
        """The node's row of `cluster status`, if any. After a restore, its name there is not the one it has here."""
        try:
            output = self.cli("cluster", "status", "-o", "json")
        except CommandFailed as failure:
            # The command also fails if it can show that a node is unhealthy.
            if not (output := failure.done.stdout):
                raise
        return next((row for row in json.loads(output)["nodes"] if row["api_address"] == node.address), None)

    def _new_node(self):
        self._started_nodes += 1
        self.nodes.append(SiteNode(self, self._started_nodes, self._next_site))
        return self.nodes[-1]


class SiteNode(Node):
    """A node that runs in the network namespace of its `site`."""

    def __init__(self, cluster, id, site):
        super().__init__(cluster, id, cluster.directory, cluster.network.address(site))
        self.site, self.config = site, f'site = "{site}"\n'

    def start(self, *flags):
        with self._cluster.network.inside(self.site):
            super().start(*flags)
