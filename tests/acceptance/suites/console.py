"""Every page and action of the web console in Chromium, on a cluster with a history and real traffic.

Most tests share one cluster, whose approval rules are off unless a test needs them. Every test also fails on a script
error, a CSP violation or a request to another origin.
"""

import contextlib
import functools
import http.server
import json
import os
import re
import shlex
import statistics
import threading
import time
import unittest
from urllib.parse import quote

from harness import tools
from harness.approvals import REQUEST
from harness.browser import DESKTOP, PHONE, SCREENSHOTS, Tab, chromium
from harness.cluster import Cluster, spiffe_id
from harness.company import CANARY, DNS_SUFFIX, Company
from harness.keycloak import LOGIN_CLIENT, PASSWORD, Keycloak
from harness.mesh import IdentityProvider, shop_id
from harness.process import CommandFailed, free_port, run, step, wait_for

KEY_COUNT = int(os.environ.get("CONSOLE_KEYS", 3000))
PAGE_SIZE = 50
CSP = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
# Leaves an attribute or a text area, and adds an element. It has no spaces, so that it also fits in a path.
HOSTILE = "\"'></textarea><svg/onload=alert(1)><hostile-element>"
HOSTILE_RULE = f"""
title: |-
  Title {HOSTILE}
description: |-
  Description {HOSTILE}
logsource: {{product: chancery}}
detection:
  selection: {{method: CreateKey, target|contains: /bait-}}
  condition: selection
level: low
chancery.summary: |-
  Summary {HOSTILE}
"""
# A tenant does not see findings about canary keys, so this rule gives it one that it does see.
TENANT_RULE = """
title: Call by a tenant's workload
logsource:
  product: chancery
detection:
  selection:
    subject|contains: /ns/{namespace}/
  condition: selection
level: low
"""
PLAN = f"""
{{kind: Key, name: refunds, rotation_period: 90d, description: {json.dumps(HOSTILE)}}}
---
{{kind: Key, name: exports, rotation_period: 30d, labels: {{env: staging}}}}
---
{{kind: RoleBinding, principal: "{shop_id("orders")}", role: key-user, scope: namespaces/shop/keys/refunds}}
"""

# Set by `setUpModule`. `incident` is the ID of an open finding with an active response.
browser = cluster = shop = incident = None


def setUpModule():
    global browser, cluster, shop, incident
    step("install the tools")
    for install in (tools.axe_core, tools.envoy, tools.nginx):
        install()
    resources = contextlib.ExitStack()
    unittest.addModuleCleanup(resources.close)
    browser = resources.enter_context(chromium())

    step("form the cluster")
    cluster = Cluster().__enter__()
    resources.callback(lambda: cluster.__exit__(None, ConsoleTest.failure, None))
    ConsoleTest.failure = "the setup failed"
    shop = resources.enter_context(Company(cluster, cluster.init()["cluster_key_hash"]))
    cluster.add_node()
    cluster.add_node()
    cluster.add_history()

    step("start the services and make traffic")
    shop.start()
    shop.make_traffic()
    shop.cli("key", "disable", "exports")
    incident, _ = shop.add_incident("image-resizer")
    ConsoleTest.failure = None
    step(f"screenshots will be in {SCREENSHOTS}")


class ConsoleTest(unittest.TestCase):
    # Makes the cluster keep its logs.
    failure = None
    maxDiff = None

    def run(self, result):
        super().run(result)
        if not result.wasSuccessful():
            ConsoleTest.failure = "a test failed"

    def new_tab(self, credentials="root", node=None, **options):
        """Opens a tab on `node` or a follower, and logs in unless `credentials` is None."""
        leader = cluster.leader()
        tab = Tab(browser, cluster, node or next(each for each in cluster.nodes if each is not leader), **options)
        self.addCleanup(lambda: self.assertEqual(tab.problems, []))
        self.addCleanup(tab.context.close)
        if credentials:
            tab.log_in(credentials)
        return tab

    def new_sso_tab(self):
        """Returns a tab of an admin who used single sign-on, and that admin's principal."""
        tab = self.new_tab()
        principal = log_in_as_sso_admin(cluster, tab)
        self.addCleanup(cluster.cli, "role", "revoke", principal, "admin", "--cluster-wide")
        return tab, principal

    def add_operator(self, name, namespace, *roles):
        name = shop.unique(name)
        cluster.add_operator(name, roles[0], namespace)
        for role in roles[1:]:
            shop.cli("role", "grant", f"operators/{name}", role, namespace=namespace)
        return name

    def add_key(self, name):
        name = shop.unique(name)
        cluster.cli("key", "create", name)
        return name

    def check_page(self, tab, name):
        """Checks the open page in both themes and on a phone, and saves a screenshot of each."""
        variants = (("dark", "dark", DESKTOP), ("phone", "light", PHONE), ("light", "light", DESKTOP))
        for variant, scheme, size in variants:
            tab.page.emulate_media(color_scheme=scheme)
            tab.page.set_viewport_size(size)
            tab.screenshot(f"{name}-{variant}")
            with self.subTest(page=name, variant=variant):
                self.assertEqual(tab.accessibility_violations(), [])
                width = tab.page.evaluate("document.documentElement.scrollWidth")
                self.assertLessEqual(width, size["width"], "the page scrolls sideways")

    def assert_shows(self, tab, *texts):
        shown = tab.text()
        for text in texts:
            self.assertIn(text, shown)

    def assert_audited(self, principal, action, resource=None):
        """Waits for the record of an allowed call that came through the console."""

        def is_recorded():
            filters = ["--principal", principal, "--action", action, *(["--resource", resource] if resource else [])]
            records = cluster.json("audit", "search", *filters)["records"]
            return any(each["outcome"] == "allow" and each["front_end"] == "console" for each in records)

        wait_for(f"a record of {action} by {principal} through the console", is_recorded)


class AllPages(ConsoleTest):
    def test_pages_of_an_admin(self):
        explain = f"principal={shop_id('reports')}&action=Decrypt&resource=namespaces/shop/keys/cards"
        record = cluster.json("security", "finding", "describe", incident)["evidence"][0]["record"]
        serial = shop.cli("ca", "certificate", "list")[0]["serial"]
        account = shop.cli("ca", "acme-account", "list")[0]["name"]
        # The name, the path, and text that the page shows only if it has loaded the cluster's data.
        pages = [
            ("overview", "", "All nodes are healthy"),
            ("findings", "findings", "image-resizer"),
            ("finding", f"findings/{incident}", CANARY),
            ("responses", "responses", "quarantine"),
            ("response-undo", f"responses/{incident}/undo", "regains its access"),
            ("graph", "graph", "shop/inventory"),
            ("metrics", "metrics", "Time to detect"),
            ("rules", "rules", "T1486"),
            ("keys", "keys?ns=shop", "data=pci"),
            ("keys-empty", "keys?ns=shop&q=nothing", "No matches"),
            ("key", "keys/shop/cards", "5 encrypted"),
            ("key-create", "keys/new?ns=shop", "Rotation period"),
            ("key-rotate", "keys/shop/cards/rotate", "A new version"),
            ("key-disable", "keys/shop/cards/disable", "will fail"),
            ("key-enable", "keys/default/retired/enable", "again"),
            ("identities", "identities?ns=shop", "unix:uid:"),
            ("workload-mesh", "identities/workload?ns=shop&workload=frontend", "services/orders"),
            ("workload-contained", "identities/workload?ns=shop&workload=image-resizer", f"response {incident}"),
            ("agents", "agents", "inventory"),
            ("certificates", "certificates?ns=shop", f"wiki.{DNS_SUFFIX}"),
            ("certificates-empty", "certificates?ns=default", "No current certificates"),
            ("certificate", f"certificates/shop/{serial}", "operators/root"),
            ("certificate-revoke", f"certificates/shop/{serial}/revoke", f"www.{DNS_SUFFIX}"),
            ("certificate-profiles", "certificates/profiles?ns=shop", DNS_SUFFIX),
            ("acme-accounts", "resources/acme-accounts?ns=shop", "Valid"),
            ("acme-account", f"resources/acme-accounts/deactivate?name={account}", "deletes its orders"),
            ("certificate-issuers", "certificate-issuers", "chancery ca issuer renew legacy"),
            ("roles", "roles?ns=shop", "key-user"),
            ("role-grant-cluster", "roles/grant?scope=cluster", "--cluster-wide"),
            ("policies", "policies?ns=shop", "only-orders"),
            ("policies-empty", "policies?ns=default", "No policies here"),
            ("explain", f"policies/explain?{explain}", "only-orders"),
            ("access-form", "policies/access", "Review access"),
            ("access-key", "policies/access?resource=namespaces/shop/keys/cards", "cards#only-orders"),
            ("access-identity", f"policies/access?principal={shop_id('orders')}", "keys/customer-data"),
            ("approvals-off", "approvals", "Approvals are off"),
            ("compliance", "compliance", "Not a certification"),
            ("compliance-framework", "compliance?framework=pci-dss", "--framework pci-dss"),
            ("compliance-check", "compliance/checks/key-rotation", "PCI DSS"),
            ("exception-create", "compliance/exceptions/new", "accepts a risk"),
            ("exception-delete", "compliance/exceptions/legacy/delete", "counts again"),
            ("subjects", "subjects?ns=shop", "No legal holds"),
            ("audit", "audit?ns=shop", "Allowed"),
            ("audit-record", f"audit/{record}", "Verified"),
            ("key-try", "keys/shop/sessions/try", "Plaintext"),
            ("workload-form", "identities/new?ns=shop", "Selectors"),
            ("certificate-form", "certificates/new?ns=shop", "Key type"),
            ("resources", "resources", "Login roles"),
            ("agent", "resources/agents/view?name=agents/orders", "Enrolled"),
            ("agent-ban", "resources/agents/ban?name=agents/orders", "chancery agent ban orders"),
            ("policy-edit", "resources/policies/edit?name=namespaces/shop/policies/cards", "Review changes"),
        ]
        routes = re.findall(r'(?:\.route\(|PATH: &str = )"/console/([^"]*)"', console_source())
        paths = [path.partition("?")[0] for _, path, _ in pages]
        opens = lambda route: any(re.fullmatch(re.sub("{[^*]*?}", "[^/]+", route), path) for path in paths)
        # `Approvals` checks the pages of a request, which exists only while approvals are on.
        unchecked = {"approvals/{id}", "approvals/{id}/delete", "assets/{name}", "{*rest}"}
        self.assertEqual({route for route in routes if not opens(route)}, unchecked, "add the new page to this test")
        tab = self.new_tab()
        for name, path, text in pages:
            with self.subTest(page=name):
                response = tab.open(path)
                self.assertEqual(response.status, 200)
                self.assertEqual(response.headers["content-security-policy"], CSP)
                self.assertEqual(response.headers["cache-control"], "no-store")
                if text not in tab.text():
                    tab.reload_until(text)
                self.assertEqual(tab.page.get_by_role("alert").all_inner_texts(), [])
                self.check_page(tab, name)

    def test_login_and_error_pages(self):
        visitor, admin = self.new_tab(None), self.new_tab()
        for tab, name, path, status in (
            (visitor, "login", "login", 200),
            (visitor, "link", "link", 200),
            (admin, "missing-page", "nothing", 404),
            (admin, "missing-key", "keys/shop/nothing", 404),
        ):
            response = tab.open(path)
            self.assertEqual((response.status, response.headers["content-security-policy"]), (status, CSP))
            self.check_page(tab, name)

    def test_graph_and_metrics_show_real_events(self):
        tab = self.new_tab()
        tab.open("graph?ns=shop")
        edge = '.edge%s[data-caller="%s"][data-target="%s"]'
        for kind, caller, target in (
            (":not(.denied)", "gateway", shop_id("orders")),
            (":not(.denied)", "orders", "namespaces/shop/keys/cards"),
            (".denied", "frontend", shop_id("orders")),
        ):
            tab.page.locator(edge % (kind, shop_id(caller), target)).wait_for(state="attached")
        tab.page.locator(f'.node.contained[data-name="{shop_id("image-resizer")}"]').wait_for()
        tab.click("Security metrics")
        metrics = tab.page.locator(".metrics > div")
        self.assertEqual(metrics.count(), 7)
        for label in ("Time to detect", "Time to respond", "Events monitored", "Coverage", "Access violations"):
            self.assertRegex(metrics.filter(has_text=label).locator(".value").inner_text(), r"^\d", label)

    def test_overview_says_what_the_cluster_survives_and_what_needs_attention(self):
        tab = self.new_tab()
        tab.wait_for_text("Any 1 of the 3 voters can fail")
        self.assert_shows(tab, "cannot survive the loss of site", "chancery ca issuer describe legacy")
        self.assertIn("Critical", tab.column("Needs attention"))
        self.assertIn(f"wiki.{DNS_SUFFIX}", str(tab.column("Expiring next", 2)))
        self.assertNotRegex(tab.text(), "No data|stops signing")
        tab.click("24h")
        self.assert_shows(tab, "in the last 24h")
        self.assertGreater(chart_totals(tab)["X.509-SVIDs"], 0)

    def test_key_page_says_who_can_use_the_key_and_who_did(self):
        name, tab = self.add_key("ledger"), self.new_tab()
        service = spiffe_id(f"login/{name}")
        cluster.cli("auth", "login-role", "create", name, "--role-id", name)
        cluster.cli("role", "grant", service, "key-user", "--key", name)
        for node in cluster.nodes:
            cluster.cli("encrypt", name, "--armor", node=node)
        cluster.cli("key", "rotate", name)
        cluster.cli("key", "update", name, "--min-version", "2", "--force")
        tab.open(f"keys/default/{name}")
        self.assertIn(service, tab.column("Access"))
        self.assertNotIn("not complete", tab.text())
        self.assertEqual([each.splitlines()[0] for each in tab.column("Versions", 1)], ["Enabled", "Below minimum"])
        wait_for("the calls on all nodes", lambda: tab.column("Callers", 2) == [str(len(cluster.nodes))])
        self.assertEqual(tab.column("Callers"), ["operators/root"])
        self.assertIn("operators/root", shell(cluster, tab.page.locator(".command code").inner_text()))
        self.check_page(tab, "key-below-minimum")
        tab.click("operators/root")
        self.assert_shows(tab, "Audit log", "Encrypt")

    def test_checks_notice_planted_faults(self):
        tab = self.new_tab()
        planted = "<button></button><img alt='' src='https://127.0.0.1:9/' onerror='alert(1)'>"
        tab.page.evaluate("html => document.querySelector('main').insertAdjacentHTML('afterbegin', html)", planted)
        tab.page.evaluate("setTimeout(() => { throw new Error('planted'); })")
        self.assertRegex(tab.accessibility_violations()[0], "^button-name")
        for problem in ("CSP violation: img-src", "CSP violation: script-src", "script error: planted"):
            wait_for(problem, lambda: tab.text() and problem in str(tab.problems))
        tab.page.close()
        tab.problems.clear()


class Approvals(ConsoleTest):
    def test_follow_and_delete_a_request(self):
        self.enterContext(shop.approval_rules())
        request, tab = shop.request_approval("key", "destroy", "exports", "--namespace", "shop"), self.new_tab()
        tab.click("Approvals")
        self.assert_shows(tab, "namespaces/shop/keys/exports")
        self.check_page(tab, "approvals")
        tab.click(f"Request {request}")
        self.assert_shows(tab, "namespaces/shop/keys/exports", "0 of 1")
        self.check_page(tab, "approval")
        shop.approve(request)
        tab.reload_until("1 of 1")
        self.assert_shows(tab, "operators/bob")
        tab.click("Delete request")
        self.check_page(tab, "approval-delete")
        shell(cluster, f"{command(tab)} --dry-run")
        tab.submit("Delete request")
        self.assert_shows(tab, f"Deleted request {request}.")
        self.assertEqual(cluster.json("auth", "approval", "list"), [])
        self.assert_audited("operators/root", "DeleteApproval")

    def test_plan_is_shown_as_a_diff_and_approved_with_the_command_on_its_page(self):
        self.enterContext(shop.approval_rules())
        apply = ["apply", cluster.write("plan.yaml", PLAN), "--namespace", "shop"]
        request, tab = shop.request_approval(*apply), self.new_tab("bob")
        tab.click("Approvals")
        tab.click(f"Request {request}")
        self.assert_shows(tab, "+ Key namespaces/shop/keys/refunds", "~ Key namespaces/shop/keys/exports", "0 of 1")
        self.assert_shows(tab, "- rotation_period: 60d", "+ rotation_period: 30d", "+ RoleBinding", "<hostile-element>")
        self.check_page(tab, "approval-plan")
        shell(cluster, tab.page.locator(".command code").inner_text(), "bob")
        self.assertEqual(cluster.json(*apply)["result"], "applied")
        tab.click("Approvals")
        self.assert_shows(tab, "No pending requests")

    def test_request_from_a_session_needs_both_admins(self):
        principal, tab = f"operators/{self.add_operator('heir', 'shop', 'auditor')}", self.new_tab()
        self.enterContext(shop.approval_rules())
        tab.open("roles/grant?scope=cluster")
        self.assertEqual(tab.submit("Grant role", {"Principal": principal, "Role": "admin"}).status, 403)
        tab.open("roles/grant?ns=shop")
        self.assertEqual(tab.submit("Grant role", {"Principal": principal, "Role": "key-user"}).status, 202)
        self.check_page(tab, "role-grant-approval")
        request = REQUEST.search(tab.text())[1]
        shop.approve(request)
        self.assertEqual(tab.submit("Grant role").status, 202)
        shop.approve(request, "root")
        tab.submit("Grant role")
        self.assert_shows(tab, f"Granted key-user in namespaces/shop to {principal}.")

    def test_edit_and_revocation_wait_for_approval(self):
        name, user, tab = self.add_key("guarded"), self.add_operator("leaver", "default", "key-user"), self.new_tab()
        self.enterContext(shop.approval_rules())

        def approve_and_submit(button):
            self.assertEqual(tab.submit(button).status, 202)
            for admin in ("bob", "root"):
                shop.approve(REQUEST.search(tab.text())[1], admin)
            self.assertEqual(tab.submit(button).status, 200)

        tab.open(f"keys/default/{name}")
        tab.click("Edit")
        tab.submit("Review changes", {"Labels": "a=1\nb=2\nc=3"})
        approve_and_submit("Save changes")
        self.assertEqual(cluster.json("key", "describe", name)["labels"], {"a": "1", "b": "2", "c": "3"})
        tab.open(f"roles?q={user}")
        tab.click("Revoke")
        approve_and_submit("Revoke role")
        self.assertNotIn(user, cluster.cli("role", "list"))
        self.assert_audited("operators/root", "RevokeRole")

    def test_admin_cannot_use_a_key(self):
        self.enterContext(shop.approval_rules())
        tab = self.new_tab()
        tab.open("keys/shop/sessions/try")
        self.assertEqual(tab.submit("Encrypt", {"Plaintext": "order 42"}).status, 403)
        self.check_page(tab, "key-try-admin")
        tab.open("policies/access?resource=namespaces/shop/keys/sessions")
        self.check_page(tab, "access-key-approvals")
        self.assertEqual(decrypt_access(tab)["operators/root"], "Blocked")


class Certificates(ConsoleTest):
    def test_inventory_is_ordered_by_expiry_and_can_be_searched(self):
        tab = self.new_tab(self.add_operator("erin", "shop", "certificate-requester"))
        tab.click("Certificates")
        hosts = lambda: [name.removesuffix(f".{DNS_SUFFIX}") for name in tab.column("Certificates")]
        rows = list(zip(hosts(), tab.column("Certificates", 1)))
        self.assertEqual(rows[:4], [("www", "Renewed"), ("wiki", "Expiring"), ("old", "Revoked"), ("www", "Valid")])
        serial = tab.column("Certificates", 4)[2]
        for search, show, expected in (
            ("WWW", "all", ["www", "www"]),
            (serial.upper(), "revoked", ["old"]),
            ("", "expiring", ["wiki"]),
        ):
            tab.submit("Apply", {"Search": search, "Show": show})
            self.assertEqual(hosts(), expected)
        tab.click(f"wiki.{DNS_SUFFIX}")
        self.assertNotIn("Revoke", tab.text())

    def test_revoke_a_certificate(self):
        user, serial = self.add_operator("frank", "shop", "certificate-admin"), shop.issue("leaked")
        describe = lambda: shop.cli("ca", "certificate", "describe", serial)
        tab = self.new_tab(user)
        for control in ("Certificates", f"leaked.{DNS_SUFFIX}", "Revoke"):
            tab.click(control)
        self.assertNotIn("revoke_time", describe())
        tab.submit("Revoke certificate", {"Reason": "key-compromise"})
        self.assert_shows(tab, f"Revoked certificate {serial}.", "key-compromise")
        self.assertEqual(describe()["revocation_reason"], "REVOCATION_REASON_KEY_COMPROMISE")
        self.assert_audited(f"operators/{user}", "RevokeCertificate")

    def test_metrics_and_status_agree_with_the_pages(self):
        for node in cluster.nodes:
            wait_for("the expiring certificate", lambda: node.metric("certificates_expiring") == 1)
            wait_for("the valid certificates", lambda: (node.metric('certificates{state="valid"}') or 0) >= 3)
            end = lambda name: node.metric(f'expiry_timestamp_seconds{{kind="certificate_issuer",name="{name}"}}')
            self.assertTrue(time.time() < end("legacy") < end("corp"))
        self.assertIn("warning: certificate issuer `legacy`", cluster.cli("cluster", "status"))


class Changes(ConsoleTest):
    def test_create_rotate_disable_and_enable_a_key(self):
        user, name = self.add_operator("carol", "default", "key-admin"), shop.unique("invoices")
        describe = lambda: cluster.json("key", "describe", name)
        tab = self.new_tab(user)
        tab.click("Keys")
        tab.click("Create key")
        response = tab.submit("Create key", {"Name": name, "Rotation period": "soon", "Labels": "env=prod"})
        self.assertEqual(response.status, 422)
        self.check_page(tab, "key-create-error")
        # The form keeps the other values.
        tab.submit("Create key", {"Rotation period": "90d"})
        self.assert_shows(tab, f"Created key {name}.", "90d")
        self.assertEqual(describe()["labels"], {"env": "prod"})
        for change, field, value in (
            ("Rotate", "primary_version", 2),
            ("Disable", "enabled", False),
            ("Enable", "enabled", True),
        ):
            before = describe()[field]
            tab.click(change)
            self.assertEqual(describe()[field], before, "the change did not wait for its confirmation")
            tab.submit(f"{change} key")
            self.assert_shows(tab, f"{change}d key {name}.")
            self.assertEqual(describe()[field], value)
        for action in ("CreateKey", "RotateKey", "DisableKey", "EnableKey"):
            self.assert_audited(f"operators/{user}", action, f"keys/{name}")

    def test_commands_of_the_forms_pass_a_dry_run(self):
        (tab, _), serial = self.new_sso_tab(), shop.issue("spare")
        exception = {"Name": "a", "Check": "key-rotation", "Owner": "-", "Reason": HOSTILE, "Duration": "1d"}
        for path, fields in (
            ("keys/shop/cards/rotate", {}),
            ("keys/shop/cards/disable", {}),
            ("keys/default/retired/enable", {}),
            (f"certificates/shop/{serial}/revoke", {"Reason": "superseded"}),
            (f"findings/{incident}", {"Verdict": "drill", "Comment": HOSTILE}),
            (f"responses/{incident}/undo", {"Reason": HOSTILE}),
            ("roles/grant?scope=cluster", {"Principal": "operators/bob", "Role": "key-user"}),
            ("compliance/exceptions/new", exception),
        ):
            with self.subTest(path=path):
                tab.open(path)
                tab.fill(fields)
                shell(cluster, f"{command(tab)} --dry-run")

    def test_explain_allowed_and_denied_requests(self):
        tab = self.new_tab()
        tab.click("Policies")
        tab.click("Explain a decision")
        request = {"Principal": shop_id("orders"), "Action": "Decrypt", "Resource": "namespaces/shop/keys/cards"}
        tab.submit("Explain", request)
        self.assert_shows(tab, "Allowed", "key-user")
        tab.submit("Explain", {"Principal": "operators/root"})
        self.assert_shows(tab, "Denied", "cards#only-orders")

    def test_review_the_access_to_a_key_and_of_an_identity(self):
        tab, orders = self.new_tab(), shop_id("orders")
        tab.open("keys/shop/cards")
        tab.click("Review access")
        rows = decrypt_access(tab)
        self.assertEqual((rows[orders], rows["operators/root"]), ("Allowed", "Blocked"))
        self.assertNotIn(shop_id("gateway"), rows)
        for control in ("Policies", "Review access"):
            tab.click(control)
        tab.submit("Review", {"Operator, user or SPIFFE ID": orders})
        keys = ("namespaces/shop/keys/cards", "namespaces/shop/keys/customer-data")
        rows = decrypt_access(tab)
        # Another test may have applied the plan that grants this key.
        rows.pop("namespaces/shop/keys/refunds", None)
        self.assertEqual(rows, dict.fromkeys(keys, "Allowed"))

    def test_search_the_audit_log_and_prove_a_record(self):
        resource = f"namespaces/default/keys/{self.add_key('audited')}"
        tab = self.new_tab()
        tab.click("Audit log")
        tab.submit("Search", {"Action": "CreateKey", "Resource": resource, "Outcome": "deny"})
        self.assert_shows(tab, "No matches")
        tab.submit("Search", {"Outcome": "allow"})
        tab.reload_until(resource)
        record = tab.column("Audit records")[-1]
        tab.click(record)
        self.assert_shows(tab, "Verified", "operators/root", resource, f"chancery audit prove {record}")
        self.assertIn(resource, cluster.cli("audit", "prove", record, "-o", "json"))

    def test_undo_a_response_and_resolve_its_finding(self):
        name = shop.unique("importer")
        finding, agent_socket = shop.add_incident(name)
        with self.assertRaises(CommandFailed):
            shop.encrypt(agent_socket, "sessions")
        tab, admin = self.new_sso_tab()
        tab.click("Findings")
        tab.submit("Apply", {"Subject": name})
        tab.click(shop.findings(shop_id(name))[0]["title"])
        tab.click("Undo response")
        tab.submit("Undo response", {"Reason": "a migration"})
        self.assert_shows(tab, f"Undid response {finding}.", admin)
        wait_for("the workload's release", lambda: shop.encrypt(agent_socket, "sessions"))
        tab.submit("Resolve finding", {"Verdict": "benign", "Comment": "It encrypts with every key."})
        self.check_page(tab, "finding-resolved")
        resolved = cluster.json("security", "finding", "describe", finding)
        self.assertEqual((resolved["verdict"], resolved["resolved_by"]), ("benign", admin))
        self.assertEqual(resolved["response"]["state"], "undone")
        self.assert_audited(admin, "UndoResponse")
        self.assert_audited(admin, "ResolveFinding")

    def test_enforced_rules_are_shown(self):
        tab = self.new_tab("bob")
        tab.click("Responses")
        self.assert_shows(tab, "Enforced rules", "canary-key", "chancery security rule enforce RULE")


class CrossSiteRequests(ConsoleTest):
    def setUp(self):
        self.key, self.tab = self.add_key("target"), self.new_tab()
        self.tab.open(f"keys/default/{self.key}/disable")
        self.url, self.token = self.tab.page.url, csrf_token(self.tab)

    def is_enabled(self):
        return cluster.json("key", "describe", self.key)["enabled"]

    def test_post_needs_the_token_and_the_origin(self):
        def post(token, origin):
            form, headers = {"csrf": token} if token else {}, {"Origin": origin} if origin else {}
            return self.tab.context.request.post(self.url, form=form, headers=headers, max_redirects=0).status

        own = self.tab.origin
        for token in (None, "wrong", csrf_token(self.new_tab())):
            self.assertEqual(post(token, own), 403, token)
        for origin in (None, "null", "https://evil.example", "https://127.0.0.1:1"):
            self.assertEqual(post(self.token, origin), 403, origin)
        self.tab.page.goto(f"{self.url}?csrf={self.token}")
        self.assertTrue(self.is_enabled())
        self.assertEqual(post(self.token, own), 303)
        self.assertFalse(self.is_enabled())

    def test_another_site_cannot_submit_frame_or_log_in(self):
        # Even with the right token, the form must be refused.
        form = f'<form method=post action="{self.url}"><button name=csrf value="{self.token}">Post</button></form>'
        page = f'{form}<a href="{self.tab.create_link("bob")}">Log in</a><iframe src="{self.url}"></iframe>'
        port = self.serve(page)
        # Another port of the console's host is a different origin that shares its cookies.
        for site in (f"http://localhost:{port}", f"http://127.0.0.1:{port}"):
            self.tab.other_origins.add(site)
            for control, status, text in (("Post", 403, "Request refused"), ("Log in", 200, "Log in only if")):
                self.tab.page.goto(site)
                self.assertEqual(self.tab.page.frames[1].url, "chrome-error://chromewebdata/")
                self.assertEqual(self.tab.click(control).status, status)
                self.assert_shows(self.tab, text)
        self.assertTrue(self.is_enabled())
        self.tab.open("")
        self.assertIn("operators/root", self.tab.page.get_by_role("banner").inner_text())

    def serve(self, page):
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response(200)
                self.send_header("Content-Type", "text/html")
                self.end_headers()
                self.wfile.write(page.encode())

            def log_message(self, *_):
                pass

        server = http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server.server_address[1]


class EverydayJobs(ConsoleTest):
    """Each test starts with an empty cluster of one node, and also runs the commands that the forms show."""

    def setUp(self):
        self.cluster = Cluster()
        self.addCleanup(lambda: self.cluster.__exit__(None, ConsoleTest.failure, None))
        self.cluster_key = self.cluster.init()["cluster_key_hash"]
        self.tab = Tab(browser, self.cluster, self.cluster.nodes[0])
        self.addCleanup(lambda: self.assertEqual(self.tab.problems, []))
        self.addCleanup(self.tab.context.close)
        self.tab.log_in("root")

    def fill_and_run(self, fields):
        """Fills in the form, checks that the script and the node show the same command, and runs it."""
        self.tab.fill(fields)
        typed = command(self.tab)
        with self.tab.page.expect_navigation():
            self.tab.page.locator("[name=preview]").dispatch_event("click")
        self.assertEqual(command(self.tab), typed)
        return shell(self.cluster, typed)

    def assert_not_recorded(self, action, secret):
        """Neither the audit log, the node's log, the URL nor a cookie has a secret from a call of `action`."""
        wait_for(f"a record of {action}", lambda: self.cluster.json("audit", "search", "--action", action)["records"])
        places = [self.cluster.cli("audit", "search", "-o", "json"), self.tab.page.url, self.tab.context.cookies()]
        self.assertNotIn(secret, str([*places, (self.cluster.directory / "node-1.log").read_text()]))

    def test_create_and_try_keys(self):
        tab, cluster, secret = self.tab, self.cluster, "card-4111"
        self.check_page(tab, "overview-empty")
        tab.click("Create a key")
        self.fill_and_run({"Name": "releases", "Algorithm": "ed25519", "Labels": "env=EU prod\nteam=pay"})
        self.assertEqual(cluster.json("key", "describe", "releases")["labels"], {"env": "EU prod", "team": "pay"})
        tab.submit("Create key", {"Name": "cards", "Algorithm": "aes-256-gcm"})
        tab.click("Try it")
        response = tab.submit("Encrypt", {"Plaintext": secret, "Context": "tenant=acme corp\norder=42"})
        self.assertEqual(response.headers["cache-control"], "no-store")
        self.assertNotIn(secret, source(tab))
        cluster.write("ciphertext.txt", tab.page.get_by_label("Ciphertext").input_value())
        self.assertEqual(shell(cluster, command(tab, 1)), secret)
        cluster.write("plaintext.txt", f"{secret} {HOSTILE}")
        tab.submit("Decrypt", {"Ciphertext": shell(cluster, command(tab))})
        self.assert_shows(tab, f"{secret} {HOSTILE}")
        self.assert_not_recorded("Decrypt", secret)
        self.check_page(tab, "key-try-encrypt")
        self.assertEqual(tab.submit("Decrypt", {"Original context": "tenant=other"}).status, 422)
        self.assertEqual(tab.submit("Decrypt", {"Ciphertext": "hello"}).status, 422)

        tab.open("keys/default/releases/try")
        tab.submit("Sign", {"Message": " v1.0 "})
        self.check_page(tab, "key-try-sign")
        cluster.write("message.txt", " v1.0 ")
        self.assertIn(tab.page.get_by_label("Signature").input_value(), shell(cluster, command(tab)))
        shell(cluster, command(tab, 1))
        tab.submit("Verify")
        self.assert_shows(tab, "The signature is valid.")
        self.assertEqual(tab.submit("Verify", {"Signed message": "v1.0"}).status, 422)
        tab.open("")
        self.assertNotIn("Get started", tab.text())
        expected = {"Encrypt or sign": 4, "Decrypt or verify": 4, "Refused": 2}
        wait_for("the operations in the chart", lambda: expected.items() <= chart_totals(tab).items())

    def test_issue_a_certificate(self):
        tab, cluster, openssl = self.tab, self.cluster, tools.require("openssl")
        tab.click("Issue a certificate")
        self.check_page(tab, "certificate-issue-setup")
        for each in tab.page.locator(".command code").all_inner_texts():
            shell(cluster, each)
        tab.page.reload()
        self.fill_and_run({"DNS names": "a.example.org\nb.example.org", "Lifetime": "30d", "Key type": "ecdsa-p384"})
        self.check_page(tab, "certificate-issue")
        self.assertEqual(tab.submit("Issue certificate").headers["cache-control"], "no-store")
        self.check_page(tab, "certificate-issued")
        key, chain = tab.page.locator(".command code").all_text_contents()
        public_key = run(openssl, "pkey", "-pubout", input=key)
        self.assertEqual(run(openssl, "x509", "-pubkey", "-noout", input=chain), public_key)
        for each in (chain, (cluster.directory / "tls/fullchain.pem").read_text()):
            described = run(openssl, "x509", "-text", input=each)
            self.assertRegex(described, "(?s)P-384.*DNS:a.example.org, DNS:b.example.org")
            self.assertEqual(each.count("BEGIN CERTIFICATE"), 2)
        self.assert_not_recorded("CreateCertificate", key.splitlines()[2])
        # Sending the form again neither issues another certificate nor shows a key.
        tab.page.reload()
        self.assertNotIn("PRIVATE KEY", source(tab))
        self.assertEqual(len(cluster.json("ca", "certificate", "list")), 2)
        tab.open("")
        wait_for("the certificates in the chart", lambda: chart_totals(tab)["Certificates"] == 2)

    def test_register_a_workload_and_learn_why_it_is_denied(self):
        tab, cluster = self.tab, self.cluster
        env = cluster.cli_environment() | {"CHANCERY_CLUSTER_KEY": self.cluster_key}
        env["SPIFFE_ENDPOINT_SOCKET"] = f"unix://{cluster.add_agent('web-1')}"
        del env["CHANCERY_CREDENTIALS"]
        as_workload = lambda *arguments: run(tools.chancery(), "--svid", *arguments, env=env)
        encrypt = lambda: as_workload("encrypt", "cards", "--armor")
        cluster.cli("key", "create", "cards")
        for control in ("Identities", "Check a workload"):
            tab.click(control)
        tab.submit("Check", {"Name or SPIFFE ID": "billing"})
        self.assert_shows(tab, "Not registered", spiffe_id("billing"))
        self.check_page(tab, "workload-unregistered")
        tab.click("Register workload")
        selectors = ["unix:path:/opt/$HOME/it's", "unix:uid:1"]
        self.fill_and_run({"Name": "idle", "Agent": "web-1", "Selectors": "\n".join(selectors)})
        self.assertCountEqual(cluster.json("entry", "describe", "idle")["selectors"], selectors)
        self.check_page(tab, "workload-register")
        tab.submit("Register workload", {"Name": "billing", "Selectors": f"unix:uid:{os.getuid()}"})
        self.assert_shows(tab, f"Registered {spiffe_id('billing')}.")
        page = tab.page.url

        wait_for("the workload's SVID", lambda: as_workload("auth", "whoami"))
        self.assertRaises(CommandFailed, encrypt)
        tab.reload_until("Roles that do: key-user, key-encrypter")
        tab.reload_until("agents/web-1 received an X.509-SVID")
        self.check_page(tab, "workload-denied")
        tab.click("Grant role")
        self.fill_and_run({"Role": "key-decrypter", "Key": "cards", "Duration": "8h"})
        self.check_page(tab, "role-grant")
        tab.submit("Grant role", {"Role": "key-encrypter"})
        self.assert_shows(tab, f"Granted key-encrypter in namespaces/default/keys/cards to {spiffe_id('billing')}.")
        granted = [each for each in cluster.json("role", "list") if each["principal"] == spiffe_id("billing")]
        self.assertEqual([each["scope"] for each in granted], ["namespaces/default/keys/cards"] * 2)
        self.assertTrue(all(each["expire_time"] for each in granted))
        encrypt()

        policy = '@id("freeze") forbid (principal, action == Action::"Encrypt", resource);'
        cluster.cli("apply", cluster.write("cards.cedar", policy), "--namespace", "default")
        self.assertRaises(CommandFailed, encrypt)
        tab.page.goto(page)
        tab.reload_until("cards#freeze")
        cluster.cli("security", "identity", "quarantine", "billing", "--reason", "stolen laptop")
        cluster.cli("role", "revoke", "agents/web-1", "deliverer")
        tab.page.reload()
        self.assert_shows(tab, "Quarantined", "stolen laptop", "agents/web-1 lacks the role deliverer")
        self.check_page(tab, "workload-quarantined")
        for each in tab.page.locator(".command code").all_inner_texts():
            shell(cluster, each)
        tab.page.reload()
        self.assert_shows(tab, "Revoked")
        self.assertNotRegex(tab.text(), "Quarantined|No agent")


class HostileText(ConsoleTest):
    def assert_is_text(self, tab, path, *prefixes):
        """The page shows HOSTILE after each prefix, and has not turned it into elements."""
        if path:
            tab.open(path)
        for prefix in prefixes:
            if prefix + HOSTILE not in tab.text():
                tab.reload_until(prefix + HOSTILE)
        self.assertEqual(tab.page.locator("hostile-element, [onload]").count(), 0)

    def test_input_is_echoed_as_text(self):
        tab = self.new_tab()
        # Labels cannot contain markup, so a hostile one appears only in the error and in the form.
        tab.open("keys/new")
        tab.submit("Create key", {"Name": "labeled", "Labels": f"a={HOSTILE}"})
        self.assert_shows(tab, "<hostile-element>")
        self.assertEqual(tab.page.get_by_label("Labels").input_value(), f"a={HOSTILE}")
        self.assert_is_text(tab, None)
        for path in ("keys?q=", "graph?q=", "findings?subject=", "audit?principal=", "policies/explain?principal="):
            self.assert_is_text(tab, path + quote(HOSTILE))
            self.assertEqual(tab.page.locator("main input").first.input_value(), HOSTILE)
        for path in ("keys/shop/", "keys?ns=", "findings/", "audit/cluster/", "login?next=", "login/oidc/"):
            self.assert_is_text(tab, path + quote(HOSTILE, safe=""))

    def test_entries_policies_and_traffic(self):
        name = shop.unique("hostile")
        selector = ["--selector", f"unix:path:/{HOSTILE}", "--hint", f"Hint {HOSTILE}"]
        shop.cli("entry", "create", name, "--parent", "agents/frontend", *selector)
        shop.cli("security", "identity", "quarantine", name, "--reason", f"Reason {HOSTILE}")
        policy = f'// {HOSTILE}\nforbid (principal, action == Action::"Sign", resource == Key::"shop/{name}");'
        shop.cli("apply", cluster.write(f"{name}.cedar", policy))
        self.assertEqual(shop.call("reports", f"/{HOSTILE}"), 403)
        tab = self.new_tab()
        self.assert_is_text(tab, "identities?ns=shop", "unix:path:/", "Hint ", "Reason ")
        self.assert_is_text(tab, "policies?ns=shop", "// ")
        tab.open("audit?resource=namespaces/shop/services/reports&outcome=deny")
        tab.reload_until("HttpRequest")
        tab.click(tab.column("Audit records")[0])
        # Envoy normalizes the path, so the record has it percent-encoded.
        self.assert_shows(tab, quote(f"/{HOSTILE}", safe="/'=()"))
        self.assert_is_text(tab, None)

    def test_rules_findings_and_comments(self):
        (tab, _), rule = self.new_sso_tab(), shop.unique("hostile")
        cluster.cli("security", "rule", "set", cluster.write(f"{rule}.yml", HOSTILE_RULE))
        self.assert_is_text(tab, "rules", "Title ", "Description ")
        tab.open("findings")
        # The finding arrives through a live update, which parses HTML in the script.
        self.add_key("bait")
        tab.wait_for_text(f"Title {HOSTILE}")
        self.assert_is_text(tab, None, "Title ", "Summary ")
        tab.click(f"Title {HOSTILE}")
        self.assertIn(HOSTILE, tab.page.title())
        tab.submit("Resolve finding", {"Verdict": "drill", "Comment": f"Comment {HOSTILE}"})
        self.assert_is_text(tab, None, "Title ", "Summary ", "Comment ")
        self.check_page(tab, "finding-hostile")


class Interaction(ConsoleTest):
    def test_live_update_keeps_focus_and_input(self):
        tab = self.new_tab()
        tab.open("keys")
        search = tab.page.get_by_role("searchbox")
        search.press_sequentially("unfinished")
        tab.wait_for_text(self.add_key("arrives"))
        self.assertEqual((focused(tab), search.input_value()), ("Search", "unfinished"))
        # The focused link is inside the table that the update replaces.
        tab_to(tab, "retired")
        tab.wait_for_text(self.add_key("arrives"))
        self.assertEqual(focused(tab), "retired")

    def test_keyboard_alone_rotates_a_key(self):
        name, tab = self.add_key("typed"), self.new_tab()
        keyboard = tab.page.keyboard

        def navigate(*keys):
            with tab.page.expect_navigation():
                for key in keys:
                    keyboard.press(key)

        keyboard.press("Tab")
        self.assertEqual(focused(tab), "Skip to content")
        keyboard.press("?")
        tab.page.get_by_role("dialog").wait_for()
        self.check_page(tab, "shortcuts")
        keyboard.press("Escape")
        navigate("g", "k")
        keyboard.type(f"/{name}")
        navigate("Enter")
        self.assertEqual(tab.column("Keys"), [name])
        for control in (name, "Rotate", "Rotate key"):
            tab_to(tab, control)
            self.assertNotEqual(tab.page.evaluate("getComputedStyle(document.activeElement).outlineStyle"), "none")
            navigate("Enter")
        self.assertEqual(cluster.json("key", "describe", name)["primary_version"], 2)

    def test_theme_choice_outlasts_the_page(self):
        tab = self.new_tab(color_scheme="light")
        background = lambda: tab.page.evaluate("getComputedStyle(document.body).backgroundColor")
        light = background()
        tab.page.get_by_role("button", name="Dark theme").click()
        tab.click("Keys")
        self.assertNotEqual(background(), light)

    def test_forms_work_without_the_script(self):
        name, tab = shop.unique("plain"), self.new_tab(None, java_script_enabled=False)
        tab.open("link")
        tab.submit("Log in", {"Login code": tab.create_link("root").partition("#")[2]})
        tab.open("keys/new")
        tab.submit("Update command", {"Name": name})
        self.assert_shows(tab, f"chancery key create {name} --algorithm aes-256-gcm --namespace default")
        tab.submit("Create key")
        self.assert_shows(tab, f"Created key {name}.")
        tab.click("Try it")
        tab.submit("Encrypt", {"Plaintext": "order 42"})
        tab.submit("Decrypt")
        self.assert_shows(tab, "order 42")


class Login(ConsoleTest):
    def test_link_works_once(self):
        first, second = self.new_tab(None), self.new_tab(None)
        link = first.create_link("root")
        first.page.goto(link, wait_until="commit")
        first.page.wait_for_url("**/console/~*/")
        (cookie,) = first.context.cookies()
        self.assertTrue(cookie["name"].startswith("__Host-") and cookie["secure"] and cookie["httpOnly"], cookie)
        second.page.goto(link, wait_until="commit")
        second.page.get_by_role("alert").wait_for()
        second.page.wait_for_load_state()
        self.check_page(second, "login-error")
        self.assertNotIn("`", second.page.get_by_role("alert").inner_text())
        second.open("keys")
        self.assertEqual(second.path, "login")

    def test_browser_gets_the_link_from_a_private_file(self):
        tab, home = self.new_tab(None), cluster.directory / shop.unique("home")
        home.mkdir()
        node = next(node for node in cluster.nodes if tab.origin.endswith(node.address))
        browser = cluster.write(f"{home.name}.sh", f'echo "$@" > {home}/new && mv {home}/new {home}/arguments')
        env = cluster.cli_environment(node=node) | {"HOME": home, "BROWSER": f"sh {browser}"}
        run(tools.chancery(), "console", env=env)
        wait_for("the browser to start", (home / "arguments").exists)
        file = home / ".chancery-login.html"
        self.assertEqual((home / "arguments").read_text().strip(), file.as_uri())
        self.assertEqual(file.stat().st_mode & 0o777, 0o600)
        tab.other_origins.add(re.match("file:///[^/]*", file.as_uri())[0])
        tab.page.goto(file.as_uri(), wait_until="commit")
        tab.page.wait_for_url("**/console/link")
        tab.click("Log in")
        self.assertIn("operators/root", tab.page.get_by_role("banner").inner_text())

    def test_cookie_needs_the_key_that_only_the_browser_has(self):
        tab, thief = self.new_tab(), self.new_tab(None)
        thief.context.add_cookies(tab.context.cookies())
        thief.open("keys")
        self.assertEqual(thief.path, "login")
        # A bookmark, and a link from another session.
        for home in ("/console/", f"/console/~{'0' * 32}/"):
            own = tab.home
            tab.page.goto(f"{tab.origin}{home}keys", wait_until="commit")
            tab.page.wait_for_url(f"{tab.origin}{own}keys")

    def test_logout_revokes_the_session(self):
        tab, thief = self.new_tab(), self.new_tab(None)
        thief.copy_session(tab)
        thief.open("keys")
        self.assert_shows(thief, "retired")
        tab.click("Log out")
        self.assertEqual((tab.path, tab.context.cookies()), ("login", []))
        thief.wait_for_text("Session ended.")
        thief.click("Log in again")
        self.assertEqual(thief.path, "login")


class ManyKeys(ConsoleTest):
    def test_paging_and_search(self):
        namespace, names = shop.unique("bulk"), [f"key-{number:06}" for number in range(KEY_COUNT)]
        cluster.cli("namespace", "create", namespace)
        step(f"create {KEY_COUNT:,} keys")
        shop.create_keys(namespace, names)
        tab, times = self.new_tab(), {}

        def timed(kind, navigate, *arguments):
            start = time.monotonic()
            self.assertEqual(navigate(*arguments).status, 200)
            response = tab.page.evaluate("performance.getEntriesByType('navigation')[0].responseEnd")
            times.setdefault(kind, []).append((response, (time.monotonic() - start) * 1000))

        pages = [names[start : start + PAGE_SIZE] for start in range(0, KEY_COUNT, PAGE_SIZE)][:20]
        timed("first page", tab.open, f"keys?ns={namespace}")
        self.check_page(tab, "keys-many")
        for page in pages[1:]:
            timed("next page", tab.click, "Next")
            self.assertEqual(tab.column("Keys"), page)
        for control, page in (("Previous", pages[-2]), ("Previous", pages[-3]), ("First", pages[0])):
            tab.click(control)
            self.assertEqual(tab.column("Keys"), page)
        timed("search for the last key", tab.submit, "Apply", {"Search": names[-1]})
        # One request searches only a part of a large namespace.
        while not tab.column("Keys"):
            timed("continued search", tab.click, "Next")
        self.assertEqual(tab.column("Keys"), names[-1:])
        timed("key", tab.click, names[-1])
        timed("overview", tab.open, "")
        for kind, samples in times.items():
            response, total = (statistics.median(values) for values in zip(*samples))
            step(f"{kind}: response in {response:.0f} ms, loaded in {total:.0f} ms (median of {len(samples)})")


class NodeLoss(ConsoleTest):
    def test_session_survives_the_loss_of_its_node(self):
        leader, name = cluster.leader(), self.add_key("durable")
        tab, other = self.new_tab(node=leader), self.new_tab(None)
        # Cookies do not depend on the port, so this is what a load balancer would do.
        other.copy_session(tab)
        other.open(f"keys/default/{name}/rotate")
        leader.process.kill()
        try:
            tab.wait_for_text("Connection lost")
            cluster.leader()
            other.submit("Rotate key")
            self.assert_shows(other, "primary version is now 2")
            other.open("")
            other.wait_for_text("Degraded")
            self.check_page(other, "overview-degraded")
        finally:
            leader.start()
            leader.wait_until_ready()
        wait_for("live updates to resume", lambda: "Connection lost" not in tab.text())
        other.wait_for_text("All nodes are healthy")


class Resources(ConsoleTest):
    """Each test starts with a cluster of one node that has every kind of resource that a manifest can declare."""

    def setUp(self):
        EverydayJobs.setUp(self)
        jwks = IdentityProvider(self.cluster, "corp").jwks.read_text()
        text = (tools.REPOSITORY / "server/app/tests/every-kind.yaml").read_text().replace("$JWKS", jwks)
        self.manifest = self.cluster.write("all.yaml", text)
        self.cluster.cli("apply", self.manifest)

    def cli(self, line):
        return self.cluster.json(*shlex.split(line), "--namespace", "pay")

    def follow(self, path, *controls):
        self.tab.open(path)
        for control in controls:
            self.tab.click(control)

    def save(self, fields):
        self.tab.submit("Review changes", fields)
        self.assert_shows(self.tab, "Not saved yet")
        self.tab.submit("Save changes")
        self.assert_shows(self.tab, "Updated ")

    def test_every_kind_has_working_pages(self):
        tab, cluster = self.tab, self.cluster
        cluster.add_operator("ann", "auditor")
        cluster.add_agent("host-1")
        self.cli("privacy hold create case-17 --reason litigation")
        self.cli("security canary create bait")
        self.cli("ca profile update web --acme --dns-suffix pay.example")
        self.cli("ca acme-key create --profile web")
        cluster.cli("security", "window", "create", "move", "--subject", "operators/ann", "--duration", "1h")
        cluster.cli("security", "risk", "set", "users/corp/al", "high")
        cluster.cli("cluster", "token", "create", "--for", "agent", "--agent", "host-2")
        token = cluster.cli("auth", "identity-provider", "create-scim-token", "corp").strip()
        for collection, body in (("Users", {"userName": "al"}), ("Groups", {"displayName": "Sales"})):
            url, headers = f"{tab.origin}/scim/v2/corp/{collection}", {"Authorization": f"Bearer {token}"}
            self.assertEqual(tab.context.request.post(url, data=body, headers=headers).status, 201)

        log_in_as_sso_admin(cluster, tab)
        tab.open("resources?ns=pay")
        pending = ["keys/pay/cards", "policies?ns=pay", "roles?ns=pay&q=team", "rules?q=random", *linked_paths(tab)]
        seen, removals = set(), []
        while pending:
            path = pending.pop(0)
            if (page := path.partition("?")[0]) in seen:
                continue
            seen.add(page)
            with self.subTest(path=path):
                self.assertEqual(tab.open(path).status, 200)
                self.assertEqual(tab.page.get_by_role("alert").all_inner_texts(), [])
                pending += [each for each in linked_paths(tab) if each.startswith("resources/")]
                if page.startswith("resources/"):
                    self.check_page(tab, page.replace("/", "-"))
                if "Review changes" in tab.text():
                    tab.submit("Review changes")
                    self.assert_shows(tab, "There was nothing to change")
                elif "What this does" in tab.text():
                    shell(cluster, f"{command(tab)} --dry-run")
                    removals.append(path)
        # The first token may be the session's. An identity provider takes other resources with it.
        removals = [path for path in removals if not path.startswith("resources/tokens/")]
        self.assertGreaterEqual(len(removals), 20)
        for path in sorted(removals, key=lambda path: "identity-providers" in path):
            with self.subTest(removal=path):
                tab.open(path)
                name = re.search(r"Type (\S+) to confirm", tab.text())
                tab.submit(tab.page.locator("button.danger").inner_text(), {"Name": name[1]} if name else {})
                self.assertEqual(tab.page.get_by_role("status").count(), 1, tab.text())
                if "/delete?" in path:
                    self.assertEqual(tab.open(path).status, 404)

    def test_edits_change_only_the_edited_field(self):
        forbid = 'forbid (principal, action == Action::"Verify", resource);'
        edits = (
            ("keys/pay/cards", (), "Rotation period", "30d", "rotation_period: 90d"),
            ("identities?ns=pay", ("api",), "SVID lifetime", "3h", "svid_ttl: 2h"),
            ("certificates/profiles?ns=pay", ("web",), "IP ranges", "192.0.2.2", "ip_ranges: [192.0.2.1]"),
            ("resources/login-roles", ("app",), "Allowed IP ranges", "10.0.0.2", "allowed_ip_ranges: [10.0.0.1]"),
            ("resources/aliases?ns=pay", ("current",), "Key", "old", "key: cards"),
            ("resources/namespaces", ("pay",), "Max keys", "20", "max_keys: 10"),
            ("resources/groups", ("team",), "Description", "Billing", "description: Payments"),
            ("resources/security-settings", (), "Deferred audit sync", "false", "deferred_audit_sync: true"),
            ("roles?ns=pay", ("key-user",), "Budget", "{items: 7, period: 1h}", "budget: {items: 9, period: 1d}"),
            ("policies?ns=pay", (), "Text", forbid, f"text: '{forbid.replace('Verify', 'Sign')}'"),
        )
        log_in_as_sso_admin(self.cluster, self.tab)
        expected = self.manifest.read_text()
        for path, controls, label, value, declared in edits:
            self.follow(path, *controls, "Edit")
            self.save({label: value})
            expected = expected.replace(declared, re.sub(r"(: ['\[]?).*?(['\]]?)$", rf"\g<1>{value}\2", declared))
        self.assertEqual(self.cluster.json("apply", self.cluster.write("all.yaml", expected))["changes"], [])

    def test_login_link_cannot_weaken_security(self):
        tab, forbid = self.tab, "forbid (principal, action, resource) when { false };"
        for kind, query, fields in (
            ("policies", "?name=namespaces/pay/policies/one", {"Text": forbid}),
            ("security-settings", "", {"Deferred audit sync": "false"}),
            ("login-roles", "?name=loginRoles/app", {"Allowed IP ranges": "10.0.0.0/8"}),
            ("certificate-profiles", "?name=namespaces/pay/certificateProfiles/web", {"Subordinate CA": "true"}),
        ):
            with self.subTest(kind=kind):
                tab.open(f"resources/{kind}/view{query}")
                self.assert_shows(tab, "Not available from a login link")
                self.assertNotRegex(" ".join(linked_paths(tab)), "/(edit|delete)")
                tab.open(f"resources/{kind}/edit{query}")
                tab.submit("Review changes", fields)
                self.assertEqual(tab.submit("Save changes").status, 403)
                self.assert_shows(tab, "use the CLI")
        self.assertEqual(self.cluster.json("apply", self.manifest)["changes"], [])

    def assert_link_is_refused(self, response):
        self.assertEqual(response.status, 403)
        self.assert_shows(self.tab, "login link cannot", "use the CLI")

    def test_login_link_cannot_obtain_a_privileged_identity(self):
        tab, cluster = self.tab, self.cluster
        api = self.cli("entry describe api")["spiffe_id"]
        cluster.cli("role", "grant", api, "deployer", "--cluster-wide")
        cluster.cli("auth", "group", "update", "team", "--add", f"{api}-member/job")
        cluster.cli("role", "grant", "groups/team", "policy-admin", "--namespace", "pay")
        for path, selector, entry in (
            ("/ns/pay/api-member/job", "unix:uid:0", ""),
            ("/ns/pay/{name}/job", "k8s:sa:{name}", ""),
            ("/ns/pay/api-member/{name}", "k8s:sa:{name}", "members"),
        ):
            tab.open("identities/new?ns=pay")
            fields = {"Name": path, "Agent": "agents/-", "Selectors": selector, "Entry name": entry}
            self.assert_link_is_refused(tab.submit("Register workload", fields))
        self.follow("identities?ns=pay", "api", "Edit")
        tab.submit("Review changes", {"Hint": "stolen"})
        self.assert_link_is_refused(tab.submit("Save changes"))

    def test_login_link_cannot_remove_protective_labels_or_list_canaries(self):
        tab, cluster = self.tab, self.cluster

        def relabel(name, label):
            self.cli(f"key create {name} --label {label}")
            self.follow(f"keys/pay/{name}", "Edit")
            self.assertEqual(tab.page.locator("#field-set-labels").input_value(), label)
            tab.submit("Review changes", {"Labels": "env=dev"})
            return tab.submit("Save changes")

        self.assertEqual(relabel("unguarded", "env=prod").status, 200)
        self.assert_link_is_refused(relabel("watched", "sensitive=true"))
        policy = 'forbid (principal, action == Action::"Encrypt", resource is Key) when { resource.hasTag("frozen") };'
        cluster.cli("apply", cluster.write("freeze.cedar", policy), "--namespace", "pay")
        self.assert_link_is_refused(relabel("guarded", "frozen=true"))
        self.follow("keys/pay/guarded", "Edit")
        self.save({"Rotation period": "30d"})
        tab.open("resources/canaries")
        self.assert_shows(tab, "login link cannot")

    def test_concurrent_change_is_not_lost(self):
        tab = self.tab
        self.follow("identities?ns=pay", "api", "Edit")
        tab.submit("Review changes", {"Hint": HOSTILE})
        self.check_page(tab, "edit-review")
        self.cli("entry update api --label managed-by=spire")
        self.assertEqual(tab.submit("Save changes").status, 422)
        self.check_page(tab, "edit-conflict")
        self.save({"Hint": HOSTILE})
        entry = self.cli("entry describe api")
        self.assertEqual((entry["hint"], entry["labels"]), (HOSTILE, {"managed-by": "spire"}))
        tab.click("Delete")
        self.assert_shows(tab, "Managed by spire", HOSTILE)
        self.cli("entry update api --hint other")
        self.assertEqual(tab.submit("Delete entry").status, 422)
        tab.submit("Delete entry")
        self.assertRaises(CommandFailed, self.cli, "entry describe api")

    def test_destroy_and_restore_a_key(self):
        tab, is_scheduled = self.tab, lambda: "scheduled_destroy_time" in self.cli("key describe token")
        self.follow("keys/pay/token", "Disable", "Disable key", "Destroy")
        self.assertEqual(tab.submit("Destroy key", {"Name": "cards"}).status, 422)
        self.check_page(tab, "key-destroy")
        tab.submit("Destroy key", {"Name": "token"})
        self.assertTrue(is_scheduled(), tab.text())
        self.follow("keys/pay/token", "Restore", "Restore key")
        self.assertFalse(is_scheduled())

    def test_login_link_cannot_lock_an_admin_out(self):
        self.cluster.add_operator("ann", "auditor")
        self.cluster.cli("role", "grant", "operators/ann", "admin", "--cluster-wide")
        self.tab.open("resources/operators/revoke?name=operators/ann")
        self.assertEqual(self.tab.submit("Revoke operator", {"Name": "ann"}).status, 403)
        self.tab.open("resources/roles/revoke?principal=operators/ann&role=admin&scope=cluster")
        self.assertEqual(self.tab.submit("Revoke role").status, 403)

    def test_find_an_approle_and_revoke_its_secret_id(self):
        tab, secret = self.tab, self.cluster.cli("auth", "login-role", "create-secret-id", "app").strip()
        tab.open("identities/workload?workload=app")
        self.assert_shows(tab, "Registered as login role app")
        self.check_page(tab, "workload-login-role")
        self.follow("identities/workload?workload=app", "Login role", "Tokens")
        (token,) = tab.column("Tokens")
        for control in (token, "Revoke", "Revoke token"):
            self.assertNotIn(secret, source(tab))
            tab.click(control)
        self.assertNotIn(token, self.cluster.cli("auth", "token", "list"))


class SingleSignOn(ConsoleTest):
    def test_login_returns_to_the_requested_page(self):
        tab, name = self.new_tab(None), self.add_key("shared")
        provider, principal = add_sso_user(cluster, tab)
        cluster.cli("role", "grant", principal, "key-admin", "--namespace", "default")

        tab.open(f"keys/default/{name}/rotate")
        self.check_page(tab, "login-sso")
        tab.click(f"Log in with {provider}")
        tab.submit("Sign In", {"Username or email": "alice", "Password": PASSWORD})
        self.assertEqual(tab.path, f"keys/default/{name}/rotate")
        tab.submit("Rotate key")
        self.assert_audited(principal, "RotateKey", f"keys/{name}")
        cookies = tab.context.cookies()
        tab.click("Log out")
        tab.context.add_cookies(cookies)
        tab.open("keys")
        self.assertEqual(tab.path, "login")


class Tenant(ConsoleTest):
    # Text that only the pages of the namespace `shop` have.
    FOREIGN = "customer-data|image-resizer|only-orders|data=pci|/ns/shop/(frontend|gateway)|wiki\\.shop"

    @classmethod
    def setUpClass(cls):
        cls.namespace = shop.unique("pay")
        cluster.cli("namespace", "create", cls.namespace)
        shop.cli("key", "create", "ledger", namespace=cls.namespace)
        shop.cli("security", "canary", "create", CANARY, namespace=cls.namespace)
        rule = TENANT_RULE.format(namespace=cls.namespace)
        cluster.cli("security", "rule", "set", cluster.write(f"{cls.namespace}.yml", rule))
        cls.canary_finding, _ = shop.add_incident(shop.unique("billing"), cls.namespace)
        visible = lambda: shop.cli("security", "finding", "list", namespace=cls.namespace)
        (finding,) = wait_for("the rule's finding", visible)
        cls.finding = finding["name"].removeprefix("findings/")

    def test_links_lead_only_to_its_namespace_and_cause_no_denial(self):
        user = self.add_operator("dana", self.namespace, "key-admin", "entry-admin", "auditor")
        tab = self.new_tab(user)
        self.check_page(tab, "overview-tenant")
        seen, pending = {""}, [""]
        while pending:
            path = pending.pop()
            with self.subTest(path=path):
                self.assertEqual(tab.open(path).status, 200)
                self.assertEqual(tab.page.get_by_role("alert").all_inner_texts(), [])
                self.assertNotRegex(source(tab), f"{self.FOREIGN}|shop")
            links = tab.page.eval_on_selector_all("a[href^='/']:not([rel])", "all => all.map((link) => link.href)")
            paths = {link.partition(tab.home)[2] for link in links}
            pending += paths - seen
            seen |= paths
        self.assertLessEqual({f"keys/{self.namespace}/ledger", f"findings/{self.finding}", "graph", "audit"}, seen)
        self.assertNotIn(f"findings/{self.canary_finding}", seen)
        # The detector has read the tenant's records once it reports a later event from the same node's log.
        node = next(node for node in cluster.nodes if tab.origin.endswith(node.address))
        witness = self.add_operator("witness", "shop", "key-user")
        shop.cli("encrypt", CANARY, "--out", cluster.directory / f"{witness}.enc", credentials=witness, node=node)
        wait_for("the later finding", lambda: shop.findings(f"operators/{witness}"))
        self.assertEqual(shop.findings(f"operators/{user}"), [])
        denials = cluster.json("audit", "search", "--principal", f"operators/{user}", "--outcome", "deny")
        self.assertEqual(denials["records"], [])

    def test_typed_urls_reveal_and_change_nothing(self):
        tab = self.new_tab(self.add_operator("mallory", self.namespace, "key-admin", "entry-admin", "auditor"))
        self.enterContext(shop.approval_rules())
        approval = shop.request_approval("key", "destroy", "exports", "--namespace", "shop")
        record = cluster.json("security", "finding", "describe", incident)["evidence"][0]["record"]
        lists = [f"{area}?ns=shop" for area in "keys identities policies graph findings responses audit".split()]
        lists += ["roles?ns=shop", f"identities/workload?workload={shop_id('orders')}", "keys/shop/sessions/try"]
        lists += [f"certificates{page}?ns=shop" for page in ("", "/new", "/profiles")]
        lists += ["resources/acme-accounts?ns=shop", "resources/tokens", "resources/canaries"]
        lists += [f"resources/keys/{page}?name=namespaces/shop/keys/cards" for page in ("view", "edit", "destroy")]
        serial = shop.cli("ca", "certificate", "list")[1]["serial"]
        lists += ["certificate-issuers", f"certificates/shop/{serial}"]
        lists += ["policies/access?resource=namespaces/shop/keys/cards"]
        for path in (*lists, "agents", "approvals", f"approvals/{approval}", f"findings/{incident}", f"audit/{record}"):
            with self.subTest(path=path):
                tab.open(path)
                self.assertRegex(tab.page.get_by_role("alert").first.inner_text(), "^(Permission denied|Not found)")
                self.assertNotRegex(source(tab), self.FOREIGN)
        # An existing key cannot be told from a missing one.
        pages = [(tab.open(f"keys/shop/{key}").status, tab.text().replace(key, "")) for key in ("cards", "absent")]
        self.assertEqual(pages[0], pages[1])
        self.check_page(tab, "denied")
        for path, button in (
            ("keys/shop/cards/disable", "Disable key"),
            (f"certificates/shop/{serial}/revoke", "Revoke certificate"),
            (f"responses/{incident}/undo", "Undo response"),
        ):
            tab.open(path)
            self.assertIn(tab.submit(button).status, (403, 404))
        self.assertTrue(shop.cli("key", "describe", "cards")["enabled"])


@functools.cache
def shared_keycloak():
    keycloak = Keycloak(cluster)
    keycloak.wait_until_ready()
    return keycloak


def add_sso_user(cluster, tab):
    """Adds an identity provider at which `tab` can log in as alice. Returns its name and her principal."""
    keycloak = shared_keycloak()
    realm = keycloak.add_realm(shop.unique("sso"))
    tab.other_origins.add(keycloak.url)
    (client,) = realm.admin("GET", f"/clients?clientId={LOGIN_CLIENT}")
    redirect_uri = f"{tab.origin}/console/callback/{realm.name}"
    realm.admin("PUT", f"/clients/{client['id']}", client | {"redirectUris": [redirect_uri]})
    realm.add_user("alice")
    create = ["auth", "identity-provider", "create", realm.name, "--url", realm.url, "--ca-file", keycloak.ca_file]
    cluster.cli(*create, "--client-id", LOGIN_CLIENT, "--username-claim", "preferred_username")
    describe = lambda: cluster.json("auth", "identity-provider", "describe", realm.name)
    wait_for("the provider's keys", lambda: describe()["status"] == "IDENTITY_PROVIDER_STATUS_READY")
    return realm.name, f"users/{realm.name}/alice"


def log_in_as_sso_admin(cluster, tab):
    """Replaces the tab's session with one that does not have the limits of a login link. Returns its principal."""
    provider, principal = add_sso_user(cluster, tab)
    cluster.cli("role", "grant", principal, "admin", "--cluster-wide")
    tab.click("Log out")
    tab.click(f"Log in with {provider}")
    tab.submit("Sign In", {"Username or email": "alice", "Password": PASSWORD})
    return principal


def command(tab, index=0):
    """The command that a form shows."""
    return tab.page.locator("[data-command]").nth(index).inner_text()


def shell(cluster, line, credentials="root"):
    """Runs a command line as an admin, in the cluster's directory. It fails if it omits a namespace."""
    script = f'chancery() {{ {shlex.quote(str(tools.chancery()))} "$@"; }}; {line}'
    env = cluster.cli_environment(credentials) | {"CHANCERY_NAMESPACE": "missing"}
    return run("sh", "-c", script, env=env, cwd=cluster.directory)


def decrypt_access(tab):
    """The access to Decrypt by name, from all pages of a review. On a busy node, a page may end after any row."""
    found = {}
    while True:
        rows = zip(*(tab.column("Access", index) for index in range(3)))
        found |= {name: access.split()[0] for name, access, actions in rows if "Decrypt" in actions.split(", ")}
        if not tab.page.get_by_role("link", name="Next", exact=True).count():
            return found
        tab.click("Next")


def chart_totals(tab):
    """The total of each series in the overview's charts."""
    items = (text.rsplit(None, 1) for text in tab.page.locator(".legend li").all_inner_texts())
    return {name: int(total.replace(",", "")) for name, total in items}


def console_source():
    return "".join(path.read_text() for path in (tools.REPOSITORY / "server/console/src/pages").rglob("*.rs"))


def linked_paths(tab):
    """The paths to which the page links, without the sidebar."""
    found = tab.page.eval_on_selector_all("main a[href^='/']", "all => all.map((link) => link.href)")
    return [link.partition(tab.home)[2] for link in found]


def csrf_token(tab):
    return tab.page.locator("[name=csrf]").first.input_value()


def source(tab):
    """The page's HTML, without the line break hints inside names."""
    return tab.page.content().replace("<wbr>", "")


def focused(tab):
    """The label or the text of the element that has the focus."""
    return tab.page.evaluate("(document.activeElement.labels?.[0] ?? document.activeElement).textContent.trim()")


def tab_to(tab, name):
    for _ in range(100):
        tab.page.keyboard.press("Tab")
        if focused(tab) == name:
            return
    raise AssertionError(f"the Tab key does not reach `{name}`")
