"""Drives the long-running workloads in tests/acceptance/workloads. They accept these commands:

certificate                                the current X.509-SVID, DER in base64
fetch-jwt AUDIENCE                         a JWT-SVID
validate-jwt AUDIENCE TOKEN                the token's SPIFFE ID, checked against the JWT bundle
listen CLIENT_ID                           the address of a new mTLS server that sends "hello" to that client
dial ADDRESS SERVER_ID                     what that mTLS server sends
dial-trusting FILE ADDRESS SERVER_ID       the same with only the roots in that PEM file; only in Go
encrypt ADDRESS SERVER_ID KEY BASE64       the ciphertext from that node, in base64
decrypt ADDRESS SERVER_ID NAMESPACE BASE64 the plaintext from that node, in base64
"""

import select
import ssl
import subprocess
from base64 import b64decode

from .cluster import spiffe_id
from .process import TIMEOUT, CommandFailed


class Workload:
    """A process that holds one Workload API connection for its whole life."""

    def __init__(self, cluster, name, command, agent_socket):
        self.name = name
        self.id = spiffe_id(name)
        env = {"SPIFFE_ENDPOINT_SOCKET": f"unix://{agent_socket}"}
        self._process = cluster.spawn(name, command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def ask(self, *command):
        """Executes one command and returns its result."""
        child = self._process.child
        print(*command, file=child.stdin, flush=True)
        reply = child.stdout.readline() if select.select([child.stdout], [], [], TIMEOUT)[0] else ""
        self._process.assert_running()
        status, _, result = reply.strip().partition(" ")
        if status != "ok":
            raise CommandFailed(f"{self.name}: `{' '.join(map(str, command))}` failed: {result or 'no reply'}")
        return result

    def certificate(self):
        """The current X.509-SVID, in PEM."""
        return ssl.DER_cert_to_PEM_cert(b64decode(self.ask("certificate")))
