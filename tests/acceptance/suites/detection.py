"""Attacks by real clients on three voters and Envoy: their findings, their responses, and the safeguards.

The tests share one deployment. Each has its own attackers, and undoes their responses.
"""

import contextlib
import functools
import hashlib
import itertools
import json
import os
import re
import ssl
import threading
import time
import unittest
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor

from harness import audit, tools
from harness.attack import Attack, format_times
from harness.cluster import TRUST_DOMAIN, ClusterCase
from harness.mesh import NAMESPACE, send, shop_id
from harness.process import CommandFailed, run, step, wait_for
from harness.shop import CANARY, KEY, KEYS, LEARNING_SECONDS, PLAINTEXT, Shop
from suites import detection_live

OPERATOR_STEPS = ["quarantine"]
# A workload that loses its X.509-SVID could get another, so it is also quarantined.
SVID_STEPS = ["revoke", "quarantine"]
WORKLOAD_STEPS = [*SVID_STEPS, "isolate"]
SERVED = {"api": 200, "east": 200, "west": 200, "edge": 200}
CONTAINED = {"api": 401, "east": 403, "west": 403, "edge": 403}
# The default of `--max-contained`.
CAP = 10
# Each sends at most 10 requests a second.
FLOOD_CONNECTIONS = 16
RANDOM_RULE = """\
title: Random bytes, then encryption
tags: [attack.t1027]
correlation:
  type: temporal_ordered
  rules: [random, encrypt]
  group-by: [subject]
  timespan: 5m
level: high
chancery.response: [quarantine]
chancery.summary: '{subject} generated its own key material and encrypted it with {target}.'
---
title: Random bytes
name: random
logsource: {product: chancery}
detection:
  selection: {api.operation: CryptoService.GenerateRandom}
  condition: selection
---
title: Encryption
name: encrypt
logsource: {product: chancery}
detection:
  selection: {api.operation: CryptoService.Encrypt, outcome: allow}
  condition: selection
"""

TRAP = "/trap"
TRAP_RULE = f"""\
title: Request for a path that no client has
tags: [attack.t1046]
logsource: {{product: chancery}}
detection:
  selection: {{kind: traffic, unmapped.detail.path: {TRAP}}}
  condition: selection
level: high
chancery.response: [isolate]
chancery.summary: '{{subject}} requested the trap of {{target}}.'
"""

shop = Shop()
# The measured attacks.
attacks = []
# The workloads that have had steady traffic since the start, by name.
regulars = {}
failures = []
sentinels = itertools.count()


def load_tests(loader, tests, pattern):
    """Runs the live cases last. In between our classes, they would make the deployment stop and start again."""
    return unittest.TestSuite([tests, loader.loadTestsFromModule(detection_live)])


def setUpModule():
    step("install the tools")
    tools.require("curl")
    tools.require("openssl")
    tools.envoy()
    tools.ocsf_validator()
    tools.detection_client("webhook")
    with shop:
        shop.start()
        shop.cluster.cli("security", "rule", "set", shop.cluster.write("trap.yml", TRAP_RULE))
        shop.enforce("trap")
        for name, habit in dict(checkout=browse, catalog=browse, refunds=decrypt_one, mailer=decrypt_one).items():
            regulars[name] = shop.workload(name)
            shop.keep_calling(functools.partial(habit, regulars[name]))
        stack = shop.pop_all()
    # An error makes the cluster keep its logs.
    unittest.addModuleCleanup(lambda: stack.__exit__(AssertionError, failures[0], None) if failures else stack.close())


def tearDownModule():
    print(f"\n{format_times(shop, attacks)}\n\n{shop.cluster.cli('security', 'status')}", flush=True)


def browse(client):
    return client.get("orders")


def decrypt_one(client):
    ciphertext = client.call(f"{KEYS}/{KEY}:encrypt", {"plaintext": PLAINTEXT}).body.get("ciphertext")
    return ciphertext and client.call(f"namespaces/{NAMESPACE}:decrypt", {"ciphertext": ciphertext}).status


def curl(token, path, body, *options):
    """Sends a POST with a bearer token, and returns the HTTP status."""
    headers = ["-H", f"Authorization: Bearer {token.strip()}", "-H", "Content-Type: application/json"]
    command = ["curl", "--silent", "--show-error", "--noproxy", "*", "--cacert", shop.ca_file, *headers, *options]
    url = f"https://{shop.running_node().address}/v1/{path}"
    return int(run(*command, "-d", json.dumps(body), "--write-out", "%{http_code}", url)[-3:])


def jwt_svid(principal):
    """Returns a workload's JWT-SVID for the cluster's API."""
    audience = shop.cluster.json("auth", "whoami")["audience"]
    request = ["--socket", shop.sockets["clients"], "--id", principal, "--audience", audience]
    return run(tools.chancery(), "agent", "svid", "token", *request)


def wait_for_evaluation():
    """Waits until earlier API calls have been evaluated, which a finding about a later one shows."""
    client = shop.workload(f"sentinel-{next(sentinels)}")
    client.encrypt(CANARY)
    (finding,) = wait_for("the sentinel's finding", lambda: shop.findings(client.principal))
    shop.cluster.cli("security", "finding", "resolve", finding["name"], "--verdict", "drill")


class DetectionTest(unittest.TestCase):
    maxDiff = None

    def run(self, result=None):
        result = super().run(result)
        if not result.wasSuccessful():
            failures.append(AssertionError(self.id()))
        return result

    def setUp(self):
        self.addCleanup(self.undo_responses)

    def tearDown(self):
        self.wait_for_statuses(shop.bystander, SERVED)
        self.assertEqual(shop.bystander_refusals, [])
        self.assertEqual(shop.findings(shop.bystander.principal), [])

    def undo_responses(self):
        for finding in wait_for("the findings", lambda: [shop.findings()])[0]:
            if finding["state"] == "open":
                shop.admin.call(f"{finding['name']}:resolve", {"verdict": "malicious"})
            if finding.get("response", {}).get("state") == "active":
                self.assertEqual(shop.admin.call(f"{finding['response']['name']}:undo", {}).status, 200)

    def attack(self, name, subject):
        attacks.append(Attack(shop, name, subject))
        return attacks[-1]

    def regular(self, name):
        """Returns a workload with steady traffic, once its learning period has ended."""
        client = regulars[name]
        times = lambda: [event["time"] for event in shop.file_sink.events() if subject_of(event) == client.principal]
        end = min(wait_for(f"a record about {name}", times)) / 1000 + LEARNING_SECONDS
        wait_for(f"the learning period of {name} to end", lambda: time.time() > end)
        return client

    def spike(self, name, client):
        """Floods the orders service until that is reported. Volume alone must not take the client off the air."""
        reported = threading.Event()

        def flood():
            with contextlib.closing(client.connect("orders")) as connection:
                while not reported.wait(0.1):
                    self.assertNotEqual(send(connection, "GET", "/public/").status, 403)

        with self.attack(name, client.principal), ThreadPoolExecutor(FLOOD_CONNECTIONS) as pool:
            floods = [pool.submit(flood) for _ in range(FLOOD_CONNECTIONS)]
            try:
                wait_for("a high finding", lambda: "high" in [each["severity"] for each in shop.findings(client.principal)])
            finally:
                reported.set()
            for each in floods:
                each.result()
        finding = self.assert_finding(client.principal, "traffic-spike", "T1499", "services/orders", ["agents/east"])
        self.assertNotIn("response", finding)
        self.assertEqual(client.statuses(), SERVED)

    def probe(self, client, numbers, **options):
        for number in numbers:
            self.assertIn(client.encrypt(f"guess-{number}", **options), (403, 404))

    def assert_finding(self, subject, rule, technique, evidence, sources=("nodes",)):
        """Checks that the subject has exactly one finding, and that its evidence is in the audit log. Returns it."""
        findings = wait_for(f"a finding about {subject}", lambda: shop.findings(subject))
        self.assertEqual([each["rule"] for each in findings], [f"rules/{rule}"], findings)
        finding = shop.cluster.json("security", "finding", "describe", findings[0]["name"])
        sources = [f"{each}/namespaces/{NAMESPACE}" if each.startswith("agents/") else each for each in sources]
        self.assertEqual((finding["technique"], sorted(finding["sources"])), (technique, sorted(sources)))
        self.assertIn(subject, finding["summary"])
        self.assertTrue(any(evidence in item["description"] for item in finding["evidence"]), finding)
        records = {item["record"] for item in finding["evidence"]}

        def exported():
            events = {record_of(event): event for event in shop.file_sink.events()}
            return records <= events.keys() and [events[record] for record in records]

        for event in wait_for(f"the records {records}", exported):
            self.assertEqual(subject_of(event), subject)
        return finding

    def assert_response(self, finding, steps, state="active", agents=()):
        """Waits until the finding's response is as expected and, if it is active, confirmed. Returns it."""
        expected = {"state": state, "steps": sorted(steps), "agents": sorted(agents), "confirmed": state == "active"}
        actual = {}

        def matches():
            response = shop.admin.call(finding["name"]).body.get("response", {})
            actual.update({key: sorted(response.get(key, [])) for key in ("steps", "agents")})
            actual.update(state=response.get("state"), confirmed=response.get("state") == "active")
            actual["confirmed"] &= "effectiveTime" in response
            return actual == expected and response

        with contextlib.suppress(AssertionError):
            return wait_for("the response", matches)
        self.assertEqual(actual, expected)

    def wait_for_statuses(self, client, expected):
        with contextlib.suppress(AssertionError):
            return wait_for("the statuses", lambda: client.statuses() == expected)
        self.assertEqual(client.statuses(), expected, client.principal)

    def use_canary(self, name):
        """Returns a new workload that has tried the canary key, and its finding."""
        client = shop.workload(name)
        self.wait_for_statuses(client, SERVED)
        self.assertIn(client.encrypt(CANARY), (403, 404))
        return client, self.assert_finding(client.principal, "canary-key", "T1552", CANARY)


class Attacks(DetectionTest):
    def test_canary_key(self):
        client = shop.workload("snoop")
        self.wait_for_statuses(client, SERVED)
        with self.attack("canary key", client.principal) as attack:
            self.assertIn(client.encrypt(CANARY), (403, 404))
            attack.repeat_until(401, client.encrypt)
        finding = self.assert_finding(client.principal, "canary-key", "T1552", f"Encrypt {KEYS}/{CANARY}")
        self.assert_response(finding, WORKLOAD_STEPS)
        # A confirmed response is in effect at every node and agent.
        self.assertEqual(client.statuses(), CONTAINED)
        self.assertEqual({client.encrypt(node=node) for node in shop.cluster.nodes}, {401})

    def test_indicator_match(self):
        by_address, by_hash = shop.workload("implant"), shop.workload("leaked")
        leaf = by_hash.certificate.read_text().partition("-----END")[0] + "-----END CERTIFICATE-----"
        digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(leaf)).hexdigest()
        feed = shop.cluster.write("feed.txt", f"# A threat feed\n127.99.0.0/24\n{digest}\n")
        shop.cluster.cli("security", "indicator", "set", "feed", feed)
        # The listed address is also far from the workload's host.
        window = ["--subject", by_address.principal, "--rule", "stolen-credential", "--duration", "1h"]
        shop.cluster.cli("security", "window", "create", "implant", *window)

        token = jwt_svid(by_address.principal)
        call = lambda: curl(token, f"{KEYS}/{KEY}:encrypt", {"plaintext": PLAINTEXT}, "--interface", "127.99.0.7")
        with self.attack("indicator: address", by_address.principal) as attack:
            attack.repeat_until(401, call)
        with self.attack("indicator: certificate", by_hash.principal) as attack:
            attack.repeat_until(401, by_hash.encrypt)
        expected = (by_address, "from 127.99.0.7", ["revoke"]), (by_hash, "Encrypt", WORKLOAD_STEPS)
        for client, evidence, steps in expected:
            self.assert_response(self.assert_finding(client.principal, "indicator-match", "T1078", evidence), steps)
        self.assertEqual(by_address.statuses(), SERVED)

    def test_lateral_movement(self):
        client = shop.workload("intruder")
        self.wait_for_statuses(client, SERVED)
        with self.attack("lateral movement", client.principal):
            for service in ("orders", "billing", "ledger"):
                self.assertEqual(client.get(service, "/admin"), 403)
        finding = self.assert_finding(client.principal, "lateral-movement", "T1021", "ledger", ["agents/east"])
        self.assert_response(finding, ["isolate"], agents=["agents/east"])
        self.assertEqual(client.statuses(), SERVED | {"east": 403})

    def test_peer_is_isolated_until_the_response_expires(self):
        client = shop.workload("trapped")
        self.wait_for_statuses(client, SERVED)
        shop.cluster.cli("security", "settings", "--response-duration", "30s")
        self.addCleanup(shop.cluster.cli, "security", "settings", "--response-duration", "1h")
        with self.attack("trap in the mesh", client.principal) as attack:
            self.assertEqual(client.get("orders", TRAP), 403)
            attack.repeat_until(403, lambda: browse(client))
        finding = self.assert_finding(client.principal, "trap", "T1046", "orders", ["agents/east"])
        self.assert_response(finding, ["isolate"], agents=["agents/east"])
        self.assertEqual(client.statuses(), SERVED | {"east": 403})
        self.assert_response(finding, ["isolate"], "expired", ["agents/east"])
        self.wait_for_statuses(client, SERVED)

    def test_probing(self):
        client = shop.workload("scanner")
        with self.attack("probing", client.principal) as attack:
            self.probe(client, range(10))
            attack.repeat_until(401, client.encrypt)
        finding = self.assert_finding(client.principal, "probing", "T1526", "guess-0")
        self.assert_response(finding, SVID_STEPS)

    def test_ransomware(self):
        shop.cluster.add_operator("extortionist", "key-admin", NAMESPACE)
        token = shop.cluster.cli("auth", "token", "create", credentials="extortionist")
        names = [f"archive-{number}" for number in range(30)]
        for name in names:
            self.assertEqual(shop.admin.call(KEYS, {"keyId": name}).status, 200)
            self.assertEqual(shop.admin.encrypt(name), 200)
        targets = itertools.cycle(names)
        with self.attack("ransomware", "operators/extortionist") as attack:
            attack.repeat_until(401, lambda: curl(token, f"{KEYS}/{next(targets)}:disable", {}))
        disabled = sum(not shop.admin.call(f"{KEYS}/{name}").body.get("enabled") for name in names)
        step(f"the attacker disabled {disabled} of {len(names)} keys")
        finding = self.assert_finding("operators/extortionist", "ransomware", "T1486", "DisableKey")
        self.assert_response(finding, ["revoke"])
        shop.cli("key", "list", credentials="extortionist")

        step("an undo does not restore the token")
        shop.cluster.cli("security", "response", "undo", finding["name"])
        self.assertEqual(curl(token, f"{KEYS}/{names[0]}:enable", {}), 401)

    def test_rogue_certificate(self):
        subject, digest = shop_id("payments"), os.urandom(32)
        with self.attack("rogue certificate", subject):
            fields = {"outcome": "TRAFFIC_OUTCOME_ALLOW", "certificateSha256": b64encode(digest).decode()}
            report_traffic("west", [traffic_record(subject, "search", "/public/") | fields])
        finding = self.assert_finding(subject, "rogue-certificate", "T1649", "services/search", ["agents/west"])
        self.assertIn(digest.hex(), finding["summary"])
        self.assertNotIn("response", finding)

    # The names of these tests sort last, so that the others run during the learning period.

    def test_unusual_decryption_rate(self):
        client = self.regular("refunds")
        batches = []
        for start in range(0, 3000, 50):
            items = [{"context": {"customer": str(number)}} for number in range(start, start + 50)]
            request = {"items": [item | {"plaintext": PLAINTEXT} for item in items]}
            results = shop.bystander.call(f"{KEYS}/{KEY}:batchEncrypt", request).body["results"]
            for item, result in zip(items, results):
                item["ciphertext"] = result["response"]["ciphertext"]
            batches.append({"items": items})
        with self.attack("bulk decryption", client.principal):
            for batch in batches:
                self.assertEqual(client.call(f"{KEYS}/{KEY}:batchDecrypt", batch).status, 200)
        # A cache warm-up has the same volume.
        self.assertNotIn("response", self.assert_finding(client.principal, "bulk-decryption", "T1530", "BatchDecrypt"))

    def test_unusual_network_for_a_stolen_svid(self):
        client = self.regular("mailer")
        with self.attack("stolen credential", client.principal) as attack:
            attack.repeat_until(401, lambda: client.encrypt(source="127.66.0.1"))
        finding = self.assert_finding(client.principal, "stolen-credential", "T1550", "from 127.66.0.1")
        self.assert_response(finding, ["revoke"])

    def test_unusual_traffic(self):
        self.spike("traffic spike", self.regular("checkout"))


class Failover(DetectionTest):
    def test_leader_kill_neither_drops_nor_doubles_findings(self):
        spiker = self.regular("catalog")
        early, halfway, late = (shop.workload(name) for name in ("early", "halfway", "late"))
        leader, follower = shop.cluster.leader(), shop.follower()
        self.addCleanup(lambda: leader.restart() or wait_for("every node to be healthy", shop.cluster.members))

        step("one attack has its finding, one is below the threshold, and one has just happened")
        self.probe(halfway, range(6), node=follower)
        early.encrypt(CANARY, node=follower)
        wait_for("the first finding", lambda: shop.findings(early.principal))
        with self.attack("canary key, then a leader kill", late.principal) as attack:
            late.encrypt(CANARY, node=follower)
            leader.process.kill()
            attack.repeat_until(401, lambda: late.encrypt(node=follower))
        step(f"killed {leader}, and {shop.cluster.leader()} leads")

        self.spike("traffic spike after a failover", spiker)
        self.probe(halfway, range(6, 10), node=follower)
        finding = self.assert_finding(halfway.principal, "probing", "T1526", "guess-0")
        self.assertIn("denied 10 different calls", finding["summary"])
        self.assert_response(finding, SVID_STEPS)
        for client in (early, late):
            self.assert_response(self.assert_finding(client.principal, "canary-key", "T1552", CANARY), WORKLOAD_STEPS)
        # Without a checkpoint, the new leader would have learned the baselines again from the start of the logs.
        warnings = shop.cluster.json("security", "status")["detector"]["warnings"]
        self.assertFalse([warning for warning in warnings if re.search("checkpoint|learned again", warning)])


class Rules(DetectionTest):
    def test_correlation_runs_after_an_invalid_replacement(self):
        path = shop.cluster.write("own-key-material.yml", RANDOM_RULE)
        shop.cluster.cli("security", "rule", "set", path)
        shop.enforce(path.stem)
        (shop.cluster.directory / "invalid").mkdir()
        text = RANDOM_RULE.replace("outcome: allow", "outcom: allow")
        line = next(number for number, each in enumerate(text.splitlines(), 1) if "outcom:" in each)
        with self.assertRaisesRegex(CommandFailed, rf"(line |yml:){line}\b.*outcom"):
            shop.cluster.cli("security", "rule", "set", shop.cluster.write(f"invalid/{path.name}", text))

        client, reverse = shop.workload("smuggler"), shop.workload("reverse")
        random = lambda caller: caller.call(f"namespaces/{NAMESPACE}:generateRandom", {"lengthBytes": 32})
        self.assertEqual(reverse.encrypt(), 200)
        random(reverse)
        with self.attack("user-written correlation", client.principal) as attack:
            random(client)
            attack.repeat_until(401, client.encrypt)
        finding = self.assert_finding(client.principal, path.stem, "T1027", "GenerateRandom")
        self.assert_response(finding, ["quarantine"])
        # This also shows that the shipped rules still run.
        wait_for_evaluation()
        self.assertEqual(shop.findings(reverse.principal), [])

    def test_pysigma_parses_the_shipped_rules(self):
        parse = tools.detection_client("parse_sigma")
        names = [path.stem for path in (tools.REPOSITORY / "security/detect/rules").glob("*.yml")]
        self.assertIn("probing", names)
        for text in [RANDOM_RULE, *(shop.cluster.json("security", "rule", "describe", name)["text"] for name in names)]:
            self.assertEqual(int(run(*parse, input=text)), len(re.findall("^title:", text, re.MULTILINE)))
        with self.assertRaisesRegex(CommandFailed, "missing"):
            run(*parse, input=RANDOM_RULE.replace("condition: selection", "condition: missing"))


class Safeguards(DetectionTest):
    def test_admins_are_never_contained(self):
        shop.cluster.add_operator("oncall", "auditor")
        shop.cluster.cli("role", "grant", "operators/oncall", "admin", "--cluster-wide")
        shop.cli("encrypt", CANARY, "--out", shop.cluster.directory / "canary.chy", credentials="oncall")
        finding = self.assert_finding("operators/oncall", "canary-key", "T1552", CANARY)
        response = self.assert_response(finding, OPERATOR_STEPS, "skipped")
        self.assertIn("Break-glass", response["reason"])
        shop.cli("key", "list", credentials="oncall")

    def test_cap_limits_containment(self):
        shop.cluster.cli("security", "settings", "--max-contained", "1")
        self.addCleanup(shop.cluster.cli, "security", "settings", "--max-contained", CAP)
        step("another rule fills its own cap, and not that of the canaries")
        scanner = shop.workload("filler")
        self.probe(scanner, range(10))
        self.assert_response(self.assert_finding(scanner.principal, "probing", "T1526", "guess-0"), SVID_STEPS)
        first, first_finding = self.use_canary("first")
        self.assert_response(first_finding, WORKLOAD_STEPS)
        second, second_finding = self.use_canary("second")
        step("over the cap, a workload loses only its SVID, which its agent replaces")
        self.assert_response(second_finding, ["revoke"])
        self.assertEqual((first.statuses(), second.encrypt()), (CONTAINED, 401))
        second = wait_for("a new SVID", lambda: (new := shop.fetch_svid("second")).statuses() == SERVED and new)

        step("an undo restores access, and makes room")
        shop.cluster.cli("security", "response", "undo", first_finding["name"], "--reason", "a test")
        self.wait_for_statuses(first, SERVED)
        self.assert_response(second_finding, WORKLOAD_STEPS)
        self.assertEqual(second.statuses(), CONTAINED)

    def test_lying_agent_affects_only_its_own_host(self):
        victim = shop.workload("victim")
        # Reports from this address justify every step, including quarantine.
        shop.cluster.cli("security", "indicator", "set", "botnet", shop.cluster.write("botnet.txt", "203.0.113.7\n"))
        framed = shop.workload("framed")
        accuse = lambda peer, service: [traffic_record(peer, service, TRAP)]

        step("the agent cannot report about other hosts' services")
        response = report_traffic("edge", accuse(victim.principal, "orders"))
        self.assertEqual(response, {"rejectedCount": 1})

        step("it accuses two real workloads, and then more identities than the cap allows")
        listed = {"peerAddress": "203.0.113.7"}
        report_traffic("edge", accuse(victim.principal, "ads"))
        report_traffic("edge", [traffic_record(framed.principal, "ads", "/") | listed])
        finding = self.assert_finding(victim.principal, "trap", "T1046", "services/ads", ["agents/edge"])
        other = self.assert_finding(framed.principal, "indicator-match", "T1078", "203.0.113.7", ["agents/edge"])
        for each in (finding, other):
            self.assert_response(each, ["isolate"], agents=["agents/edge"])
        invented = [shop_id(f"invented-{number}") for number in range(2 * CAP)]
        report_traffic("edge", [traffic_record(peer, "ads", "/") | listed for peer in invented])

        def decided():
            findings = [each for each in shop.findings() if each["subject"] in invented and "response" in each]
            return len(findings) == len(invented) and findings

        forged = wait_for("a decision about each invented identity", decided)
        self.assertEqual(sum(each["response"]["state"] == "active" for each in forged), CAP // 2 - 2)
        for client in (victim, framed):
            self.assertEqual(client.statuses(), SERVED | {"edge": 403})

        step("a real attacker is still contained")
        attacker, real = self.use_canary("opportunist")
        self.assert_response(real, WORKLOAD_STEPS)
        self.assertEqual(attacker.statuses(), CONTAINED)

        step("a second agent's evidence widens the response")
        self.assertEqual(victim.get("ledger", TRAP), 403)
        self.wait_for_statuses(victim, CONTAINED | {"api": 200})
        self.assert_finding(victim.principal, "trap", "T1046", "ledger", ["agents/east", "agents/edge"])
        self.assert_response(finding, ["isolate"])

        step("the verdict `benign` releases the framed workload")
        shop.cluster.cli("security", "finding", "resolve", other["name"], "--verdict", "benign")
        self.wait_for_statuses(framed, SERVED)
        for each in forged:
            shop.admin.call(f"{each['name']}:resolve", {"verdict": "drill"})

    def test_maintenance_window_suppresses_only_its_rule(self):
        client = shop.workload("migration")
        window = ["--subject", client.principal, "--rule", "probing", "--duration", "1h"]
        shop.cluster.cli("security", "window", "create", "migration", *window)
        self.probe(client, range(15))
        wait_for_evaluation()
        self.assertEqual(shop.findings(client.principal), [])
        client.encrypt(CANARY)
        self.assert_finding(client.principal, "canary-key", "T1552", CANARY)

    def test_only_an_enforced_rule_has_an_effect(self):
        shop.cluster.cli("security", "rule", "unenforce", "canary-key")
        self.addCleanup(shop.enforce, "canary-key")
        client, finding = self.use_canary("observed")
        wait_for_evaluation()
        self.assertEqual(client.statuses(), SERVED)

        shop.enforce("canary-key")
        self.assert_response(finding, WORKLOAD_STEPS)
        self.assertEqual(client.statuses(), CONTAINED)

        shop.cluster.cli("security", "rule", "unenforce", "canary-key")
        self.assert_response(finding, WORKLOAD_STEPS, "undone")
        self.wait_for_statuses(client, SERVED)


def detected_findings():
    """Returns the findings without those of the compliance checks."""
    return [finding for finding in shop.findings() if finding["rule"] != "rules/compliance"]


def technique_of(info):
    """Returns the technique of an OCSF finding, without its sub-technique, which a later alert can change."""
    return info["attacks"][0]["technique"]["uid"] if "attacks" in info else ""


class Visibility(DetectionTest):
    @classmethod
    def setUpClass(cls):
        # These tests look at all earlier findings. This one lets them run alone.
        test = cls()
        client, finding = test.use_canary("last")
        test.assert_response(finding, WORKLOAD_STEPS)
        # A response counts as automated only once the detector has seen it deny a call.
        test.assertEqual(client.encrypt(), 401)
        wait_for_evaluation()
        test.undo_responses()

    def test_findings_pass_the_ocsf_schema(self):
        findings = shop.findings()
        events = [event for event in self.exported_events() if event["class_uid"] == 2004]
        self.assertEqual(int(run(*tools.ocsf_validator(), input="\n".join(map(json.dumps, events)))), len(events))
        created = {event["metadata"]["uid"]: event["finding_info"] for event in events if event["activity_id"] == 1}
        names = [info["uid"].partition("/")[2] for info in created.values()]
        self.assertCountEqual(names, [finding["name"] for finding in findings])
        # A later alert can change a finding's technique.
        infos = [event["finding_info"] for event in events]
        exported = {(info["uid"].partition("/")[2], technique_of(info)) for info in infos}
        for finding in findings:
            self.assertIn((finding["name"], finding.get("technique", "").partition(".")[0]), exported)

    def test_metrics_have_values(self):
        status, text = shop.cluster.json("security", "status"), shop.cluster.cli("security", "status")
        self.assertEqual(status["detector"]["warnings"], [])
        labels = ["Time to detect, by rules", "Time to respond", "Events monitored", "Automated responses"]
        for label in (*labels, "Coverage", "False positives", "Access violations"):
            self.assertNotIn("no data", re.search(f"^{label}.*", text, re.MULTILINE)[0])
        verdicts = [finding.get("verdict") for finding in detected_findings()]
        benign, triaged = verdicts.count("benign"), verdicts.count("benign") + verdicts.count("malicious")
        self.assertEqual((status["false_positives"]["count"], status["false_positives"]["total"]), (benign, triaged))
        uncovered = {item["service"] for item in status["coverage"]["uncovered"]}
        self.assertIn(shop.bystander.principal, uncovered)
        self.assertNotIn(shop_id("orders"), uncovered)

        leader = shop.cluster.leader()
        self.assertAlmostEqual(leader.metric("security_false_positive_ratio"), benign / triaged, places=3)
        for name in (
            'time_to_detect_seconds{kind="incident",method="rules"}',
            'time_to_respond_seconds{kind="incident"}',
            'automated_response_ratio{kind="incident"}',
            "events_monitored",
            "coverage_ratio",
            "access_violations",
        ):
            self.assertGreater(leader.metric(f"security_{name}") or 0, 0, name)

    def test_webhooks_verify(self):
        names = {finding["name"] for finding in shop.findings()}

        def delivered():
            events = shop.webhook.events()
            resolved = {event["data"]["name"] for event in events if event["type"] == "finding.resolved"}
            return names <= resolved and events

        events = wait_for("a webhook for every verdict", delivered)
        self.assertEqual({(event["verifies"], event["altered_verifies"]) for event in events}, {(True, False)})
        created = {event["id"]: event["data"]["name"] for event in events if event["type"] == "finding.created"}
        self.assertCountEqual(created.values(), names)
        self.assertLessEqual({"response.started", "response.confirmed"}, {event["type"] for event in events})

    def exported_events(self):
        """Waits until the file sink has the last record of every log, and returns its events."""
        last = {f"{log}/{size - 1}" for log, size in audit.log_sizes(shop.cluster).items() if size}

        def complete():
            events = shop.file_sink.events()
            return last <= set(map(record_of, events)) and events

        return wait_for("the file sink", complete)


class Budgets(ClusterCase):
    """Plaintext budgets, on a cluster of their own, where no response helps to stop the thief."""

    @classmethod
    def prepare(cls):
        cls.cluster.vault_api = cls.cluster.aws_api = True
        cls.cluster.form()
        cls.ca_file = cls.cluster.write("ca.pem", cls.cluster.cli("ca", "root"))

    def post(self, address, path, body, *options):
        """Returns the HTTP status and the JSON body of the response."""
        command = ["curl", "--silent", "--show-error", "--noproxy", "*", "--cacert", self.ca_file, *options]
        text = run(*command, "-d", "@-", "--write-out", "%{http_code}", f"https://{address}/{path}", input=json.dumps(body))
        return int(text[-3:]), json.loads(text[:-3])

    def json_api(self, credentials):
        token = self.cluster.cli("auth", "token", "create", credentials=credentials).strip()
        headers = ["-H", f"Authorization: Bearer {token}", "-H", "Content-Type: application/json"]
        return lambda node, path, body: self.post(node.address, f"v1/namespaces/default{path}", body, *headers)

    def test_mass_unmasking_stops_at_the_budget(self):
        cluster, budget, size = self.cluster, 3000, 50
        cluster.cli("key", "create", "cards", "--algorithm", "aes-256-siv")
        for name in ("thief", "colleague"):
            cluster.add_operator(name, "unmasker")
        cluster.cli("key", "update", "cards", "--budget", f"{budget}/1h")
        admin, thief = self.json_api("root"), self.json_api("thief")
        cards = [f"4111{number:012}" for number in range(size)]
        masked = admin(cluster.nodes[0], "/keys/cards:mask", {"version": 1, "values": cards})[1]["results"]
        request = {"version": 1, "values": [result["value"] for result in masked]}
        rules = cluster.write("rules.yaml", "columns:\n  card: {key: cards, version: 1}\n")
        file = "\n".join(["card", *request["values"], ""])

        def over_json(node):
            status, body = thief(node, "/keys/cards:unmask", request)
            if status == 200:
                return sum(result["value"] in cards for result in body["results"])
            self.assertEqual((status, body["error"]["details"][0]["reason"]), (429, "BUDGET_EXHAUSTED"))
            return 0

        def over_grpc(node, credentials="thief"):
            try:
                text = cluster.cli(
                    "privacy", "unmask", "--rules", rules, input=file, credentials=credentials, node=node
                )
            except CommandFailed as failure:
                self.assertRegex(str(failure), f"budget of {budget}/1h .* renews at")
                return 0
            return sum(line in cards for line in text.splitlines())

        def steal(calls):
            """Unmasks through both APIs on every node at once, until each is refused or has made `calls` calls."""

            def repeat(route):
                return sum(itertools.takewhile(bool, (route[0](route[1]) for _ in range(calls))))

            with ThreadPoolExecutor(6) as pool:
                return sum(pool.map(repeat, itertools.product((over_json, over_grpc), cluster.nodes)))

        self.assertEqual(steal(4), 6 * 4 * size)
        leader = cluster.leader()
        leader.process.kill()
        leader.start()
        for node in cluster.nodes:
            node.wait_until_ready()
        cluster.leader()
        taken = 6 * 4 * size + steal(100)
        print(f"\nunmasked {taken} values with a budget of {budget}", flush=True)
        self.assertTrue(0.8 * budget <= taken <= budget, taken)
        self.assertEqual(over_grpc(leader, "colleague"), size)

        def suggestion():
            return cluster.json("key", "describe", "cards", "--suggest-budget")["budgets"]

        suggested = wait_for("a suggestion", suggestion)[0]
        self.assertGreaterEqual(suggested["budget"]["items"], 3 * suggested["peak_items"])
        cluster.cli("key", "update", "cards", "--budget", f"{2 * budget}/1h")
        self.assertEqual(over_json(leader), size)
        wait_for(
            "a finding about the raise", lambda: "(budget)" in cluster.cli("security", "finding", "list", "-o", "json")
        )

    def test_all_apis_share_the_budget_of_a_grant(self):
        cluster, (first, second, third) = self.cluster, self.cluster.nodes
        cluster.cli("cluster", "mount", "create", "transit")
        cluster.cli("key", "create", "orders")
        cluster.add_operator("app", "key-user")
        cluster.cli("role", "grant", "operators/app", "key-user", "--budget", "4/1d")
        self.assertIn("4/1d", cluster.cli("role", "list"))
        json_api, token = self.json_api("app"), cluster.cli("auth", "token", "create", credentials="app").strip()
        aws = json.loads(cluster.cli("auth", "aws", "credentials", credentials="app"))
        signed = ["--aws-sigv4", "aws:amz:us-east-1:kms", "--user", f"{aws['AccessKeyId']}:{aws['SecretAccessKey']}"]
        signed += ["-H", f"X-Amz-Security-Token: {aws['SessionToken']}", "-H", "X-Amz-Target: TrentService.Decrypt"]
        signed += ["-H", "Content-Type: application/x-amz-json-1.1"]
        ciphertext = json_api(first, "/keys/orders:encrypt", {"plaintext": PLAINTEXT})[1]["ciphertext"]
        file = cluster.directory / "order.chy"
        file.write_bytes(b64decode(ciphertext))

        def decrypt_over_http():
            in_vault_format = {"ciphertext": f"vault:v1:{ciphertext}"}
            status, body = self.post(third.aws, "", {"CiphertextBlob": ciphertext}, *signed)
            return [
                json_api(first, ":decrypt", {"ciphertext": ciphertext})[0],
                self.post(second.vault, "v1/transit/decrypt/orders", in_vault_format, "-H", f"X-Vault-Token: {token}")[0],
                body.get("__type", status),
            ]

        self.assertEqual(decrypt_over_http(), [200, 200, 200])
        # Use one node, because a slow call would be repeated on another, and both would need the last item.
        cluster.cli("decrypt", "--in", file, "--out", file.with_suffix(".txt"), credentials="app", node=first)
        self.assertEqual(file.with_suffix(".txt").read_bytes(), b64decode(PLAINTEXT))
        self.assertEqual(decrypt_over_http(), [429, 429, "ThrottlingException"])
        self.assertRaisesRegex(CommandFailed, "budget of 4/1d", cluster.cli, "decrypt", "--in", file, credentials="app")


def record_of(event):
    """The audit record of an OCSF event, as a finding's evidence names it."""
    return event["metadata"]["uid"].partition("/")[2]


def subject_of(event):
    """The caller in an OCSF event, or the peer if it is about traffic."""
    return event["unmapped"].get("detail", {}).get("peer") or event.get("actor", {}).get("user", {}).get("uid")


def traffic_record(peer, service, path):
    """A denied HTTP request, as an agent reports it."""
    request = {"destination": shop_id(service), "peer": peer, "http": True, "method": "GET", "path": path, "port": 443}
    return request | {"outcome": "TRAFFIC_OUTCOME_DENY", "reason": "no_permit", "count": 1}


def report_traffic(host, records):
    """Calls `ReportTraffic` with the enrolled key of the host's running agent, and returns the response."""
    agent = shop.key_client(f"agents/{host}", shop.cluster.directory / host)
    reply = agent.call("mesh:reportTraffic", {"records": records})
    assert reply.status == 200, reply
    return {name: value for name, value in reply.body.items() if value}
