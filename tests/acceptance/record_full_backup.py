"""Records tests/baseline/backup-X.Y.Z: a backup with every kind of resource, and the proof of what it contains.

Run it with CHANCERY_BIN set to the release. tests/baseline/backup-0.2.0/README.md describes the files.
"""

import calendar
import contextlib
import http.client
import json
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
from base64 import b64decode, b64encode
from pathlib import Path

from harness import acme, audit, kmip, kmip_tools, tools, ttlv
from harness.approvals import with_approval
from harness.cluster import DAY, Cluster, spiffe_id
from harness.mesh import IdentityProvider
from harness.pki import CompanyCa
from harness.process import CommandFailed, free_port, run, step, wait_for
from harness.sinks import Sink
from harness.ttlv import T
from record_baseline import MESSAGE, add_access_rows, add_rows, force_snapshot

# Later than any build, because a node may refuse a clock that is before the date of its build.
START = calendar.timegm((2080, 1, 1, 0, 0, 0))
DEFAULT = "namespaces/default"
KMIP_SECRET = b"correct-horse-battery-staple-256"
ALGORITHMS = """
    aes-256-gcm chacha20-poly1305 hmac-sha-256 hmac-sha-384 hmac-sha-512 ed25519 ecdsa-p256-sha-256 ecdsa-p384-sha-384
    ecdsa-p521-sha-512 rsa-pss-2048-sha-256 rsa-pss-3072-sha-256 rsa-pss-4096-sha-256 rsa-pss-4096-sha-512
    rsa-pkcs1-2048-sha-256 rsa-pkcs1-3072-sha-256 rsa-pkcs1-4096-sha-256 rsa-pkcs1-4096-sha-512 rsa-oaep-2048-sha-256
    rsa-oaep-3072-sha-256 rsa-oaep-4096-sha-256 rsa-aes-key-wrap-3072-sha-256 rsa-aes-key-wrap-4096-sha-256
    rsa-sign-2048 rsa-sign-3072 rsa-sign-4096 ml-dsa-44 ml-dsa-65 ml-dsa-87 aes-256-siv hmac-sha-256-token
    vault-aes-128-gcm vault-aes-256-gcm vault-chacha20-poly1305 vault-xchacha20-poly1305 vault-hmac vault-ed25519
    vault-ecdsa-p256 vault-ecdsa-p384 vault-ecdsa-p521 vault-rsa-2048 vault-rsa-3072 vault-rsa-4096
""".split()
CLAIMS = {"tenant": "example", "groups": ["SRE"], "acr": "gold", "sid": "1", "exp": START + DAY}
WRAPPING_KEY = "rsa-aes-key-wrap-3072-sha-256"
CLUSTER_REPORTS = """
    namespaces operators bindings groups policies?parent=cluster approvalRules identityProviders signals accessTokens
    identityProviders/corp-a/users identityProviders/corp-a/groups loginRoles agents attestors relationships
    externalAuthorities svidRoot apiTls certificateIssuers indicatorLists canaries windows responses exceptions
    security/settings rootKey recovery
""".split()
NAMESPACE_REPORTS = """
    keys aliases entries revocations certificateProfiles certificates acmeKeys acmeAccounts subjects holds
""".split()


def base64(data):
    return b64encode(data).decode()


PLAINTEXT = base64(MESSAGE.encode())


class Recorder:
    """A cluster, and the calls that a restored cluster must answer in the same way."""

    def __init__(self, cluster, out):
        self.cluster = cluster
        self.out = out
        self.calls = []
        # The admin's access token.
        self.token = None
        # The file of its client certificate. A token cannot create credentials that outlive it.
        self.admin = None
        self.cluster_key = None
        self.provider = None
        self.acme_port = free_port()

    @property
    def node(self):
        return self.cluster.nodes[0]

    def cli(self, line, *more, **options):
        """Runs the words of `line`, followed by `more`, in the cluster's directory."""
        return self.cluster.cli(*line.split(), *more, cwd=self.cluster.directory, **options).strip()

    def json(self, line, *more, **options):
        return json.loads(self.cli(line, *more, "-o", "json", **options))

    def cli_with_approval(self, line, *more):
        approver = lambda *arguments: self.cluster.cli(*arguments, credentials="second")
        return with_approval(lambda: self.cluster.cli(*line.split(), *more), approver)

    def send(self, path, body=None, token=None, certificate=None, address=None):
        """Sends a POST, or a GET if there is no body. Returns the status and the response."""
        tls = ssl.create_default_context()
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        if certificate:
            tls.load_cert_chain(self.out / certificate)
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
        connection = http.client.HTTPSConnection(address or self.node.address, context=tls, timeout=60)
        with contextlib.closing(connection):
            connection.request(*(("GET", path) if body is None else ("POST", path, json.dumps(body))), headers=headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read())

    def api(self, path, body=None, **credential):
        """Returns the response of a call that must succeed. The default caller is the admin."""
        status, response = self.send(f"/v1/{path}", body, **(credential or {"token": self.token}))
        assert status == 200, f"{path}: {response}"
        return response

    def create_token(self, fields=None, **credential):
        """Returns a token that lasts for 11 hours, which is less than any credential that creates one."""
        return self.api("accessTokens", {"ttl": "39600s"} | (fields or {}), **credential)["token"]

    def expect(self, name, path, body=None, fields=(), status=200, **credential):
        """Adds a call for `make_calls`. The `fields` of its response must not change."""
        path = path if path.startswith("/") else f"/v1/{path}"
        self.calls.append(({"name": name, "path": path, "body": body, "status": status}, fields, credential))

    def expect_principal(self, name, **credential):
        self.expect(f"{name} authenticates", "whoami", fields=["principal", "credential", "bindings"], **credential)

    def expect_rejection(self, name, **credential):
        self.expect(f"{name} is rejected", "whoami", status=401, **credential)

    def make_calls(self):
        """Makes the calls that `expect` has added, and returns them with their responses."""
        made = []
        for call, fields, credential in self.calls:
            credential = credential or {"token": self.token}
            status, response = self.send(call["path"], call["body"], **credential)
            assert status == call["status"], f"{call['name']}: {status} {response}"
            made.append(call | credential | {"response": {field: response[field] for field in fields}})
        return made

    def save_certificate(self, name, certificate, key):
        """Saves a client certificate with its key, and returns the file's name."""
        (self.out / "credentials").mkdir(exist_ok=True)
        (self.out / f"credentials/{name}.pem").write_text(certificate.read_text() + key.read_text())
        return f"credentials/{name}.pem"

    def save_enrolled_key(self, name, key):
        """Like `save_certificate`. A node reads only the public key of such a certificate."""
        certificate = run("openssl", "req", "-x509", "-key", key, "-subj", f"/CN={name}", "-days", 3650)
        return self.save_certificate(name, self.cluster.write(f"{name}.crt", certificate), key)

    def use_key(self, name, namespace=DEFAULT, **encrypt_fields):
        """Uses the primary version of a key, and expects the result to stay valid."""
        key = f"{namespace}/keys/{name}"
        described = self.api(key)
        version = described["primaryVersion"]
        purpose = described["purpose"].removeprefix("PURPOSE_")
        what = f"version {version} of {name}"
        message = {"version": version, "message": PLAINTEXT}
        if purpose == "ENCRYPT_DECRYPT":
            ciphertext = self.api(f"{key}:encrypt", {"plaintext": PLAINTEXT} | encrypt_fields)["ciphertext"]
            request = {"name": key, "ciphertext": ciphertext} | encrypt_fields
            self.expect(f"{what} decrypts", f"{namespace}:decrypt", request, ["plaintext", "version"])
        elif purpose == "MAC":
            self.expect(f"{what} computes the same MAC", f"{key}:generateMac", message, ["mac"])
        elif purpose == "SIGN_VERIFY":
            signature = self.api(f"{key}:sign", message)["signature"]
            self.expect(f"{what} verifies", f"{key}:verify", message | {"signature": signature})
            # Verifying needs only the public key.
            self.expect(f"{what} signs", f"{key}:sign", message)
        elif purpose == "ASYMMETRIC_DECRYPT":
            public_key = self.cluster.write("public.pem", self.api(f"{key}/publicKey?version={version}")["pem"])
            ciphertext = self.cluster.directory / "ciphertext"
            options = ["-pkeyopt", "rsa_padding_mode:oaep", "-pkeyopt", "rsa_oaep_md:sha256", "-out", ciphertext]
            run("openssl", "pkeyutl", "-encrypt", "-pubin", "-inkey", public_key, *options, input=MESSAGE)
            request = {"version": version, "ciphertext": base64(ciphertext.read_bytes())}
            self.expect(f"{what} decrypts", f"{key}:asymmetricDecrypt", request, ["plaintext"])
        elif purpose == "IMPORT":
            self.expect(f"{what} has the same public key", f"{key}/publicKey?version={version}", fields=["pem"])
        else:
            request = {"version": version, "values": ["4111111111111111"]}
            self.expect(f"{what} masks in the same way", f"{key}:mask", request, ["results"])


def add_history(recorder):
    """Leaves the rows of an earlier restore and of a compromise recovery, and keys from before both."""
    cluster = recorder.cluster
    cli = recorder.cli
    destination = cluster.backup_config()
    cluster.env["CHANCERY_BACKUP_RECIPIENTS"] = cluster._recipient
    first_key = cluster.init()["cluster_key_hash"]
    recorder.token = cli("auth token create")
    cli("namespace create quarantined")
    cli("key create held --namespace quarantined")
    cli("role grant operators/root key-user --namespace quarantined")
    cli("key create oldest")
    recorder.use_key("oldest")
    cli("privacy subject create early")
    cli("backup create --out first.chybackup")
    # Without a log, the restore quarantines every namespace.
    cluster.restore("--backup", cluster.directory / "first.chybackup", "--cluster-key", first_key)
    cli("namespace release default")

    cli("cluster recovery start")
    pins = wait_for("new keys", lambda: recorder.json("cluster recovery show-pins --data-dir", recorder.node.data))
    recorder.cluster_key = pins["cluster_key_hash"]
    cli("context pin set --cluster-key", recorder.cluster_key)
    wait_for("the rotation", lambda: recorder.json("key describe oldest")["primary_version"] > 1)
    cli("cluster recovery finish --force")
    cluster._join_flags[-1] = recorder.cluster_key

    cluster.config = destination + audit.archive_config(cluster.directory / "archive", interval="20s")
    cluster.config += f'[acme]\nhttp_port = {recorder.acme_port}\nallowed_networks = ["127.0.0.1/32"]\n'
    cluster.config += Sink(cluster).config()
    recorder.node.restart()
    recorder.token = cli("auth token create --ttl 12h")
    recorder.use_key("oldest")
    recorder.expect(
        "a quarantined namespace refuses calls",
        "namespaces/quarantined/keys/held:encrypt",
        {"plaintext": PLAINTEXT},
        status=400,
    )


def add_keys(recorder):
    cli = recorder.cli
    # An admin's own role allows less once approval rules are on.
    for role in ("key-user", "key-signer", "key-verifier", "masker", "subject-user"):
        cli("role grant operators/root", role)
    for algorithm in ALGORITHMS:
        cli("key create", algorithm, "--algorithm", algorithm)
        recorder.use_key(algorithm)
    cli("key rotate aes-256-gcm")
    recorder.use_key("aes-256-gcm", context={"purpose": "baseline"})

    cli("cluster mount create transit --create-on-encrypt --description Transit --default-ttl 1h --max-ttl 2h")
    (recorder.cluster.directory / "material").write_bytes(KMIP_SECRET)
    imported = f"--wrapping-key {WRAPPING_KEY} --in material"
    keys = {
        "cards": "create --algorithm ff1-aes-256 --template card-number --reveal-first 6 --reveal-last 4",
        "digits": "create --algorithm ff1-aes-256 --template custom --alphabet 0123456789 --separators=-",
        "scheduled": "create --description Invoices --deletion-protection",
        "counted": "create --rotate-after-uses 1000 --rotate-after-bytes 1000000000 --exportable",
        "budgeted": "create --budget 5000/1d --shared-budget 50000/1d",
        "imported": f"import {imported}",
        "imported-vault": f"import --algorithm vault-aes-256-gcm --vault-name transit/Imported_v1 {imported}",
    }
    for name, command in keys.items():
        cli(f"key {command}", name)
        recorder.use_key(name)
    for derivation in ("derived", "convergent"):
        cli(f"key create {derivation} --algorithm vault-aes-256-gcm --derivation {derivation}")
        recorder.use_key(derivation, context={"context": "YQ=="})
    cli("key rotate vault-aes-256-gcm")
    cli("key update vault-aes-256-gcm --min-encryption-version 2 --rotation-period 30d --rotation-paused on")

    policy = {"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "kms:*", "Resource": "*"}]}
    recorder.api(f"{DEFAULT}/keys", {"keyId": "aws", "awsKeyPolicy": json.dumps(policy)})


def add_key_states(recorder):
    cli = recorder.cli
    cli("namespace update default --min-rotation-period 1s")
    cli("key update scheduled --rotation-period 2s --rotation-jitter 0s")
    for _ in range(6):
        recorder.api(f"{DEFAULT}/keys/counted:batchEncrypt", {"items": [{"plaintext": PLAINTEXT}] * 200})
    for name in ("scheduled", "counted"):
        wait_for(f"{name} to rotate", lambda: recorder.api(f"{DEFAULT}/keys/{name}")["primaryVersion"] > 1)
    cli("key update scheduled --rotation-period 90d --rotation-jitter 1d")
    cli("key update counted --rotate-after-uses 1000000")

    cli("key create versions")
    for _ in range(3):
        cli("key rotate versions")
    cli("key disable versions --version 1")
    cli("key destroy versions --version 1 --force")
    cli("key disable versions --version 2")
    cli("key update versions --min-version 3 --force")
    add_rows(recorder.cluster, "a")
    # A restore rotates keys that have a usage limit, so those that can rotate are not in the reports.
    cli("key update pre-active-a --max-uses none")
    cli("role grant operators/root key-user --namespace tenant-a")
    cli("key create limited --namespace tenant-a --max-uses 100000 --max-bytes 1000000000")
    recorder.use_key("limited", "namespaces/tenant-a")
    force_snapshot(recorder.cluster, recorder.node)


def add_subjects(recorder):
    cli = recorder.cli
    for subject in ("kept", "held"):
        item = {"subjectId": subject}
        [result] = recorder.api(f"{DEFAULT}/subjects:encrypt", {"items": [item | {"plaintext": PLAINTEXT}]})["results"]
        request = {"items": [item | {"ciphertext": result["ciphertext"]}]}
        recorder.expect(f"the subject {subject} decrypts", f"{DEFAULT}/subjects:decrypt", request, ["results"])
    cli("privacy hold create case-17 --subject held --reason litigation")
    cli("privacy subject create erased")
    cli("privacy subject erase erased --defer --yes")


def add_namespaces(recorder):
    cli = recorder.cli
    cli("namespace create pay --dns-suffix pay.example.org --path-prefix /billing --path-prefix /former")
    cli("namespace update pay --remove-path-prefix /former --min-rotation-period 1d --min-waiting-period 45d")
    cli("namespace update pay --max-keys 500 --max-entries 500 --max-versions 500 --max-subjects 500")
    cli("namespace update pay --max-memory 64MiB")
    cli("namespace update pay --limit namespace_calls_per_second=5000 --selector unix:gid:7 --deny-profile jwt-svid")
    cli("namespace update pay --trusted-on-shared-agents true --require-approval true")
    for name in ("closing", "destroyed"):
        cli(f"namespace create {name} --min-waiting-period 0s")
        cli(f"key create last --namespace {name} --waiting-period 0s")
    cli("namespace destroy closing --waiting-period 7d --force")
    cli("key disable last --namespace destroyed")
    cli("namespace destroy destroyed --waiting-period 0s --force")
    cli("cluster limits set --max-agents 50 --max-entries 20000 --max-memory 768MiB")
    cli("cluster lease set 25s")


def add_pki(recorder):
    cluster = recorder.cluster
    cli = recorder.cli
    company = CompanyCa(cluster, "/O=Example/CN=Example Root CA")
    cli("ca issuer create lab --subject CN=Lab --self-signed --url http://pki.example.org --crl-lifetime 7d")
    cli("ca issuer renew lab --self-signed --key-type ecdsa-p384 --path-length 1")
    cli("ca issuer create pending --subject CN=Pending --key-type ml-dsa-44 --out pending.csr")
    cli("ca issuer create corp --subject CN=Corp,O=Example --key-type rsa-2048 --out corp.csr")
    cli("ca issuer import corp --file", company.sign(cluster.directory / "corp.csr"), company.certificate)

    old = CompanyCa(cluster, "/O=Example/CN=Old CA")
    cluster.write("index", "R\t490101000000Z\t260101000000Z,keyCompromise\t1234\tunknown\t/CN=lost\n")
    cluster.write("number", "01\n")
    cluster.write("old.cnf", "[ca]\ndefault_ca=old\n[old]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n")
    signer = ["-config", "old.cnf", "-cert", old.certificate, "-keyfile", old._key]
    run("openssl", "ca", "-gencrl", *signer, "-crldays", 30, "-out", "old.crl", cwd=cluster.directory)
    files = ["--private-key", old._key, "--chain", old.certificate, "--crl", "old.crl"]
    cli("ca issuer create old --wrapping-key", WRAPPING_KEY, *files)

    cli("namespace update default --dns-suffix www.example.org")
    for issuer in ("lab", "corp", "old"):
        cli(f"ca profile create {issuer} --issuer {issuer} --dns-suffix www.example.org --ip-range 127.0.0.1/32 --acme")
        cli(f"ca issue --profile {issuer} --dns {issuer}.www.example.org --out {issuer}-tls")
        request = {"dnsNames": ["new.www.example.org"], "generatedKeyType": "CERTIFICATE_KEY_TYPE_ECDSA"}
        path = f"{DEFAULT}/certificateProfiles/{issuer}:issue"
        recorder.expect(f"the issuer {issuer} signs", path, request, ["chain"])
    cli("role grant operators/root certificate-requester")
    cli("ca certificate revoke --file corp-tls/cert.pem --reason key-compromise")
    cli(
        "ca profile create detailed --issuer lab --dns-suffix www.example.org --allow-wildcards --ip-range 192.0.2.0/24"
        " --usage client --key-type rsa --ttl 1d --max-ttl 7d --subject O=Example --dns-pattern *.www.example.org"
        " --common-name client-* --uri https://www.example.org/* --email *@www.example.org --short-name web"
        " --key-usage digital-signature --usage-oid 1.3.6.1.4.1.32473.1 --backdate 1m --min-key-bits 3072"
        " --skip-inventory"
    )
    subordinate = "--subordinate-ca --caller operators/second"
    cli(f"ca profile create subordinate --issuer lab --dns-suffix www.example.org {subordinate}")
    cli("cluster mount create pki --issuer corp --max-ttl 90d")
    cli("ca root set-names kms.example.org")
    cli("ca root prepare")
    cli("ca issuer create lasting --subject CN=Lasting --self-signed --path-length 1")
    cli("ca bundle root set lasting")
    names = "--dns-suffix www.example.org --dns-pattern {name}.www.example.org"
    cli("ca profile create own --issuer lab --caller operators/{name}", *names.split())
    cli("ca issue --profile own --dns root.www.example.org --out own-tls")
    role = {"allowed_domains": "www.example.org", "allow_subdomains": True, "generate_lease": True}
    for path, options in {"roles/Web_1": role, "config/auto-tidy": {"enabled": True}}.items():
        status, response = recorder.send(f"/v1/pki/{path}", options, recorder.token, address=recorder.node.vault)
        assert status == 200, response


def add_acme_accounts(recorder):
    cluster = recorder.cluster
    cli = recorder.cli
    directory = f"https://{recorder.node.address}/acme/default/lab/directory"
    ca_file = cluster.write("api-ca.pem", cli("ca root"))
    accounts = []
    for _ in range(2):
        key = recorder.json("ca acme-key create --profile lab --ttl 365d --max-accounts 5")
        accounts.append(acme.Account(cluster, acme.Binding(directory, ca_file, key["key_id"], key["hmac_key"])))
        assert accounts[-1].register().status == 201
    assert accounts[0].order("acme.www.example.org").status == 201
    order = accounts[0].order("127.0.0.1", kind="ip")
    challenge, authorization = accounts[0].challenge(order, "http-01")
    with acme.Responder(recorder.acme_port) as responder:
        responder.files[challenge["token"]] = authorization
        accounts[0].post(challenge["url"], {})
        accounts[0].wait_for_validation(order)
    assert accounts[0].finalize(order, "IP:127.0.0.1").status == 200
    assert accounts[1].post(accounts[1].url, {"status": "deactivated"}).status == 200
    secrets = {"account_url": accounts[0].url, "account_key": accounts[0].key.read_text(), "binding": key}
    write_json(recorder.out / "acme.json", secrets)


def add_attestors(recorder):
    cluster = recorder.cluster
    cli = recorder.cli
    roots = CompanyCa(cluster, "/CN=Machines", key=("-newkey", "rsa:2048")).certificate
    hosts = IdentityProvider(cluster, "hosts")
    trust = f"--issuer {hosts.URL} --audience chancery --jwks {hosts.jwks}"
    cli(f"agent attestor set hosts {trust} --condition sub={{host}} --agent {{host}} --allowed-namespace default")
    cli("agent attestor set fleet --condition cn={host} --agent fleet-{host} --roots", roots)
    conditions = "--condition accountId=123456789012 --condition instanceId={id} --agent ec2-{id}"
    cli(f"agent attestor set ec2 {conditions} --max-instance-age 1h --aws-certificates", roots)

    evidence = cluster.write("attested.jwt", hosts.token(aud="chancery", sub="attested"))
    socket = cluster.directory / "attested.sock"
    command = ["agent", "run", "--data-dir", cluster.directory / "attested", "--socket", socket, "--attestor", "hosts"]
    command += ["--evidence-token", evidence, "--addr", recorder.node.address, *cluster._join_flags]
    cluster.agents["attested"] = cluster.spawn("attested", [tools.chancery(), *command])
    wait_for("the attested agent", lambda: cli("agent health --socket", socket))


def add_identities(recorder):
    cluster = recorder.cluster
    cli = recorder.cli
    foreign = {"keys": [spiffe_key(CompanyCa(cluster, "/CN=Partner").certificate)], "spiffe_sequence": 1}
    bundle = cluster.write("partner.json", json.dumps(foreign))
    cli(f"ca federation set web.example --url https://127.0.0.1:{free_port()}/bundle")
    endpoint = f"--url https://127.0.0.1:{free_port()} --endpoint-id spiffe://partner.example/server"
    cli(f"ca federation set partner.example {endpoint} --bundle", bundle)
    cli("ca bundle external set --bundle", bundle)

    socket = cluster.add_agent("web")
    cli(
        f"entry create billing --parent agents/web --selector unix:uid:{os.getuid()} --ttl 24h --jwt-ttl 24h"
        " --hint main --dns billing.www.example.org --label team=pay --federates-with partner.example"
    )
    cli("entry create expiring --parent agents/- --selector unix:uid:2001 --expires 30d --mesh monitor")
    cli("entry update expiring --expires 365d")
    for name in ("revoked", "suspect"):
        cli(f"entry create {name} --parent agents/- --selector unix:uid:2002")
    cli("security identity revoke revoked --reason INC-1")
    cli("security identity quarantine suspect --reason INC-2")
    wait_for("an SVID", lambda: cli("agent svid fetch --out svid --socket", socket) or True)
    svid = recorder.save_certificate("svid", cluster.directory / "svid/svid.pem", cluster.directory / "svid/key.pem")
    recorder.expect_principal("an X.509-SVID", certificate=svid)
    recorder.expect_principal("a token from an SVID", token=recorder.create_token(certificate=svid))
    jwt = cli("agent svid token --audience", f"urn:chancery:{cluster._join_flags[1]}", "--socket", socket)
    recorder.expect_principal("a JWT-SVID", token=jwt)
    for name in ("banned", "evicted"):
        cluster.add_agent(name)
    for agent in cluster.agents.values():
        agent.stop()
    cli("agent ban banned")
    cli("agent evict evicted")
    cli("ca taint node-1 --force --wait 0s")
    key = lambda agent: recorder.save_enrolled_key(f"agent-{agent}", cluster.directory / agent / "operator.key")
    recorder.expect_principal("an agent that joined with a token", certificate=key("web"))
    recorder.expect_principal("an attested agent", certificate=key("attested"))
    recorder.expect_rejection("a banned agent", certificate=key("banned"))
    cli("cluster token create --for agent --agent next --ttl 24h --out next.token")


def spiffe_key(certificate):
    """The entry of a SPIFFE bundle for a CA with a P-256 key."""
    public_key = run("openssl", "x509", "-in", certificate, "-noout", "-pubkey")
    point = b64decode("".join(public_key.splitlines()[1:-1]))[-64:]
    der = base64(ssl.PEM_cert_to_DER_cert(certificate.read_text()))
    coordinates = {"x": acme.encode(point[:32]), "y": acme.encode(point[32:])}
    return {"use": "x509-svid", "kty": "EC", "crv": "P-256", "x5c": [der]} | coordinates


def add_users(recorder):
    cluster = recorder.cluster
    cli = recorder.cli
    add_access_rows(cluster, recorder.node, "a")
    scim_token = recorder.json("auth identity-provider create-scim-token corp-a --ttl 730d")["token"]
    recorder.expect("a SCIM token lists users", "/scim/v2/corp-a/Users", fields=["totalResults"], token=scim_token)

    sso = recorder.provider = IdentityProvider(cluster, "sso")
    cli(
        f"auth identity-provider create sso --url {sso.URL} --jwks {sso.jwks} --client-id cli --login-ttl 12h"
        " --public-client-secret public --scope groups --groups-claim groups --mfa-acr gold --accept-bearer-jwts"
        " --require-claim tenant=example --signals-audience signals"
    )
    login = recorder.api("login", {"idToken": sso.token(aud="cli", **CLAIMS)}, token=None)["token"]
    jwt = sso.token(aud=f"urn:chancery:{cluster._join_flags[1]}", **CLAIMS)
    recorder.expect_principal("an operator's token", token=recorder.token)
    recorder.expect_principal("a login", token=login)
    recorder.expect_principal("a provider's JWT", token=jwt)
    recorder.expect_principal("a token from a login", token=recorder.create_token(token=login))
    recorder.expect_principal("a token from a JWT", token=recorder.create_token(token=jwt))
    recorder.expect_principal("a child token", token=recorder.create_token({"maxTtl": "39600s"}, token=login))
    link = recorder.api("loginLinks", {"ttl": "43200s"}, certificate=recorder.admin)
    recorder.api("loginLinks:redeem", {"code": link["code"], "retrySecret": base64(os.urandom(32))}, token=None)
    revoked = recorder.api("login", {"idToken": sso.token(aud="cli", sub="mallory", **CLAIMS)}, token=None)["token"]
    cli("security identity revoke users/sso/mallory")
    cli(f"auth identity-provider create discovered --url https://127.0.0.1:{free_port()} --client-id cli")
    recorder.expect_rejection("a revoked user's login", token=revoked)


def add_login_roles(recorder):
    cli = recorder.cli
    lifetime = "--token-ttl 730d --token-max-ttl 730d"
    cli(f"auth login-role create app --role-id app {lifetime} --allow-ip 127.0.0.0/8")
    cli("auth login-role create periodic --role-id periodic --token-period 90d")
    cli(f"auth login-role create job --identity-provider sso --audience jobs --require-claim sub=job {lifetime}")
    cli("auth login-role create pod --identity-provider sso --service-account pay/web --allow-long-lived-tokens")
    cli("role grant", spiffe_id("login/app"), "key-decrypter", "--budget", "1000/1d")
    secret_id = cli("auth login-role create-secret-id app --ttl 730d")
    imported = "6f1c0a9e-4b7d-42c5-8e3a-5d0b9c27f814"
    recorder.api("loginRoles/app:createSecret", {"secretId": imported, "ttl": "63072000s"}, certificate=recorder.admin)
    periodic = cli("auth login-role create-secret-id periodic --period 90d")
    logins = {
        "a secret ID": {"authPath": "approle", "role": "app", "secretId": secret_id},
        "an imported secret ID": {"authPath": "approle", "role": "app", "secretId": imported},
        "a periodic secret ID": {"authPath": "approle", "role": "periodic", "secretId": periodic},
        "a JWT": {"authPath": "jwt", "role": "job", "jwt": recorder.provider.token(aud="jobs", sub="job", **CLAIMS)},
    }
    for name, request in logins.items():
        recorder.expect(f"{name} logs in", "loginRoles:login", request, ["principal"], token=None)
        login = recorder.api("loginRoles:login", request, token=None)
        recorder.expect_principal(f"the login of {name}", token=login["token"])
    fixed = cli("auth login-role create-token app --ttl 730d")
    recorder.expect_principal("a fixed token", token=fixed)
    recorder.expect_principal("a periodic token", token=cli("auth login-role create-token app --period 90d"))
    revoked = recorder.json("auth login-role create-token app --ttl 730d")
    recorder.api("accessTokens:revoke", {"name": revoked["name"]})
    recorder.expect_rejection("a revoked token", token=revoked["token"])
    ciphertext = recorder.api(f"{DEFAULT}/keys/budgeted:encrypt", {"plaintext": PLAINTEXT})["ciphertext"]
    request = {"ciphertext": ciphertext}
    recorder.expect("a role with a budget decrypts", f"{DEFAULT}:decrypt", request, ["plaintext"], token=fixed)


def add_operators(recorder):
    cluster = recorder.cluster
    cli = recorder.cli
    key = lambda name: recorder.save_enrolled_key(name, cluster.directory / name / "operator.key")
    recorder.admin = key("root")
    recorder.expect_principal("the first admin", certificate=recorder.admin)
    for name in ("second", "suspended", "revoked"):
        cluster.add_operator(name, "key-user")
    cli("role grant operators/second admin --cluster-wide")
    cli("auth operator renew second --ttl 365d")
    cli("auth operator suspend suspended")
    cli("auth operator revoke revoked")
    cli("auth operator recover rescue --dangerous-unencrypted-key --data-dir", recorder.node.data, credentials="rescue")
    recorder.expect_principal("a second admin", certificate=key("second"))
    recorder.expect_principal("a recovered admin", certificate=key("rescue"))
    encrypt = (f"{DEFAULT}/keys/oldest:encrypt", {"plaintext": PLAINTEXT})
    recorder.expect("a suspended operator is denied", *encrypt, status=403, certificate=key("suspended"))
    recorder.expect_rejection("a revoked operator", certificate=key("revoked"))
    cli("seal peer-unseal on")


def add_kmip_objects(recorder):
    client = kmip.enroll(recorder.cluster, "database", recorder.node.kmip, "--ttl", "3660d")
    recorder.save_certificate("kmip", *client.files[:2])
    registered = client.register(kmip.symmetric_key(KMIP_SECRET), kmip.name("tables"), kmip.ENCRYPT_AND_DECRYPT)
    client.on(registered, "ACTIVATE")
    password = client.register(kmip.secret_data(KMIP_SECRET), kmip.name("password"))
    client.on(client.create(kmip.name("replaced")), "REKEY")
    for reason in ("CESSATION_OF_OPERATION", "KEY_COMPROMISE"):
        identifier = client.create()
        client.on(identifier, "ACTIVATE")
        client.revoke(identifier, reason)
    client.on(client.create(), "DESTROY")
    encoded = base64(ttlv.encode(kmip.symmetric_key(KMIP_SECRET)))
    imported = {"identifier": "1", "owner": client.principal, "object": encoded}
    recorder.api(f"{DEFAULT}/kmipObjects:import", imported, certificate=recorder.admin)
    gets = {"registered": registered, "secret data": password, "imported": "1", "generated": client.create()}
    request = lambda identifier: client.message(kmip.operation("GET", T.UNIQUE_IDENTIFIER(identifier))).hex()
    calls = [{"name": name, "request": request(id), "secret": client.get(id).hex()} for name, id in gets.items()]
    write_json(recorder.out / "kmip.json", calls)


def add_security_rows(recorder):
    cluster = recorder.cluster
    cli = recorder.cli
    rule = {"title": "Random bytes requested", "logsource": {"product": "chancery"}, "level": "low"}
    rule["detection"] = {"call": {"api.operation": "CryptoService.GenerateRandom"}, "condition": "call"}
    cli("security rule set", cluster.write("random.yml", json.dumps(rule)))
    cli("security indicator set bad", cluster.write("bad.txt", "203.0.113.9/32\n198.51.100.0/24\n"))
    cli("security rule disable dormant-identity")
    cli("security settings --learning-period 7d --max-contained 20 --response-duration 24h")
    cli("security window create migration --duration 1d --rule bulk-decryption --subject", spiffe_id("billing"))
    cli("security window create red-team --subject users/sso/eve --duration 1d --drill --reason exercise")
    cli("security compliance exception create legacy --check key-rotation --owner pay --reason PAY-142 --duration 90d")
    cli("key create bait")
    cli("security canary create bait")
    cli("security rule enforce canary-key --yes")

    tokens = {}
    for name in ("thief", "tester"):
        cli(f"auth login-role create {name} --role-id {name}")
        cli("role grant", spiffe_id(f"login/{name}"), "key-user")
        tokens[name] = cli(f"auth login-role create-token {name} --ttl 730d")
        recorder.send(f"/v1/{DEFAULT}/keys/bait:encrypt", {"plaintext": PLAINTEXT}, token=tokens[name])
    responses = lambda: recorder.api("responses").get("responses", [])
    wait_for("both responses", lambda: len(responses()) == 2)
    for response in responses():
        finding = response["name"].replace("responses/", "findings/")
        if response["subject"].endswith("tester"):
            cli("security response undo", response["name"], "--reason", "test")
            cli("security finding resolve", finding, "--verdict", "benign", "--comment", "test")
        recorder.expect("a finding is kept", finding, fields=["rule", "subject", "severity", "createTime"])
    recorder.expect_rejection("a contained workload", token=tokens["thief"])


def require_approvals(recorder):
    """Turns approval rules on, and saves the calls with their responses under those rules."""
    audit.wait_for_archive(recorder.cluster)
    recorder.cli("auth approval set-rules --required 1")
    write_json(recorder.out / "calls.json", recorder.make_calls())


def add_removed_node(recorder):
    """Removes a node. Its row lasts only as long as its lease, so the backup must follow soon."""
    cluster = recorder.cluster
    token = cluster.directory / "node.token"
    recorder.cli_with_approval("cluster token create --for node --out", token)
    node = cluster._new_node()
    node.start("--join", token, "--learner")
    node.wait_until_ready()
    cluster.nodes.pop().process.kill()
    # The restored node is node-1000. The timeout keeps the command from waiting for the lease.
    recorder.cli_with_approval("cluster remove node-1001 --force --timeout 3s")


def add_approvals(recorder):
    """Leaves an approved plan and a single change waiting."""
    cli = recorder.cli
    plan = recorder.cluster.write("plan.yaml", "- {kind: Namespace, name: planned}\n- {kind: Group, name: planned}\n")
    for line in (f"apply {plan} --request-only", "role grant operators/second auditor --cluster-wide"):
        with contextlib.suppress(CommandFailed):
            cli(line)
    first, _ = recorder.api("approvals")["approvals"]
    change = recorder.json("auth approval describe", first["name"])["change_sha256"]
    cli("auth approval approve", first["name"], "--change", change, credentials="second")


def write_json(path, value):
    path.write_text(json.dumps(value, indent=1) + "\n")


def save(recorder):
    """Saves the backup, and what the cluster reports."""
    cluster = recorder.cluster
    out = recorder.out
    (out / "destination").mkdir()
    backup = out / "destination/backup.chybackup"
    recorder.cli_with_approval("backup create --out", backup)

    paths = [*CLUSTER_REPORTS, f"policies?parent={DEFAULT}", "namespaces/quarantined/keys"]
    paths += [f"{DEFAULT}/{kind}" for kind in NAMESPACE_REPORTS]
    keys = ("oldest", "versions", "imported", "scheduled", "counted", "scheduled-a", "pre-active-a", "destroyed")
    paths += [f"{DEFAULT}/keys/{key}/versions" for key in keys]
    reports = {f"/v1/{path}": recorder.api(path) for path in paths}
    assert not any(report.get("nextPageToken") for report in reports.values()), "a list has more pages"
    write_json(out / "reports.json", reports)
    recorder.cli("cluster export --out", out / "manifests")
    # This describes the build, and not the cluster.
    (out / "manifests/chancery.schema.json").unlink()
    recorder.node.process.stop()

    save_log_head(cluster.backups, backup)
    shutil.copy(cluster.backup_key, out / "backup-identity.txt")
    shutil.copytree(cluster.directory / "root", out / "root")
    (out / "cluster-key.txt").write_text(recorder.cluster_key + "\n")
    (out / "time.txt").write_text(f"{int(time.time())}\n")


def save_log_head(destination, backup):
    """Copies the end of the log before a backup, which shows a restore that no revocation is missing."""

    def header(file):
        data = file.read_bytes()
        return json.loads(data[12 : 12 + int.from_bytes(data[8:12], "big")])

    index = header(backup)["index"]
    segments = [file for file in sorted(destination.glob("log/*/*")) if header(file)["entries"]["end_index"] <= index]
    # The backup may be from before the last of them was committed as the head.
    for segment in segments[-2:]:
        copy = backup.parent / segment.relative_to(destination)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(segment, copy)


def record():
    with Cluster(vault_api=True, kmip=True) as cluster:
        recorder = Recorder(cluster, cluster.directory / "baseline")
        recorder.out.mkdir()
        parts = [add_history, add_operators, add_keys, add_key_states, add_subjects, add_namespaces, add_pki]
        parts += [add_acme_accounts, add_attestors, add_identities, add_users, add_login_roles, add_kmip_objects]
        parts += [add_security_rows, require_approvals, add_removed_node, add_approvals, save]
        for part in parts:
            step(part.__name__)
            part(recorder)
        version = run(tools.chancery(), "version").split()[1]
        shutil.copytree(recorder.out, tools.BASELINES / f"backup-{version}")


def main():
    """Runs this script again with a shifted clock, which the nodes, OpenSSL and Python then all share."""
    if "CLOCK_SHIFT" in os.environ:
        record()
        return
    # Installing needs the real time.
    kmip_tools.pykmip()
    with tempfile.TemporaryDirectory() as directory:
        library = Path(directory, "shifted_clock.so")
        run("cc", "-shared", "-fPIC", "-o", library, tools.REPOSITORY / "tests/cluster/shifted_clock.c")
        clock = {"LD_PRELOAD": str(library), "CLOCK_SHIFT": str(START - int(time.time()))}
        sys.exit(subprocess.call([sys.executable, __file__], env=os.environ | clock))


if __name__ == "__main__":
    main()
