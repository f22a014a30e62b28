"""A DNS server, a load balancer and three ACME clients: certbot, lego, and one of our own that can misbehave."""

import base64
import collections
import contextlib
import hashlib
import hmac
import http.client
import http.server
import json
import socket
import ssl
import tempfile
import threading
from pathlib import Path
from urllib.parse import urlsplit

from . import tools
from .process import free_port, run, wait_for

PROBLEM = "urn:ietf:params:acme:error:"

# What a client needs to register: the directory's URL, the CAs that verify it, and the external account binding.
Binding = collections.namedtuple("Binding", "directory ca_file key_id hmac_key")
Reply = collections.namedtuple("Reply", "status headers body")


class Dns:
    """A DNS server that resolves every name to 127.0.0.1, and whose TXT records can be changed."""

    def __init__(self, cluster):
        self.address, self._management = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        unused = ["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]
        cluster.spawn("dns", [tools.challtestsrv(), "-dns01", self.address, "-management", self._management, *unused])
        wait_for("the DNS server", lambda: self.set_txt("ready.example.org", "ready"))
        # lego calls the script with `present` or `cleanup`, the name and the value. certbot sets variables.
        script = f"""#!/bin/sh
            [ "$1" = cleanup ] && path=clear-txt || path=set-txt
            host=${{2:-_acme-challenge.$CERTBOT_DOMAIN.}} value=${{3:-$CERTBOT_VALIDATION}}
            exec curl --silent --fail --noproxy '*' http://{self._management}/$path \\
                --data '{{"host": "'"$host"'", "value": "'"$value"'"}}'
        """
        self.hook = cluster.write("dns-hook", script)
        self.hook.chmod(0o755)

    def set_txt(self, name, value):
        return self._post("/set-txt", {"host": f"{name}.", "value": value})

    def set_address(self, name, address):
        return self._post("/add-a", {"host": f"{name}.", "addresses": [address]})

    def _post(self, path, body):
        with contextlib.closing(http.client.HTTPConnection(self._management, timeout=10)) as connection:
            connection.request("POST", path, json.dumps(body))
            assert connection.getresponse().status == 200, f"the DNS server refused {path}"
        return True


def start_load_balancer(cluster, addresses):
    """Starts HAProxy, which sends each TCP connection to the next of `addresses`, and returns its port."""
    port = free_port()
    lines = ["defaults", "mode tcp", "timeout connect 5s", "timeout client 2m", "timeout server 2m"]
    lines += ["retries 3", "option redispatch 1", "listen api", f"bind 127.0.0.1:{port}", "balance roundrobin"]
    lines += [f"server node-{number} {address}" for number, address in enumerate(addresses, 1)]
    program, env = tools.haproxy()
    cluster.spawn("haproxy", [program, "-db", "-f", cluster.write("haproxy.cfg", "\n".join(lines) + "\n")], env=env)
    wait_for("HAProxy", lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
    return port


class Certbot:
    """certbot with its own directories, and one certificate."""

    def __init__(self, cluster, binding):
        self._binding = binding
        self._directory = Path(tempfile.mkdtemp(prefix="certbot-", dir=cluster.directory))
        # The certificate, followed by its intermediates.
        self.chain = self._directory / "live/test/fullchain.pem"

    def issue(self, names, *challenge):
        account = ["--agree-tos", "--email", "ops@example.org", "--no-eff-email"]
        account += [f"--eab-kid={self._binding.key_id}", f"--eab-hmac-key={self._binding.hmac_key}"]
        self._run("certonly", "--cert-name", "test", *(f"--domains={name}" for name in names), *account, *challenge)

    def renew(self):
        self._run("renew", "--force-renewal", "--no-random-sleep-on-renew")

    def revoke(self, with_certificate_key=False):
        key = ["--key-path", self.chain.with_name("privkey.pem")] if with_certificate_key else []
        options = ["--reason", "keycompromise", "--no-delete-after-revoke", *key]
        self._run("revoke", "--cert-path", self.chain.with_name("cert.pem"), *options)

    def _run(self, *arguments):
        options = [f"--{kind}-dir={self._directory}" for kind in ("config", "work", "logs")]
        env = {"REQUESTS_CA_BUNDLE": self._binding.ca_file, "no_proxy": "*"}
        run(tools.certbot(), *arguments, "--non-interactive", "--server", self._binding.directory, *options, env=env)


class Lego:
    """lego with its own directory, and one certificate."""

    def __init__(self, cluster, binding):
        self._binding = binding
        self._directory = Path(tempfile.mkdtemp(prefix="lego-", dir=cluster.directory))
        self._names, self._challenge, self._env = [], [], {}
        self.chain = None

    def issue(self, names, *challenge, env=None):
        self._names, self._challenge, self._env = names, challenge, env or {}
        self.chain = self._directory / f"certificates/{names[0].replace('*', '_')}.crt"
        self._run(names, "run")

    def renew(self):
        self._run(self._names, "renew", "--days", 9999, "--no-random-sleep")

    def revoke(self):
        self._run(self._names[:1], "revoke", "--keep", "--reason", 1)

    def _run(self, names, *arguments):
        options = ["--server", self._binding.directory, "--path", self._directory, "--accept-tos"]
        options += ["--email", "ops@example.org", "--eab", f"--kid={self._binding.key_id}"]
        options += [f"--hmac={self._binding.hmac_key}", *(f"--domains={name}" for name in names), *self._challenge]
        env = self._env | {"LEGO_CA_CERTIFICATES": self._binding.ca_file, "no_proxy": "*"}
        run(tools.lego(), *options, *arguments, env=env)


class Responder(http.server.ThreadingHTTPServer):
    """A context manager that serves `files` by http-01 token, and lists the `requested` tokens."""

    def __init__(self, port):
        super().__init__(("127.0.0.1", port), _ResponderHandler)
        self.files, self.requested = {}, []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *error):
        self.shutdown()
        self.server_close()


class _ResponderHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        token = self.path.removeprefix("/.well-known/acme-challenge/")
        content = self.server.files.get(token)
        self.server.requested.append(token)
        self.send_response(200 if content else 404)
        self.end_headers()
        self.wfile.write((content or "").encode())

    def log_message(self, *arguments):
        pass


class Account:
    """A minimal ACME client. Every request uses a new connection, so a load balancer sends it to another node."""

    def __init__(self, cluster, binding):
        self._binding = binding
        self._tls = ssl.create_default_context(cafile=binding.ca_file)
        self._files = Path(tempfile.mkdtemp(prefix="acme-", dir=cluster.directory))
        self.key = self._files / "account.key"
        run("openssl", "genrsa", "-out", self.key, 2048)
        modulus = run("openssl", "rsa", "-in", self.key, "-noout", "-modulus").strip().removeprefix("Modulus=")
        self._jwk = {"e": "AQAB", "kty": "RSA", "n": encode(bytes.fromhex(modulus))}
        self.directory = self.send("GET", binding.directory).body
        self.url = None

    def register(self, bind=True):
        url, payload = self.directory["newAccount"], {"termsOfServiceAgreed": True}
        if bind:
            secret = base64.urlsafe_b64decode(self._binding.hmac_key + "==")
            header = {"alg": "HS256", "kid": self._binding.key_id, "url": url}
            binding = _jws(header, self._jwk, lambda data: hmac.digest(secret, data, "sha256"))
            payload["externalAccountBinding"] = binding
        reply = self.post(url, payload)
        self.url = reply.headers["Location"]
        return reply

    def order(self, *names, kind="dns"):
        return self.post(self.directory["newOrder"], {"identifiers": [{"type": kind, "value": name} for name in names]})

    def challenge(self, order, kind):
        """The challenge of this type in the first authorization of `order`, and its key authorization."""
        challenges = self.post(order.body["authorizations"][0]).body["challenges"]
        challenge = next(challenge for challenge in challenges if challenge["type"] == kind)
        return challenge, f"{challenge['token']}.{digest(json.dumps(self._jwk, separators=(',', ':')))}"

    def wait_for_validation(self, order):
        """Returns the order's body once it is no longer pending."""

        def validated():
            reply = self.post(order.headers["Location"])
            return reply.status == 200 and reply.body["status"] != "pending" and reply.body

        return wait_for("the validation", validated)

    def finalize(self, order, alternative_names, *extensions, key=None):
        """Sends a CSR for `alternative_names`, such as `DNS:a.example.org`, with `extensions` in OpenSSL's syntax."""
        new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", self._files / "key"]
        options = ["-subj", "/", "-outform", "DER", "-out", self._files / "csr", *(["-key", key] if key else new_key)]
        for extension in (f"subjectAltName={alternative_names}", *extensions):
            options += ["-addext", extension]
        run("openssl", "req", "-new", *options)
        return self.post(order.body["finalize"], {"csr": encode((self._files / "csr").read_bytes())})

    def post(self, url, payload=None):
        """Sends a signed request, which is POST-as-GET if there is no payload."""
        return self.send("POST", url, self.sign(url, payload))

    def sign(self, url, payload=None, **overrides):
        """The body of a request with a new nonce. `overrides` replace fields of the protected header."""
        nonce = self.send("HEAD", self.directory["newNonce"]).headers["Replay-Nonce"]
        signer = {"kid": self.url} if self.url else {"jwk": self._jwk}
        return json.dumps(_jws({"alg": "RS256", "nonce": nonce, "url": url} | signer | overrides, payload, self._rs256))

    def send(self, method, url, body=None, content_type="application/jose+json", port=None):
        """Sends one request. With `port`, it bypasses the load balancer but keeps the URL."""
        url = urlsplit(url)
        connection = http.client.HTTPSConnection(url.hostname, port or url.port, context=self._tls, timeout=90)
        with contextlib.closing(connection):
            headers = {"Host": url.netloc, "Content-Type": content_type, "User-Agent": "chancery-acceptance"}
            connection.request(method, url.path, body, headers)
            response = connection.getresponse()
            text = response.read().decode()
        is_json = text and "json" in response.headers.get("Content-Type", "")
        return Reply(response.status, response.headers, json.loads(text) if is_json else text)

    def _rs256(self, data):
        signature = self._files / "signature"
        run("openssl", "dgst", "-sha256", "-sign", self.key, "-out", signature, input=data.decode())
        return signature.read_bytes()


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def digest(text):
    """SHA-256 in base64url, as in thumbprints and dns-01 records."""
    return encode(hashlib.sha256(text.encode()).digest())


def _jws(header, payload, sign):
    protected = encode(json.dumps(header).encode())
    payload = "" if payload is None else encode(json.dumps(payload).encode())
    return {"protected": protected, "payload": payload, "signature": encode(sign(f"{protected}.{payload}".encode()))}
