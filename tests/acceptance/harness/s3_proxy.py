"""A proxy that makes SeaweedFS behave like a less capable, or a stricter, S3 service."""

import contextlib
import http.client
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

from .process import free_port


class S3Proxy:
    """Never supports bulk deletion. The attributes turn on its other faults, also while it runs."""

    ignores_conditions = False
    refuses_deletion = False
    requires_encryption = False

    def __init__(self, cluster, s3):
        server = ThreadingHTTPServer(("127.0.0.1", free_port()), _Handler)
        server.faults, server.s3 = self, s3
        self.endpoint = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cluster.on_exit(server.server_close)
        cluster.on_exit(server.shutdown)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def forward(self):
        faults, s3 = self.server.faults, self.server.s3
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url = urlsplit(self.path)
        if url.query.startswith("delete"):
            return self.refuse(501, "NotImplemented")
        if self.command == "DELETE" and faults.refuses_deletion:
            return self.refuse(403, "AccessDenied")
        if self.command == "PUT" and faults.requires_encryption and "x-amz-server-side-encryption" not in self.headers:
            return self.refuse(403, "AccessDenied")
        if self.command == "PUT" and faults.ignores_conditions:
            # The signature covers `If-None-Match`, so the header cannot be removed.
            s3.delete(url.path.removeprefix(f"/{s3.bucket}/"))
        with contextlib.closing(http.client.HTTPConnection(urlsplit(s3.endpoint).netloc)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            names = [name for name in ("Content-Range", "ETag", "Last-Modified") if name in response.headers]
            self.reply(response.status, response.read(), {name: response.headers[name] for name in names})

    do_DELETE = do_GET = do_POST = do_PUT = forward

    def refuse(self, status, code):
        self.reply(status, f"<Error><Code>{code}</Code></Error>".encode(), {})

    def reply(self, status, body, headers):
        self.send_response(status)
        for name, value in (headers | {"Content-Length": len(body)}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        """Keeps the requests out of the test's output."""
