"""An HTTPS server on loopback for fixed documents."""

import http.server
import ssl
import threading

from .process import free_port, run


class FileServer:
    """Serves `files`, a dictionary from paths to JSON texts, at `url`. Other paths get 404."""

    def __init__(self, cluster):
        files = self.files = {}
        self.ca_file, ca_key, leaf, key = (cluster.directory / f"https.{end}" for end in ("ca", "cakey", "pem", "key"))
        request = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "group:P-256"]
        run(*request, "-subj", "/CN=ca", "-keyout", ca_key, "-out", self.ca_file)
        request += ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
        run(*request, "-subj", "/CN=files", "-CA", self.ca_file, "-CAkey", ca_key, "-keyout", key, "-out", leaf)

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                body = files.get(self.path, "").encode()
                self.send_response(200 if body else 404)
                self.send_header("Content-Length", len(body))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(leaf, key)
        server = http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), Handler)
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        self.url = f"https://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cluster.on_exit(server.server_close)
        cluster.on_exit(server.shutdown)
