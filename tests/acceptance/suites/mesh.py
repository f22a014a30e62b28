"""Enforcement between services, with the files in deploy/mesh on real Envoy and nginx.

docs/operate/mesh.md describes the same setup for users. Each step restores what it changes.
"""

import contextlib
import hashlib
import http.client
import json
import math
import shutil
import socket
import ssl
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from harness import tools
from harness.cluster import Cluster
from harness.mesh import (
    ENVOYS,
    EXAMPLE,
    GREETING,
    NAMESPACE,
    OUTAGE_MAX,
    CheckClient,
    IdentityProvider,
    Mesh,
    send,
    shop_id,
)
from harness.process import TIMEOUT, step, wait_for

CHECKS = 5000
CHANGES = 100
FORBID_READS = """
@id("freeze")
forbid (principal, action == Action::"HttpRequest", resource == Service::"%s") when { context.method == "GET" };
""" % shop_id("orders")


class Services(unittest.TestCase):
    def test_mesh(self):
        step("install the proxies")
        tools.require("openssl")
        tools.envoy()
        tools.nginx()
        with Cluster() as self.cluster, Mesh(self.cluster) as self.mesh:
            self.start()
            for check in (
                self.allows_only_what_policy_permits,
                self.normalizes_paths,
                self.extended_paths_need_an_opt_in,
                self.refuses_bad_user_tokens,
                self.refuses_plaintext_and_foreign_peers,
                self.answers_only_attested_proxies,
                self.policy_diff_predicts_a_denial,
                self.posture_change_ends_tcp_connections,
                self.monitor_mode_reports_denials,
                self.quarantine_applies_to_open_connections,
                self.policy_status_lists_every_agent,
                self.measure_latencies,
                self.outage_fails_closed_after_the_limit,
            ):
                step(check.__name__.replace("_", " "))
                check()

    def start(self):
        step("start the cluster, the agents and the proxies")
        self.cluster.form()
        self.cluster.add_history()
        self.cluster.cli("namespace", "create", NAMESPACE)
        self.provider = IdentityProvider(self.cluster, "corp")
        self.token = self.provider.token()
        trust = ["--url", IdentityProvider.URL, "--jwks", self.provider.jwks]
        self.cluster.cli("auth", "identity-provider", "create", "corp", *trust, "--mesh-audience", NAMESPACE)
        self.policies = shutil.copytree(EXAMPLE / "policies", self.cluster.directory / "policies")
        (self.policies / "scope.yaml").write_text(f"{{kind: Scope, namespace: {NAMESPACE}, kinds: [Policy]}}")
        self.apply_policies()
        self.mesh.start_agents()
        self.mesh.create_entries()
        self.mesh.start_proxies()
        self.frontend, self.gateway = self.mesh.fetch_svid("frontend"), self.mesh.fetch_svid("gateway")
        self.wait_for_all_services()

    def allows_only_what_policy_permits(self):
        forged = {"x-chancery-peer": shop_id("admin"), "x-chancery-user": "users/corp/root"}
        for spelling in ("X.Chancery.{}", "x-chancery.{}", "X~CHANCERY+{}"):
            forged |= {spelling.format("Peer"): shop_id("admin"), spelling.format("User"): "users/corp/root"}
        for service in ("orders", "reports"):
            path = f"/{service}/1"
            expected = {"path": path, "peer": [shop_id("gateway")], "user": ["users/corp/alice"]}
            self.assertEqual(json.loads(self.call("GET", path, headers=forged).body), expected)
            # A service's own API token identifies no user.
            response = self.call("GET", path, to=service, svid=self.gateway, token="opaque", headers=forged)
            self.assertEqual(json.loads(response.body), expected | {"user": []})
            # Envoy refuses the request, and nginx drops the header.
            response = self.call("GET", path, to=service, svid=self.gateway, headers={"X_Chancery_User": "root"})
            self.assertTrue(response.status == 400 or json.loads(response.body) == expected, response)
            self.assertEqual(self.call("DELETE", path).status, 403)
            self.assertEqual(self.call("GET", path, to=service).status, 403, "the frontend bypassed the gateway")
            self.audited(service, "allow", peer=shop_id("gateway"))
            self.audited(service, "deny", peer=shop_id("frontend"), reason="no_permit", peer_address="127.0.0.1")
        self.assertEqual(self.call("GET", "/orders/1", token=None).status, 403)
        self.assertEqual(self.call("POST", "/orders/").status, 403)
        may_write = self.provider.token(scope="email orders:write")
        self.assertEqual(self.call("POST", "/orders/", token=may_write).status, 200)

        self.assertEqual(self.call_inventory(self.mesh.fetch_svid("orders")), GREETING)
        self.assertEqual(self.call_inventory(self.frontend), b"", "the frontend reached the inventory")
        self.audited("inventory", "deny", peer=shop_id("frontend"))
        self.audited("inventory", "allow", peer=shop_id("orders"))

    def normalizes_paths(self):
        for service in ("orders", "reports"):
            direct = {"to": service, "svid": self.gateway}
            response = self.call("GET", f"/admin/..//{service}/%31?a=b", **direct)
            self.assertEqual(json.loads(response.body)["path"], f"/{service}/1?a=b")
            for rest in ("../admin", "%2e%2e/admin", "..%2Fadmin", "..;/admin", "..\\admin", "%252e%252e/admin"):
                self.assertIn(self.call("GET", f"/{service}/{rest}", **direct).status, (400, 403), rest)

    def extended_paths_need_an_opt_in(self):
        # The example's Envoy rejects %2F before it asks the agent.
        for service, rest in (("orders", "1;v=2"), ("reports", "a%2Fb;v=2")):
            direct = {"to": service, "svid": self.gateway}
            self.assertEqual(self.call("GET", f"/{service}/{rest}", **direct).status, 403)
            self.set_mode(service, "enforce-extended-paths")
            self.wait_for_status(200, "GET", f"/{service}/{rest}", **direct)
            for attack in ("..%2Fadmin", "..;/admin", "a%2F%2e%2e%2F..%2Fadmin"):
                self.assertIn(self.call("GET", f"/{service}/{attack}", **direct).status, (400, 403), attack)
            self.assertEqual(self.call("DELETE", f"/{service}/{rest}", **direct).status, 403)
            self.set_mode(service, "enforce")

    def refuses_bad_user_tokens(self):
        hour_ago = int(time.time()) - 3600
        tokens = {
            "forged": IdentityProvider(self.cluster, "attacker").token(),
            # The header is {"alg":"none"}.
            "unsigned": f"eyJhbGciOiJub25lIn0.{self.token.split('.')[1]}.",
            "padded": f"{self.token}==",
            "expired": self.provider.token(iat=hour_ago - 60, exp=hour_ago),
            "wrong audience": self.provider.token(aud="other"),
        }
        for kind, token in tokens.items():
            for route in ({}, {"to": "reports", "svid": self.gateway}):
                response = self.call("GET", "/reports/1", token=token, **route)
                self.assertEqual(response.status, 401, kind)
                self.assertIn("invalid_token", response.headers["www-authenticate"])
        self.audited("gateway", "deny", reason="invalid_token")

    def refuses_plaintext_and_foreign_peers(self):
        for service in ("gateway", "orders", "inventory", "reports"):
            with socket.create_connection(("127.0.0.1", self.mesh.ports[service]), TIMEOUT) as connection:
                reply = exchange(connection, f"GET /{service}/1 HTTP/1.0\r\n\r\n".encode())
            self.assertNotEqual(reply, GREETING)
            self.assertNotIn(b" 200 ", reply)
        foreign = self.mesh.self_signed("foreign", "spiffe://other.example/ns/shop/gateway")
        forged = self.mesh.self_signed("forged", shop_id("gateway"))
        reasons = {None: "no_certificate", foreign: "foreign_trust_domain", forged: "invalid_certificate"}
        for svid, reason in reasons.items():
            with self.assertRaises(OSError, msg="the sidecar should end the handshake"):
                self.call("GET", "/orders/1", to="orders", svid=svid)
            self.assertEqual(self.call_inventory(svid), b"", reason)
            for service in ("gateway", "reports"):
                self.assertEqual(self.call("GET", "/reports/1", to=service, svid=svid).status, 403)
                detail = self.audited(service, "deny", reason=reason, peer_address="127.0.0.1")
                self.assertNotIn("peer", detail)
                if svid:
                    der = ssl.PEM_cert_to_DER_cert((svid / "svid.pem").read_text())
                    self.assertIn(hashlib.sha256(der).hexdigest(), detail["certificate"])

    def answers_only_attested_proxies(self):
        # The frontend's entry does not have --mesh, and no entry on the gateway's host has the ID of `orders`.
        cases = [("orders", "orders", True), ("frontend", "frontend", None), ("gateway", "orders", None)]
        for host, destination, expected in cases:
            with CheckClient(self.mesh.sockets[host], shop_id(destination), self.gateway, self.token) as client:
                self.assertIs(client.check(), expected, host)

    def policy_diff_predicts_a_denial(self):
        (self.policies / "freeze.cedar").write_text(FORBID_READS)
        diff = self.cluster.json("policy", "diff", self.policies, "--namespace", NAMESPACE)
        change = next(change for change in diff["newly_denied"] if change["http"] == "GET /orders/1")
        self.assertEqual(change["principal"], shop_id("gateway"))
        self.assertIn("freeze#freeze", change["reason"])
        self.assertFalse([change for change in diff["newly_denied"] if "/reports/" in change["http"]])
        self.assertEqual(self.call("GET", "/orders/1").status, 200)
        self.apply_policies()
        self.wait_for_status(403, "GET", "/orders/1")
        self.assertEqual(self.call("GET", "/orders/1").body, "denied by policy\n")
        self.assertEqual(self.call("GET", "/reports/1").status, 200)
        self.audited("orders", "deny", policy=f"namespaces/{NAMESPACE}/policies/freeze#freeze")
        (self.policies / "freeze.cedar").unlink()
        self.apply_policies()
        self.wait_for_status(200, "GET", "/orders/1")

    def posture_change_ends_tcp_connections(self):
        with self.connect_to_inventory() as connection:
            self.assertEqual(exchange(connection), GREETING)
            self.mesh.set_secure_boot("orders", False)
            # The connection is in use, so only its maximum age can end it.
            wait_for("the open connection to end", lambda: exchange(connection) == b"", retry_on=())
        wait_for("new connections to be refused", lambda: not self.reaches_inventory())
        self.audited("inventory", "deny", peer=shop_id("orders"), reason="no_permit")
        self.mesh.set_secure_boot("orders", True)
        wait_for("new connections to be allowed", self.reaches_inventory)

    def monitor_mode_reports_denials(self):
        self.set_mode("orders", "monitor")
        self.wait_for_status(200, "DELETE", "/orders/1")
        self.audited("orders", "allow", mode="monitor", would_deny="1", method="DELETE")
        self.set_mode("orders", "enforce")
        self.wait_for_status(403, "DELETE", "/orders/1")

    def quarantine_applies_to_open_connections(self):
        self.set_mode("gateway", "monitor")
        self.wait_for_status(200, "GET", "/orders/1", token=None)
        with contextlib.closing(self.mesh.connect("gateway", self.frontend)) as connection:
            self.assertEqual(send(connection, "GET", "/orders/1", self.token).status, 200)
            opened = connection.sock
            self.cluster.cli("security", "identity", "quarantine", "frontend", "--namespace", NAMESPACE)
            wait_for("the quarantine", lambda: send(connection, "GET", "/orders/1", self.token).status == 403)
            self.assertIs(connection.sock, opened)
        self.assertEqual(self.call("GET", "/orders/1", svid=None).status, 403, "omitting the certificate helped")
        self.audited("gateway", "deny", peer=shop_id("frontend"), reason="quarantined")
        self.set_mode("gateway", "enforce")
        self.cluster.cli("security", "identity", "release", "frontend", "--namespace", NAMESPACE)
        is_allowed = lambda: self.call("GET", "/orders/1", svid=self.mesh.fetch_svid("frontend")).status == 200
        wait_for("a new SVID", is_allowed)
        self.wait_for_status(403, "GET", "/orders/1", token=None)

    def policy_status_lists_every_agent(self):
        before = self.cluster.json("policy", "status", "--wait", "60s")
        (self.policies / "freeze.cedar").write_text(FORBID_READS)
        self.apply_policies()
        status = self.cluster.json("policy", "status", "--wait", "60s")
        self.assertEqual(self.call("GET", "/orders/1").status, 403, "the status was ahead of the agent")
        self.assertGreater(status["revision"], before["revision"])
        self.assertEqual([node["revision"] for node in status["nodes"]], [status["revision"]] * len(self.cluster.nodes))
        expected = {f"agents/{name}": status["revision"] for name in (*ENVOYS, "reports")}
        self.assertEqual({agent["name"]: agent["revision"] for agent in status["agents"]}, expected)
        (self.policies / "freeze.cedar").unlink()
        self.apply_policies()
        self.wait_for_status(200, "GET", "/orders/1")

    def measure_latencies(self):
        with CheckClient(self.mesh.sockets["orders"], shop_id("orders"), self.gateway, self.token) as client:
            samples = []
            for _ in range(CHECKS):
                start = time.perf_counter()
                is_allowed = client.check()
                samples.append(time.perf_counter() - start)
                self.assertIs(is_allowed, True)
            report("ext_authz round trip, including this client", samples)

            samples = []
            with ThreadPoolExecutor(1) as executor:
                for change in range(CHANGES):
                    is_allowed = change % 2 == 1
                    if is_allowed:
                        (self.policies / "freeze.cedar").unlink()
                    else:
                        (self.policies / "freeze.cedar").write_text(FORBID_READS)
                    start = time.perf_counter()
                    applied = executor.submit(self.apply_policies)
                    while client.check() is not is_allowed:
                        self.assertLess(time.perf_counter() - start, TIMEOUT, applied.done() and applied.exception())
                        time.sleep(0.001)
                    samples.append(time.perf_counter() - start)
                    applied.result()
            report("from starting `apply` to enforcement", samples)

    def outage_fails_closed_after_the_limit(self):
        for node in self.cluster.nodes:
            node.process.kill()
        stopped = time.monotonic()
        self.assertEqual(self.call("DELETE", "/orders/1").status, 403)
        for path in ("/orders/1", "/reports/1"):
            self.assertEqual(self.call("GET", path).status, 200)
        self.assertTrue(self.reaches_inventory())
        self.wait_for_status(503, "GET", "/orders/1")
        elapsed = time.monotonic() - stopped
        step(f"traffic continued for {elapsed:.0f} s, with max_outage = {OUTAGE_MAX} s")
        # The limit counts from the last heartbeat, which precedes the outage.
        self.assertGreater(elapsed, OUTAGE_MAX - 10, "traffic stopped early")
        self.wait_for_status(503, "GET", "/reports/1", to="reports", svid=self.gateway)
        wait_for("TCP connections to be refused", lambda: not self.reaches_inventory())
        for node in self.cluster.nodes:
            node.start()
        self.wait_for_all_services()
        self.audited("gateway", "deny", reason="stale_policy")

    def apply_policies(self):
        self.cluster.cli("apply", self.policies, "--prune", "--namespace", NAMESPACE)

    def set_mode(self, entry, mode):
        self.cluster.cli("entry", "update", entry, "--mesh", mode, "--namespace", NAMESPACE)

    def call(self, method, path, to="gateway", headers=None, **credentials):
        """Sends a request on a new connection. `svid` defaults to the frontend's, and `token` to a valid one."""
        with contextlib.closing(self.mesh.connect(to, credentials.get("svid", self.frontend))) as connection:
            return send(connection, method, path, credentials.get("token", self.token), headers)

    def wait_for_status(self, status, method, path, **options):
        has_status = lambda: self.call(method, path, **options).status == status
        wait_for(f"{method} {path} to return {status}", has_status, retry_on=(OSError, http.client.HTTPException))

    def wait_for_all_services(self):
        self.wait_for_status(200, "GET", "/orders/1")
        self.wait_for_status(200, "GET", "/reports/1")
        wait_for("the inventory", self.reaches_inventory)

    def call_inventory(self, svid):
        """Connects directly to the inventory's sidecar, and returns the first line that it sends."""
        connection = socket.create_connection(("127.0.0.1", self.mesh.ports["inventory"]), TIMEOUT)
        with self.mesh.tls(svid).wrap_socket(connection) as connection:
            return exchange(connection)

    def connect_to_inventory(self):
        """Connects as the orders application does, through its sidecar."""
        return socket.create_connection(("127.0.0.1", self.mesh.ports["orders-outbound"]), TIMEOUT)

    def reaches_inventory(self):
        with self.connect_to_inventory() as connection:
            return exchange(connection) == GREETING

    def audited(self, service, outcome, **expected):
        """Waits for an audit record of traffic to `service` that has the expected details, and returns its details."""
        resource = f"namespaces/{NAMESPACE}/services/{service}"

        def find():
            filters = ["--principal", f"agents/{service}", "--outcome", outcome, "--limit", "1000"]
            records = self.cluster.json("audit", "search", *filters)["records"]
            details = (record["detail"] for record in records if record["resource"] == resource)
            return next((detail for detail in details if expected.items() <= detail.items()), None)

        detail = wait_for(f"an audit record ({outcome}) for {service} with {expected}", find)
        self.assertGreaterEqual(int(detail["count"]), 1)
        return detail


def exchange(connection, data=b"ping\n"):
    """Sends data and returns the first line that arrives, or nothing if the connection is closed."""
    try:
        connection.sendall(data)
        with connection.makefile("rb") as reply:
            return reply.readline()
    except (ConnectionError, ssl.SSLError):
        return b""


def report(what, samples):
    p50, p99 = (sorted(samples)[math.ceil(len(samples) * share) - 1] * 1000 for share in (0.5, 0.99))
    step(f"{what}: p50 {p50:.3f} ms, p99 {p99:.3f} ms over {len(samples)} samples")
