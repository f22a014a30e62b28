"""The parts of Google Cloud and Azure that their storage emulators lack.

    cloud_front.py gcs ADDRESS PORT CERTIFICATE KEY METADATA_PORT EMULATOR_PORT
    cloud_front.py entra ADDRESS PORT CERTIFICATE KEY

Its HTTPS port has only TLS 1.2, as some storage appliances do.
"""

import base64
import contextlib
import http.client
import json
import ssl
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlencode

GCS_TOKEN = "gcs-token"
OBJECT_HEADERS = ("Content-Range", "ETag", "Last-Modified", "X-Goog-Generation")


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def body(self):
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def reply(self, status, body=b"", headers=None):
        self.send_response(status)
        for name, value in ({"Content-Length": len(body)} | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def reply_with_token(self, token):
        self.reply(200, json.dumps({"access_token": token, "expires_in": 3600}).encode())


class Metadata(Handler):
    """The metadata server of Compute Engine and GKE."""

    def do_GET(self):
        if self.headers["Metadata-Flavor"] != "Google":
            return self.reply(403)
        self.reply_with_token(GCS_TOKEN)


class XmlApi(Handler):
    """Requires the token, and turns an upload of the XML API into one of the JSON API.

    fake-gcs-server refuses the former. For the latter, it enforces the precondition itself.
    """

    emulator = None

    def forward(self):
        method, path, body = self.command, self.path, self.body()
        if self.headers["Authorization"] != f"Bearer {GCS_TOKEN}":
            return self.reply(401)
        if method == "PUT":
            bucket, name = unquote(path).lstrip("/").split("/", 1)
            query = {"uploadType": "media", "name": name}
            if "x-goog-if-generation-match" in self.headers:
                query["ifGenerationMatch"] = self.headers["x-goog-if-generation-match"]
            method, path = "POST", f"/upload/storage/v1/b/{bucket}/o?{urlencode(query)}"
        passed = {name: self.headers[name] for name in ("Content-Type", "Range") if name in self.headers}
        with contextlib.closing(http.client.HTTPConnection(*self.emulator)) as connection:
            connection.request(method, path, body, passed)
            response = connection.getresponse()
            body = response.read()
        if self.command == "PUT" and response.status == 200:
            created = json.loads(body)
            return self.reply(200, headers={"ETag": created["etag"], "X-Goog-Generation": created["generation"]})
        headers = {name: response.headers[name] for name in OBJECT_HEADERS if name in response.headers}
        self.reply(response.status, body, headers)

    do_DELETE = do_GET = do_POST = do_PUT = forward


class Entra(Handler):
    """Exchanges any federated token for an access token, as for a workload identity on AKS."""

    def do_POST(self):
        if "client_assertion" not in parse_qs(self.body().decode()):
            return self.reply(400)
        now = int(time.time())
        claims = {"aud": "https://storage.azure.com", "iss": "https://sts.windows.net/tenant/"}
        claims |= {"iat": now - 60, "nbf": now - 60, "exp": now + 7200}
        # Azurite checks these claims, but not the signature.
        parts = [json.dumps({"alg": "RS256", "typ": "JWT"}), json.dumps(claims), "signature"]
        self.reply_with_token(".".join(base64.urlsafe_b64encode(part.encode()).decode().rstrip("=") for part in parts))


def main(role, address, port, certificate, key, metadata_port=None, emulator_port=None):
    if role == "gcs":
        XmlApi.emulator = address, int(emulator_port)
        metadata = ThreadingHTTPServer((address, int(metadata_port)), Metadata)
        threading.Thread(target=metadata.serve_forever, daemon=True).start()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    tls.load_cert_chain(certificate, key)
    server = ThreadingHTTPServer((address, int(port)), {"gcs": XmlApi, "entra": Entra}[role])
    server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
