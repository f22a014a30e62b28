"""Receives webhooks, verifies them with the Standard Webhooks library, and appends each result to a file.

Usage: webhook.py PORT SECRET_FILE OUTPUT_FILE
"""

import http.server
import json
import sys
from pathlib import Path

from standardwebhooks import Webhook, WebhookVerificationError

port, secret_file, output = sys.argv[1:]
webhook = Webhook(Path(secret_file).read_text().strip())


def verifies(body, headers):
    try:
        webhook.verify(body, headers)
        return True
    except WebhookVerificationError:
        return False


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body, headers = self.rfile.read(int(self.headers["Content-Length"])), dict(self.headers)
        results = {"verifies": verifies(body, headers), "altered_verifies": verifies(body + b" ", headers)}
        with open(output, "a") as file:
            print(json.dumps(json.loads(body) | results), file=file)
        self.send_response(204)
        self.end_headers()


http.server.HTTPServer(("127.0.0.1", int(port)), Receiver).serve_forever()
