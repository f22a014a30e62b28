"""A real Prometheus that scrapes a cluster and evaluates the shipped alerts."""

import json
import re
import urllib.parse
import urllib.request

from . import tools
from .process import free_port, wait_for

MONITORING = tools.REPOSITORY / "deploy/monitoring"


def runbook_urls():
    """The runbook of each shipped alert, by the alert's name."""
    return dict(re.findall(r"(?s)- alert: (\w+).*?runbook_url: (\S+)", (MONITORING / "alerts.yaml").read_text()))


def fetch(address, path):
    """The body of a plain HTTP response, fetched without a proxy."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}{path}", timeout=30) as response:
        return response.read().decode()


class Prometheus:
    """Scrapes the addresses of each job every second. The alerts are the shipped ones, with shorter durations."""

    def __init__(self, cluster, jobs):
        self._address = f"127.0.0.1:{free_port()}"
        self._cluster = cluster
        shipped = (MONITORING / "alerts.yaml").read_text()
        # A minute becomes a second. In a range it becomes two, so that the range covers the pause between two retries.
        rules = re.sub(r"for: (\d+)m\b", r"for: \1s", shipped)
        rules = re.sub(r"\[(\d+)m\]", lambda match: f"[{2 * int(match[1])}s]", rules)
        self.set_targets(jobs)
        discovery = {"files": [str(cluster.directory / "targets.json")], "refresh_interval": "1s"}
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(cluster.write("alerts.yaml", rules))],
            "scrape_configs": [{"job_name": "unused", "file_sd_configs": [discovery]}],
        }
        flags = ["--config.file", cluster.write("prometheus.yaml", json.dumps(config))]
        flags += ["--storage.tsdb.path", cluster.directory / "prometheus", "--web.listen-address", self._address]
        process = cluster.spawn("prometheus", [tools.prometheus("prometheus"), *flags])
        targets = sum(map(len, jobs.values()))
        wait_for("every target", lambda: process.assert_running() or len(self.query("up == 1")) == targets)

    def set_targets(self, jobs):
        """Replaces the addresses of each job, as service discovery does."""
        groups = [{"labels": {"job": job}, "targets": targets} for job, targets in jobs.items()]
        self._cluster.write("targets.new", json.dumps(groups)).rename(self._cluster.directory / "targets.json")

    def query(self, expression):
        """The series that an instant query returns. An invalid query raises an error."""
        path = "/api/v1/query?" + urllib.parse.urlencode({"query": expression})
        return json.loads(fetch(self._address, path))["data"]["result"]

    def firing(self):
        """The firing alerts, as pairs of a name and an instance, which is None for an alert about the cluster."""
        alerts = json.loads(fetch(self._address, "/api/v1/alerts"))["data"]["alerts"]
        labels = [alert["labels"] for alert in alerts if alert["state"] == "firing"]
        return {(each["alertname"], each.get("instance")) for each in labels}

    def rules(self):
        """Every rule, with its `health` and `annotations`."""
        groups = json.loads(fetch(self._address, "/api/v1/rules"))["data"]["groups"]
        return [rule for group in groups for rule in group["rules"]]
