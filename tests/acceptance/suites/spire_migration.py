"""Moves a fleet from a real SPIRE, with the commands of docs/operate/spire-migration.md."""

import http.client
import json
import os
import pwd
import re
import ssl
import subprocess
import unittest
from base64 import b64decode, urlsafe_b64decode
from urllib.parse import quote
from urllib.request import urlopen

from harness import guide, tools
from harness.approvals import with_approval
from harness.cluster import TRUST_DOMAIN, Cluster, ClusterCase
from harness.mesh import field
from harness.process import CommandFailed, free_port, run, step, wait_for
from harness.spire import Host, SpireServer, fingerprint

PAGE = "operate/spire-migration.md"
DOMAIN = f"spiffe://{TRUST_DOMAIN}"
USER = f"unix:user:{pwd.getpwuid(os.geteuid()).pw_name}"
GID = f"unix:gid:{os.getegid()}"
# A new CA signs only after the longest lifetime in use.
TTL = ("-x509SVIDTTL", "60")


class LiveMove(unittest.TestCase):
    """Each host has a go-spiffe service and an Envoy, which forwards to the next host's service. Every service calls
    every service and every Envoy, on a new connection and with a JWT-SVID, throughout the move."""

    def test_fleet_moves_host_by_host_without_a_failed_call(self):
        with Cluster() as cluster:
            self.cluster, self.reader = cluster, guide.Reader()
            cluster.form()
            cluster.add_history()
            web1, web2, db = self.start_fleet()
            before, plan, apply, watch, token, ready, switch, status = guide.blocks(PAGE, "Move the fleet")
            [back], (last_status, finish) = guide.blocks(PAGE, "Move a host back"), guide.blocks(PAGE, "Finish")

            self.follow(before, web1)
            self.follow(plan, web1)
            self.assertEqual(cluster.cli("ca", "bundle", "external", "describe").strip(), "no external authorities")
            self.follow(apply, web1)
            command = ["sh", "-c", f"exec {watch.script}"]
            sync = cluster.spawn("sync", command, env=self.environment(web1))
            for host in self.hosts:
                self.follow(token, host)
                host.start_chancery("--join", host.directory / f"{host.name}.token")
            self.expect(on_chancery=[])

            self.follow(ready, web1)
            self.follow(switch, web1)
            self.expect(on_chancery=[web1])
            self.follow(status, web1)

            self.rotate_both(on_chancery=[web1])

            self.follow(ready, web2)
            self.follow(switch, web2)
            self.expect(on_chancery=[web1, web2])
            self.follow(back, web1)
            self.expect(on_chancery=[web2])
            self.assertRaisesRegex(CommandFailed, "still be in use", self.shell, finish.script, web1)
            for host in (db, web1):
                self.follow(ready, host)
                self.follow(switch, host)
            self.expect(on_chancery=self.hosts)

            svid = self.spire.mint(f"{DOMAIN}/ns/shop/old", "old")
            old_token = self.spire.token(f"{DOMAIN}/ns/shop/old", "fleet")
            new_token, current = self.report(db)["Token"], cluster.directory / "current"
            cluster.cli("agent", "svid", "fetch", "--socket", f"unix://{db.socket}", "--out", current)
            attempts = [(svid, new_token), (current, old_token), (current, new_token)]
            accepted = lambda: [{is_accepted(port, *each) for port in self.peer_ports} for each in attempts]
            self.assertEqual(accepted(), [{True}] * 3)
            self.follow(last_status, web1)
            self.follow(finish, web1)
            cluster.cli("agent", "svid", "fetch", "--socket", f"unix://{db.socket}", "--out", current)
            wait_for("SPIRE's SVIDs to be rejected", lambda: accepted() == [{False}, {False}, {True}])
            self.assertEqual(sync.child.wait(timeout=60), 0)
            self.shell(watch.script, web1)
            self.assertEqual(cluster.cli("ca", "bundle", "external", "describe").strip(), "no external authorities")
            self.spire.process.stop()
            self.expect(on_chancery=self.hosts)
            rules = {each["rule"] for each in cluster.json("security", "finding", "list")}
            self.assertLessEqual(rules, {"rules/compliance", "rules/persistence"})
            step(f"{sum(self.report(host)['Calls'] for host in self.hosts)} calls, and none failed")

    def start_fleet(self):
        cluster = self.cluster
        self.spire = spire = SpireServer(cluster)
        self.hosts = [Host(spire, name, has_certificate=name != "db-1") for name in ("web-1", "web-2", "db-1")]
        machines = f"x509pop:ca:fingerprint:{fingerprint(spire.directory / 'machines.pem')}"
        spire.create_entry("/hosts/web", None, selectors=[machines])
        for parent in (f"{DOMAIN}/hosts/web", self.hosts[2].id):
            spire.create_entry("/edge/proxy", parent, *TTL, "-dns", "edge.example.org", selectors=[USER, GID])
        for host in self.hosts:
            selectors = [USER, f"unix:path:{tools.go_fleet()}"]
            spire.create_entry(f"/ns/shop/{host.name}", host.id, *TTL, selectors=selectors)
            host.service, host.envoy, host.status = free_port(), free_port(), f"127.0.0.1:{free_port()}"
        self.peer_ports = [port for host in self.hosts for port in (host.service, host.envoy)]
        peers = [f"127.0.0.1:{port}" for port in self.peer_ports]
        for host, following in zip(self.hosts, self.hosts[1:] + self.hosts[:1]):
            wait_for("the entries", lambda: host.name.encode() in call(host.socket, "FetchX509SVID")[2])
            own = [f"{DOMAIN}/ns/shop/{host.name}", f"127.0.0.1:{host.service}", host.status]
            env = {"SPIFFE_ENDPOINT_SOCKET": f"unix://{host.socket}"}
            cluster.spawn(f"service-{host.name}", [tools.go_fleet(), "serve", *own, *peers], env=env)
            config = cluster.write(f"{host.name}.json", json.dumps(envoy_config(host, following.service)))
            flags = ["--disable-hot-restart", "--concurrency", "1", "--log-level", "warning"]
            cluster.spawn(f"envoy-{host.name}", [tools.envoy(), *flags, "-c", config])
        svid = spire.mint(f"{DOMAIN}/ns/shop/probe", "probe")
        token = spire.token(f"{DOMAIN}/ns/shop/probe", "fleet")
        wait_for("the fleet", lambda: all(is_accepted(port, svid, token) for port in self.peer_ports))
        for host in self.hosts:
            urlopen(f"http://{host.status}", data=b"").close()
        return self.hosts

    def rotate_both(self, on_chancery):
        step("rotate both systems' X.509 and JWT authorities")
        signers = lambda: {signer for host in self.hosts for signer in self.signers(host)[1:]}
        old, cluster, activations = signers(), self.cluster, []
        for kind in ("x509", "jwt"):
            count = len(cluster.json("ca", "bundle", "external", "describe")["authorities"])
            prepared = self.spire.json("localauthority", kind, "prepare")["prepared_authority"]["authority_id"]
            wait_for(
                "the sync", lambda: len(cluster.json("ca", "bundle", "external", "describe")["authorities"]) > count
            )
            sequence = cluster.json("ca", "bundle", "show")["sequence"]
            acknowledged = lambda: min(int(agent["acknowledged_sequence"]) for agent in cluster.json("agent", "list"))
            wait_for("the agents", lambda: acknowledged() >= sequence)
            is_delivered = lambda host: prepared.encode() in call(host.socket, "FetchJWTBundles")[2]
            wait_for("SPIRE's agents", lambda: kind == "x509" or all(map(is_delivered, self.hosts)))
            activations.append((kind, prepared))
        for kind, prepared in activations:
            self.spire.cli("localauthority", kind, "activate", "-authorityID", prepared)
        cluster.cli("ca", "rotate", timeout=600)
        wait_for("SVIDs from the new CAs", lambda: not signers() & old, timeout=300)
        self.expect(on_chancery)

    def expect(self, on_chancery):
        """Waits until each service has SVIDs from the expected system and has called all its peers with them."""
        for host in self.hosts:
            issuer = "Chancery" if host in on_chancery else "SPIRE"
            wait_for(f"{host.name} to use {issuer}", lambda: self.signers(host)[0] == {issuer}, retry_on=TypeError)
            wait_for(f"the Envoy of {host.name} to use {issuer}", lambda: issuer_of(served(host.envoy)) == issuer)
        for host, calls in [(host, self.report(host)["Calls"]) for host in self.hosts]:
            wait_for("more calls", lambda: self.report(host)["Calls"] > calls + 5 * len(self.peer_ports))

    def signers(self, host):
        """The systems that issued a service's current SVIDs, and the IDs of the two signing keys."""
        report = self.report(host)
        certificate, (header, claims) = b64decode(report["Certificate"]), decode_jwt(report["Token"])
        pem = ssl.DER_cert_to_PEM_cert(certificate)
        key_id = run("openssl", "x509", "-noout", "-ext", "authorityKeyIdentifier", input=pem).split()[-1]
        return {issuer_of(certificate), "Chancery" if "chancery_agent" in claims else "SPIRE"}, key_id, header["kid"]

    def report(self, host):
        with urlopen(f"http://{host.status}") as response:
            report = json.load(response)
        self.assertEqual(report["Failures"], [], host.name)
        return report

    def follow(self, block, host):
        expected = block.expected.replace("web-1", host.name)
        self.reader.follow(guide.Block(block.prose, block.script, expected), lambda script: self.shell(script, host))

    def shell(self, script, host):
        for old, new in {
            "web-1": host.name,
            "/tmp/spire-server/private/api.sock": self.spire.socket,
            "/tmp/spire-agent/public/api.sock": host.socket,
            "/run/chancery/agent.sock": host.chancery_socket,
        }.items():
            script = script.replace(old, str(new))
        return run("sh", "-ec", script, env=self.environment(host), cwd=host.directory)

    def environment(self, host):
        path = f"{host.directory}:{os.environ['PATH']}"
        return self.cluster.cli_environment() | {"PATH": path, "CHANCERY_SPIRE_SOCKET": self.spire.socket}


class SideBySide(ClusterCase):
    """One host runs both agents for the same entries. SPIRE has RSA keys, an upstream CA and a federated domain."""

    @classmethod
    def prepare(cls):
        cluster = cls.cluster
        cls.cluster_key = cluster.init()["cluster_key_hash"]
        cls.spire = spire = SpireServer(cluster, settings='ca_key_type = "rsa-2048"', upstream=True)
        cls.host = host = Host(spire, "web-1", has_certificate=True)
        partner = SpireServer(cluster, "partner", "partner.example")
        document = partner.cli("bundle", "show", "-format", "spiffe")
        spire.cli("bundle", "set", "-id", "spiffe://partner.example", "-format", "spiffe", input=document)
        cls.partner_token = partner.token("spiffe://partner.example/a", "a")
        selectors = [USER, f"unix:path:{tools.go_fleet()}"]
        for id, flags in [("c", ["-hint", "inner"]), ("b", ["-federatesWith", "spiffe://partner.example"])]:
            spire.create_entry(f"/ns/shop/{id}", host.id, "-entryID", id, *flags, selectors=selectors)
        spire.create_entry("/ns/shop/signed", host.id, selectors=[USER, "k8s:image-signature:verified"])
        cls.migrate("apply")
        machines = ["--roots", spire.directory / "machines.pem", "--condition", "cn={host}.dc.example"]
        cluster.cli(
            "agent", "attestor", "set", "machines", *machines, "--agent", "{host}", "--allowed-namespace", "shop"
        )
        evidence = ["--evidence-cert", host.directory / "cert.pem", "--evidence-key", host.directory / "key.pem"]
        join = [*cluster._join_flags, "--addr", cluster.nodes[0].address]
        mesh = f'[mesh]\nenabled = true\nforward_auth_socket = "{host.directory}/forward-auth.sock"'
        host.start_chancery("--attestor", "machines", *join, *evidence, "--config", cluster.write("agent.toml", mesh))
        cls.migrate("apply")
        # Imported last, but SPIRE puts it first.
        spire.create_entry("/ns/shop/a", host.id, "-entryID", "a", "-dns", "a.example.org", selectors=selectors)
        cls.migrate("apply")
        for socket in (host.socket, host.chancery_socket):
            has_all = lambda reply: b"/ns/shop/a" in reply and b"Chancery" in reply
            wait_for("the entries", lambda: has_all(call(socket, "FetchX509SVID")[2]))

    @classmethod
    def migrate(cls, *arguments):
        return cls.cluster.json("migrate", "spire", *arguments, "--socket", cls.spire.socket)

    def test_both_agents_give_the_same_replies(self):
        token = self.spire.token(f"{DOMAIN}/ns/shop/b", "a")
        secret = field(4, "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret")
        setting = field(1, field(1, "disable_spiffe_cert_validation"), field(2, field(3, "true")))
        requests = [
            *((method, b"") for method in ("FetchX509SVID", "FetchX509Bundles", "FetchJWTBundles", "FetchJWTSVID")),
            *(("FetchJWTSVID", field(1, "a") + field(2, id)) for id in ("", f"{DOMAIN}/ns/shop/c", f"{DOMAIN}/x", "x")),
            ("FetchJWTSVID", field(1, "a") + field(1, "b")),
            *(("ValidateJWTSVID", field(1, audience) + field(2, svid)) for audience, svid in [
                ("a", token), ("a", self.partner_token), ("", token), ("a", ""), ("b", token), ("a", "x.y.z"),
            ]),
            *((method, node + b"".join(field(3, name) for name in names) + secret)
              for method in ("FetchSecrets", "StreamSecrets") for node in (b"", field(2, field(3, setting)))
              for names in ([], ["default"], ["ROOTCA"], ["default", "ROOTCA"], [f"{DOMAIN}/ns/shop/c", DOMAIN],
                            ["spiffe://partner.example"], ["default", "y", "x"])),
            ("FetchSecrets", field(3, "ALL") + secret),
        ]  # fmt: skip
        stranger = self.cluster.directory / "stranger"
        run("cp", tools.go_fleet(), stranger)
        cases = [(*each, {}) for each in requests] + [(*each, {"program": stranger}) for each in requests]
        codes = set()
        for method, request, options in [*cases, ("FetchX509SVID", b"", {"has_header": False})]:
            sockets = (self.host.socket, self.host.chancery_socket)
            theirs, ours = (describe(method, *call(socket, method, request, **options)) for socket in sockets)
            with self.subTest(method=method, request=request[:200], **options):
                self.maxDiff = None
                self.assertEqual(ours, theirs)
            codes.add(ours[0])
        self.assertEqual(codes, {"OK", "InvalidArgument", "PermissionDenied"})

    def test_jose_verifies_tokens_of_both_with_the_bundle(self):
        bundles = dict((key, value) for _, pair in fields(call(self.host.chancery_socket, "FetchJWTBundles")[2])
                       for (_, key), (_, value) in [fields(pair)])  # fmt: skip
        script = "import {createLocalJWKSet as keys, jwtVerify} from 'jose'; const [, set, token] = process.argv;"
        script += "console.log((await jwtVerify(token, keys(JSON.parse(set)))).payload.sub)"
        for socket in (self.host.socket, self.host.chancery_socket):
            token = re.search(rb"eyJ[\w-]+\.[\w-]+\.[\w-]+", call(socket, "FetchJWTSVID", field(1, "a"))[2])[0]
            arguments = [bundles[DOMAIN.encode()].decode(), token.decode()]
            subject = run("node", "--input-type=module", "-e", script, *arguments, cwd=tools.oidc_provider())
            self.assertEqual(subject.strip(), f"{DOMAIN}/ns/shop/a")

    def test_spire_svids_call_the_api_only_after_an_opt_in(self):
        cluster, id = self.cluster, f"{DOMAIN}/ns/shop/a"
        audience, root = cluster.json("auth", "whoami")["audience"], cluster.write("api.pem", cluster.cli("ca", "root"))

        def callers(id):
            """Whom the API takes an X.509-SVID and a JWT-SVID of SPIRE's for."""
            svid = self.spire.mint(id, f"api-{free_port()}")
            token = self.spire.token(id, audience)
            curl = ["curl", "--silent", "--cacert", root, f"https://{cluster.nodes[0].address}/v1/whoami"]
            ways = [["--cert", svid / "svid.pem", "--key", svid / "key.pem"], ["--oauth2-bearer", token]]
            return [json.loads(run(*curl, *way)).get("principal") for way in ways]

        self.assertEqual(callers(id), [None, None])
        cluster.cli("ca", "bundle", "external", "set", "--api-access", "on")
        self.addCleanup(cluster.cli, "ca", "bundle", "external", "set", "--api-access", "off")
        self.assertEqual(callers(id), [id, id])
        self.assertEqual(callers(f"{DOMAIN}/chancery/server"), [None, None])
        cluster.cli("security", "identity", "quarantine", f"{DOMAIN}/ns/shop/bad", "--namespace", "shop")
        self.assertEqual(callers(f"{DOMAIN}/ns/shop/bad"), [None, None])

    def test_spire_svid_is_a_mesh_peer_until_it_is_quarantined(self):
        cluster, id, shop = self.cluster, f"{DOMAIN}/ns/shop/peer", ("--namespace", "shop")
        proxy = ["--parent", "agents/web-1", "--selector", f"unix:path:{tools.require('curl')}", "--mesh", "enforce"]
        cluster.cli("entry", "create", "proxy", *proxy, *shop)
        self.addCleanup(cluster.cli, "entry", "delete", "proxy", *shop)
        rule = f'@id("peer") permit (principal == Workload::"{id}", action == Action::"HttpRequest", resource);'
        cluster.cli("apply", cluster.write("peer.cedar", rule), *shop)
        chain = quote((self.spire.mint(id, "peer") / "svid.pem").read_text())
        headers = {"x-client-certificate": chain, "x-forwarded-client-cert": f'Chain="{chain}"'}
        headers |= {"x-forwarded-method": "GET", "x-forwarded-uri": "/"}
        flags = [part for name, value in headers.items() for part in ("--header", f"{name}: {value}")]
        socket = ["--unix-socket", self.host.directory / "forward-auth.sock", "http://agent/"]
        check = lambda: run("curl", "--silent", "--write-out", "%{http_code}", *flags, *socket)
        wait_for("the peer to be allowed", lambda: check() == "200")
        cluster.cli("security", "identity", "quarantine", id, *shop)
        wait_for("the peer to be rejected", lambda: check() == "the client certificate is not accepted\n403")

    def test_what_cannot_move_is_listed_and_deletions_need_prune(self):
        actions = lambda items: {item["path"].removeprefix(DOMAIN): item["action"] for item in items}
        report = self.migrate("plan")
        self.assertIn("k8s:image-signature", next(item["detail"] for item in report if item["action"] == "skip"))
        self.assertEqual(actions(report)[self.host.id.removeprefix(DOMAIN)], "pending")
        self.assertEqual(actions(report)["partner.example"], "unchanged")
        id = self.spire.create_entry("/jobs/nightly", self.host.id, selectors=["unix:uid:4001"])
        self.assertEqual(actions(self.migrate("apply", "--namespace", "shop"))["/jobs/nightly"], "create")
        self.spire.cli("entry", "delete", "-entryID", id)
        self.assertRaisesRegex(CommandFailed, "stays in effect", self.migrate, "apply")
        self.assertEqual(actions(self.migrate("apply", "--prune"))["/jobs/nightly"], "delete")
        self.assertEqual(len(self.cluster.json("entry", "list", "--namespace", "shop")), 3)

    def test_spire_cannot_take_from_a_tenant_and_can_narrow_an_entry(self):
        cluster, spire, parent = self.cluster, self.spire, self.host.id
        cluster.cli("namespace", "create", "pay", "--dns-suffix", "pay.example.org")
        cluster.cli("key", "create", "cards", "--namespace", "pay")
        for path, flags in [("/ns/pay/api", []), ("/ns/shop/db", ["-dns", "db.pay.example.org"]), ("/ns/shop/job", [])]:
            id = spire.create_entry(path, parent, *flags, selectors=["unix:uid:4001"])
            self.addCleanup(spire.cli, "entry", "delete", "-entryID", id)
        details = {item["path"].removeprefix(DOMAIN): item["detail"] for item in self.migrate("apply")}
        self.assertIn("--into pay", details["/ns/pay/api"])
        self.assertIn("another namespace's suffix", details["/ns/shop/db"])
        imported = lambda: [entry["path"] for entry in cluster.json("entry", "list", "--namespace", "shop")]
        self.assertIn("/ns/shop/job", imported())
        narrower = ["-parentID", parent, "-selector", "unix:uid:4001", "-selector", "k8s:image-signature:verified"]
        spire.cli("entry", "update", "-entryID", id, "-spiffeID", f"{DOMAIN}/ns/shop/job", *narrower)
        self.migrate("apply", "--prune")
        self.assertNotIn("/ns/shop/job", imported())

    def test_without_spire_status_fails_and_no_new_ca_signs(self):
        cluster = self.cluster
        self.spire.process.stop()
        try:
            self.assertRaisesRegex(CommandFailed, "with 7:(?s:.*)cannot connect to SPIRE", self.migrate, "status")
            self.assertRaisesRegex(CommandFailed, "exited with 8:", self.migrate, "finish")
            authorities = cluster.json("ca", "status")
            standby = next(each["id"] for each in authorities if each["state"] == "AUTHORITY_STATE_PUBLISHED")
            cluster.cli("ca", "taint", standby, "--wait", "0s")
            reasons = lambda: "".join(each["blocked_reason"] for each in cluster.json("ca", "status"))
            wait_for("the new CA to wait for SPIRE", lambda: "external issuer" in reasons())
        finally:
            self.spire.start()
        self.migrate("apply")
        self.assertNotIn("external issuer", reasons())


class Approvals(unittest.TestCase):
    def test_migration_finishes_with_one_signature_for_each_request(self):
        with Cluster() as cluster:
            cluster.init()
            cluster.add_operator("bob", "auditor")
            cluster.cli("role", "grant", "operators/bob", "admin", "--cluster-wide")
            cluster.cli("auth", "approval", "set-rules", "--required", 1)
            spire, parent = SpireServer(cluster), f"{DOMAIN}/hosts/web"
            spire.create_entry("/ns/shop/cart", parent, selectors=[USER])
            bob = lambda *arguments: cluster.cli(*arguments, credentials="bob")
            migrate = lambda *arguments: cluster.json("migrate", "spire", *arguments, "--socket", spire.socket)

            with_approval(lambda: migrate("apply", "--parent", f"{parent}=agents/-"), bob)
            entries = cluster.json("entry", "list", "--namespace", "shop")
            self.assertEqual([entry["spiffe_id"] for entry in entries], [f"{DOMAIN}/ns/shop/cart"])
            with_approval(lambda: migrate("finish"), bob)
            self.assertEqual(cluster.cli("ca", "bundle", "external", "describe").strip(), "no external authorities")


def call(socket, method, request=b"", program=None, has_header=True):
    """Returns the status code, the error message and the first reply of a call to an agent."""
    service = "envoy.service.secret.v3.SecretDiscoveryService" if "Secrets" in method else "SpiffeWorkloadAPI"
    header = ["workload.spiffe.io", "true"] if has_header else []
    command = [program or tools.go_fleet(), "call", f"/{service}/{method}", request.hex(), *header]
    code, message, reply = json.loads(run(*command, env={"SPIFFE_ENDPOINT_SOCKET": f"unix://{socket}"}))
    return code, message, bytes.fromhex(reply)


def describe(method, code, message, reply):
    """A result without what must differ: keys, versions, nonces, and the wording of why a token or ID is invalid."""
    if method == "ValidateJWTSVID" and "must be specified" not in message:
        message = ""
    numbered = [(number, "opaque" if method == "StreamSecrets" and number in (1, 5) else shape(value))
                for number, value in fields(reply)]  # fmt: skip
    is_map = method in ("FetchX509Bundles", "FetchJWTBundles")
    return code, message.split("SPIFFE ID:")[0], sorted(numbered, key=repr) if is_map else numbered


def shape(value):
    """The comparable part of a field. Each agent has its own keys, so an SVID or key is reduced to its ID or type."""
    if value.startswith(b"-----BEGIN"):
        blocks = re.findall(rb"-----BEGIN (.*?)-----\n((?:.{64}\n)*.{1,64}\n)-----END \1-----\n", value)
        return "PEM", blocks[0][0], shape(b"".join(b64decode(body) for _, body in blocks))
    if value.startswith(b"\x30\x81"):
        return "PKCS#8", value[3:27]
    if value.startswith(b"\x30\x82"):
        certificates = []
        while value:
            length = 4 + int.from_bytes(value[2:4], "big")
            certificates, value = [*certificates, value[:length]], value[length:]
        is_ca = b"\x04\x05\x30\x03\x01\x01\xff" in certificates[0] or b"\x30\x06\x01\x01\xff" in certificates[0]
        return sorted(certificates) if is_ca else re.findall(rb"spiffe://[a-z./]+", certificates[0])[:1]
    if value.startswith(b"eyJ"):
        header, claims = decode_jwt(value.decode())
        return sorted(header), claims["sub"], claims["aud"], sorted(set(claims) - {"jti", "chancery_agent"})
    if value.startswith(b"{"):
        keys = json.loads(value)["keys"]
        assert value.decode() == json.dumps({"keys": keys}, indent=4), value
        return sorted(list(key.items()) for key in keys)
    if value[:1] in (b"\x0a", b"\x12", b"\x1a", b"\x32", b"\x62"):
        nested = [(number, shape(each)) for number, each in fields(value)]
        return sorted(nested, key=repr) if b"\x0a\x03exp" in value else nested
    return value


def fields(message):
    """The numbers and values of the fields of a protobuf message that has only strings and messages."""
    found = []
    while message:
        assert message[0] & 7 == 2, message
        size = next(index for index, byte in enumerate(message[1:], 1) if byte < 128)
        end = 1 + size + sum((byte & 127) << 7 * index for index, byte in enumerate(message[1 : 1 + size]))
        found.append((message[0] >> 3, message[1 + size : end]))
        message = message[end:]
    return found


def decode_jwt(token):
    return [json.loads(urlsafe_b64decode(part + "==")) for part in token.split(".")[:2]]


def issuer_of(certificate):
    return "Chancery" if b"Chancery" in certificate else "SPIRE"


def served(port):
    """The certificate that a server presents, in DER."""
    command = ["openssl", "s_client", "-connect", f"127.0.0.1:{port}"]
    output = subprocess.run(command, input="", capture_output=True, text=True, check=False).stdout
    return ssl.PEM_cert_to_DER_cert(re.search(r"-----BEGIN.*?-----END CERTIFICATE-----", output, re.DOTALL)[0])


def is_accepted(port, svid, token):
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(svid / "svid.pem", svid / "key.pem")
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=30)
    try:
        connection.request("GET", "/", headers={"Token": token})
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()


def envoy_config(host, upstream_port):
    """A proxy with mutual TLS on both sides, configured as for SPIRE."""
    typed = lambda name, type, **values: {
        "name": name,
        "typed_config": {"@type": f"type.googleapis.com/{type}"} | values,
    }
    address = lambda port: {"socket_address": {"address": "127.0.0.1", "port_value": port}}
    endpoint = lambda name, at: {
        "name": name,
        "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": [{"endpoint": {"address": at}}]}]},
    }
    services = [{"envoy_grpc": {"cluster_name": "sds"}}]
    source = {"api_type": "GRPC", "transport_api_version": "V3", "grpc_services": services}
    secret = lambda name: {"name": name, "sds_config": {"resource_api_version": "V3", "api_config_source": source}}
    common = {
        "tls_certificate_sds_secret_configs": [secret(f"{DOMAIN}/edge/proxy")],
        "validation_context_sds_secret_config": secret("ROOTCA"),
    }
    tls = lambda side, **values: typed(
        "tls", f"envoy.extensions.transport_sockets.tls.v3.{side}TlsContext", common_tls_context=common, **values
    )
    proxy = typed("proxy", "envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy", stat_prefix="in", cluster="next")
    chain = {"transport_socket": tls("Downstream", require_client_certificate=True), "filters": [proxy]}
    clusters = [
        endpoint("sds", {"pipe": {"path": str(host.socket)}}) | {"http2_protocol_options": {}},
        endpoint("next", address(upstream_port)) | {"transport_socket": tls("Upstream", max_session_keys=0)},
    ]
    resources = {"listeners": [{"address": address(host.envoy), "filter_chains": [chain]}], "clusters": clusters}
    return {"node": {"id": host.name, "cluster": "edge"}, "static_resources": resources}
