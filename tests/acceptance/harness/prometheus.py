"""A real Prometheus that scrapes a cluster and evaluates the shipped alerts."""

import json
import re
import urllib.parse
import urllib.request

from . import tools
from .process import free_port, wait_for

MONITORING = tools.REPOSITORY / "deploy/monitoring"
# How many times shorter the alerts' `for` durations and range windows are in tests.
SPEEDUP = 30


def runbook_urls():
    """The runbook of each shipped alert, by the alert's name."""
    return dict(re.findall(r"(?s)- alert: (\w+).*?runbook_url: (\S+)", (MONITORING / "alerts.yaml").read_text()))


def fetch(address, path):
    """The body of a plain HTTP response, fetched without a proxy."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}{path}", timeout=30) as response:
        return response.read().decode()


class Prometheus:
    """Scrapes the addresses of each job every second. The alerts are the shipped ones, `SPEEDUP` times faster."""

    def __init__(self, cluster, jobs):
        self._address = f"127.0.0.1:{free_port()}"
        self._cluster = cluster
        shipped = (MONITORING / "alerts.yaml").read_text()
        rules = re.sub(r"(for: |\[)(\d+)m\b", lambda match: f"{match[1]}{int(match[2]) * 60 // SPEEDUP}s", shipped)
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
