"""Metrics, alerts, the dashboard and traces, with promtool, Prometheus and the OpenTelemetry Collector's receiver."""

import json
import os
import re
import secrets
import tempfile
import time
import unittest

from harness import tools
from harness.cluster import DAY, Cluster, ClusterCase
from harness.curl import Curl
from harness.process import free_port, run, step, wait_for
from harness.prometheus import MONITORING, Prometheus, fetch
from harness.sinks import OtlpReceiver, Sink

METRIC_NAME = r"chancery_[a-z_]+"


def documented_metrics():
    page = (tools.REPOSITORY / "docs/reference/metrics.md").read_text()
    return set(re.findall(rf"(?m)^\| `({METRIC_NAME})`", page))


def metric_names(text):
    """The metrics that a text names. The series of a histogram count as the histogram."""
    return {re.sub(r"_seconds_(bucket|sum|count)$", "_seconds", name) for name in re.findall(METRIC_NAME, text)}


def dashboard_queries():
    """Each panel's title with one of its queries, as Grafana would send it."""
    for panel in json.loads((MONITORING / "dashboard.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            query = target["expr"].replace("$job", "chancery").replace("$agents", "chancery-agents")
            yield panel["title"], query.replace("$__rate_interval", "1m")


class Rules(unittest.TestCase):
    def test_promtool_accepts_the_rules(self):
        run(tools.prometheus("promtool"), "check", "rules", "--lint-fatal", MONITORING / "alerts.yaml")

    def test_alerts_fire_on_the_right_data(self):
        """Each case changes some series of three healthy nodes, and lists every alert that fires 40 minutes later."""
        healthy = {"ready": "1x40", "sealed": "0x40", "raft_has_leader": "1x40", "time_seconds": "0+60x40"}
        ahead, behind = {"time_seconds": "7200+60x40"}, {"time_seconds": "-7200+60x40"}
        unready, sealed = {"ready": "0x40"}, {"ready": "0x40", "sealed": "1x40", "raft_has_leader": "0x40"}
        expiry = lambda kind, left: {f'expiry_timestamp_seconds,kind="{kind}",name=""': f"{left}+60x40"}
        survives = lambda now, planned: {'survives,loss="site"': f"{now}x40", 'survives_planned,loss="site"': planned}
        cases = [
            ([ahead | unready], ["NodeNotReady"]),
            ([ahead] * 2, ["ClocksDisagree"]),
            ([behind] * 3, ["ClocksDisagree"]),
            ([ahead | expiry("node_svid", 7200 + 1800)] * 3, ["ClocksDisagree"]),
            ([ahead | expiry("node_svid", 7200 + 600)] * 3, ["ClocksDisagree", "RenewalStuck"]),
            ([expiry("node_certificate", 12 * 3600) | expiry("ca", 48 * 3600)], []),
            ([expiry("node_certificate", 5 * 3600)], ["RenewalStuck"]),
            ([expiry("ca", 35 * 3600)], ["RenewalStuck"]),
            ([survives(0, "0x40")], []),
            ([survives(2, "3x40")], ["CannotSurviveLoss"]),
            ([sealed], ["NodeNotReady"]),
            ([sealed] * 3, ["NodeNotReady", "ClusterUnavailable"]),
            ([{"raft_has_leader": "0x40"}] * 3, ["ClusterUnavailable"]),
            ([{"backup_destination_failing": "1x40"}], ["BackupFailing"]),
            ([{"backup_last_success_timestamp_seconds": "0x40", "backup_interval_seconds": "0x40"}], ["BackupFailing"]),
            # An abandoned restore stalls protection for five minutes.
            ([{"protection_stalled": "0x34 1x5"}], []),
        ]
        tests = []
        for changes, alerts in cases:
            series = []
            for instance, changed in enumerate((changes + [{}] * 3)[:3]):
                for key, values in (healthy | changed).items():
                    name, _, labels = key.partition(",")
                    labels = f'job="chancery",instance="{instance}",{labels}'.rstrip(",")
                    series.append({"series": f"chancery_{name}{{{labels}}}", "values": values})
            firing = [{"labels": f'{{alertname="Chancery{alert}"}}', "value": 1} for alert in alerts]
            query = {"expr": 'group by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "40m"}
            checks = [query | {"exp_samples": firing}]
            tests.append({"name": str(changes), "interval": "1m", "input_series": series, "promql_expr_test": checks})
        with tempfile.NamedTemporaryFile("w") as file:
            json.dump({"rule_files": [str(MONITORING / "alerts.yaml")], "tests": tests}, file)
            file.flush()
            run(tools.prometheus("promtool"), "test", "rules", file.name)

    def test_the_hsm_alert_says_how_long_svids_keep_their_chain(self):
        values = {"issuer_hsm_unavailable": "1x9", "sealed": "0x9", "svid_chain_remaining_seconds": "360000x9"}
        series = [{"series": f'chancery_{name}{{instance="a"}}', "values": text} for name, text in values.items()]
        summary = "Node a cannot use an issuer's key in the HSM. SVIDs keep their chain for at least 4d 4h 0m 0s."
        name = "ChanceryIssuerHsmUnavailable"
        annotations = {"summary": summary, "runbook_url": f"docs/runbooks/README.md#{name.lower()}"}
        alert = {"exp_labels": {"instance": "a", "severity": "critical"}, "exp_annotations": annotations}
        check = {"alertname": name, "eval_time": "5m", "exp_alerts": [alert]}
        tests = [{"interval": "1m", "input_series": series, "alert_rule_test": [check]}]
        with tempfile.NamedTemporaryFile("w") as file:
            json.dump({"rule_files": [str(MONITORING / "alerts.yaml")], "tests": tests}, file)
            file.flush()
            run(tools.prometheus("promtool"), "test", "rules", file.name)

    def test_each_alert_has_a_complete_runbook(self):
        index = (tools.REPOSITORY / "docs/runbooks/README.md").read_text()
        for rule in (MONITORING / "alerts.yaml").read_text().split("- alert: ")[1:]:
            name = rule.split()[0]
            with self.subTest(name):
                path, anchor = re.search(r"runbook_url: (\S+)#(\S+)", rule).groups()
                self.assertEqual(anchor, name.lower())
                delay, severity = re.search(r"for: (\w+)\s+labels: {severity: (\w+)", rule).groups()
                self.assertIn(f"| [{name}](#{anchor}) | {severity} | {delay} |", index)
                section = (tools.REPOSITORY / path).read_text().split(f"\n## {name}\n")[1].split("\n## ")[0]
                parts = re.findall(r"(?m)^\*\*(\w+)\.\*\*", section)
                self.assertEqual(parts, ["Meaning", "Impact", "Diagnosis", "Fix"])

    def test_runbook_commands_and_flags_exist(self):
        pages = "".join(page.read_text() for page in (tools.REPOSITORY / "docs/runbooks").glob("*.md"))
        commands = set(re.findall(r"(?m)(?:^|`)chancery ([^`#|\n]+)", pages))
        self.assertGreater(len(commands), 30)
        for command in commands:
            with self.subTest(command):
                run(tools.chancery(), *command.replace("COPY_KEY", "0" * 64).lower().split(), "--help")


class Metrics(ClusterCase):
    """Three nodes and an agent that use every feature for which there is an alert."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        cluster.config = cluster.backup_config(every="1m") + Sink(cluster).config()
        cluster.form()
        cluster.cli("key", "create", "orders")
        cluster.cli("ca", "issuer", "create", "corp", "--self-signed", "--subject", "CN=Corp CA", "--path-length", 1)
        cluster.cli("ca", "bundle", "root", "set", "corp")
        cluster.cli("entry", "create", "web", "--parent", "agents/-", "--selector", f"unix:uid:{os.getuid()}")
        cls.agent = f"127.0.0.1:{free_port()}"
        files = [{"directory": cluster.directory / "web", "user": str(os.getuid())}]
        cluster.add_agent("host", files, config=f'metrics_listen = "{cls.agent}"\n[mesh]\nenabled = true')
        cls.curl = Curl(cluster, cluster.nodes[0])
        jobs = {"chancery": [node.health for node in cluster.nodes], "chancery-agents": [cls.agent]}
        cls.prometheus = Prometheus(cluster, jobs)

    def test_output_passes_promtool_and_is_documented(self):
        for address in [*(node.health for node in self.cluster.nodes), self.agent]:
            text = fetch(address, "/metrics")
            samples = "\n".join(re.findall(r"(?m)^\w+", text))
            self.assertLessEqual(metric_names(samples), documented_metrics())
            # promtool reads only the Prometheus text format. In OpenMetrics, a counter's metadata omits `_total`.
            for counter in re.findall(r"(?m)^# TYPE (\w+) counter$", text):
                text = re.sub(rf"(?m)^# (HELP|TYPE) {counter} ", rf"# \1 {counter}_total ", text)
            run(tools.prometheus("promtool"), "check", "metrics", input=text)

    def test_every_metric_of_the_alerts_and_the_dashboard_is_scraped(self):
        wanted = metric_names((MONITORING / "alerts.yaml").read_text() + (MONITORING / "dashboard.json").read_text())
        self.assertLessEqual(wanted, documented_metrics())
        # These need abuse, or Kubernetes. Unit tests compare the reference with what the code exports.
        wanted = {name for name in wanted if not re.search("rate_limited|kms_plugin|csi_driver|kubelet", name)}
        self.make_requests()
        for name in wanted:
            wait_for(name, lambda: self.prometheus.query(f"{name} or {name}_count"))
        self.assertEqual([rule["name"] for rule in self.prometheus.rules() if rule["health"] == "err"], [])

    def test_every_dashboard_query_returns_data(self):
        for title, query in dashboard_queries():
            # Prometheus answers an invalid query with an HTTP error.
            if not self.prometheus.query(query) and title != "Rate-limited calls":
                wait_for(f"data for `{query}`", lambda: self.make_requests() or self.prometheus.query(query))

    def test_expiry_and_backup_times_survive_a_restart(self):
        leader = self.cluster.leader()
        node = next(node for node in self.cluster.nodes if node is not leader)
        lifetimes = {"ca": 7, "node_certificate": 1, "last_admin": 365, "operator": 365}
        last_backup = "backup_last_success_timestamp_seconds"
        wait_for("a new backup", lambda: leader.metric(last_backup) > time.time() - 20)
        node.process.stop()
        stopped = time.time()
        node.start()
        node.wait_until_ready()
        self.assertLess(wait_for("the backup's time", lambda: node.metric(last_backup)), stopped)
        for kind, days in lifetimes.items():
            expiry = node.metric(f'expiry_timestamp_seconds{{kind="{kind}",name=""}}')
            self.assertAlmostEqual(expiry, time.time() + days * DAY, delta=3600, msg=kind)

    def make_requests(self):
        """Makes an encryption, and a call with an invalid credential."""
        self.curl("/v1/namespaces/default/keys/orders:encrypt", {"plaintext": "aGk="})
        self.curl("/v1/whoami", None, "-H", "Authorization: Bearer invalid", anonymous=True)


class Traces(unittest.TestCase):
    def test_forwarded_revocation_is_one_trace_on_two_nodes(self):
        with Cluster() as cluster:
            receiver = OtlpReceiver(cluster)
            receiver.start()
            cluster.config = f'tracing = {{ url = "{receiver.url()}", sample_ratio = 0 }}\n' + cluster.backup_config()
            cluster.form()
            cluster.cli("key", "create", "payroll")
            leader = cluster.leader()
            follower = next(node for node in cluster.nodes if node is not leader)
            curl = Curl(cluster, follower)
            trace, client_span = secrets.token_hex(16), secrets.token_hex(8)
            header = ["-H", f"traceparent: 00-{trace}-{client_span}-01"]
            self.assertEqual(curl("/v1/namespaces/default/keys/payroll:disable", {}, *header)[0], 200)

            def child(parent, name, node):
                wanted = {"trace": trace, "parent": parent, "name": name, "instance": node.address}.items()
                return wait_for(name, lambda: next((s for s in receiver.events() if wanted <= s.items()), None))

            received = child(client_span, "KeyService.DisableKey", follower)
            forward = child(received["span"], "forward", follower)
            executed = child(forward["span"], "KeyService.DisableKey", leader)
            for name in ("commit", "fence", "protection"):
                self.assertLessEqual(child(executed["span"], name, leader)["nanoseconds"], executed["nanoseconds"])
            self.assertEqual(received["attributes"], {"chancery.front_end": "http"})
            self.assertEqual({span["trace"] for span in receiver.events()}, {trace})
            self.assertNotIn("payroll", receiver.output.read_text())

            step("a refusal over gRPC is an error span")
            reject = [tools.grpcurl(), "-cacert", curl.ca_file, "-rpc-header", header[1], follower.address]
            with self.assertRaisesRegex(AssertionError, "Unauthenticated"):
                run(*reject, "chancery.cluster.v1.ClusterService/WhoAmI")
            refused = child(client_span, "ClusterService.WhoAmI", follower)
            self.assertEqual(refused["attributes"], {"chancery.front_end": "grpc", "error.type": "CREDENTIAL_REJECTED"})

            step("requests succeed while the receiver is down")
            receiver.process.stop()
            self.assertEqual(curl("/v1/whoami", None, *header)[0], 200)
            wait_for("dropped spans", lambda: follower.metric("trace_spans_dropped_total"))
