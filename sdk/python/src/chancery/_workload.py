"""Follows the X.509-SVID and the trust bundle of this process through the SPIFFE Workload API."""

from __future__ import annotations

import base64
import threading
from collections.abc import Iterator

import grpc

from . import _wire
from ._credentials import Credential, Tls
from ._error import Error
from ._retry import backoff

# This name makes a node present its SVID. grpcio cannot check a SPIFFE ID, so it checks this DNS name instead, which
# the cluster puts only in the SVIDs of nodes.
SERVER_NAME = "spiffe.chancery.internal"


class WorkloadIdentity:
    """Holds the latest SVID. A thread starts on first use, and reconnects whenever the agent's stream ends."""

    def __init__(self, socket: str, spiffe_id: str | None) -> None:
        self._path = socket.removeprefix("unix:").removeprefix("//")
        if not self._path.startswith("/") or self._path.startswith("//"):
            raise Error(f"`{socket}` is not a Unix socket address: use, for example, unix:///run/chancery/agent.sock")
        self._spiffe_id = spiffe_id
        self._changed = threading.Condition()
        self._credential: Credential | None = None
        self._problem = "it has not responded"
        self._thread: threading.Thread | None = None
        self._channel: grpc.Channel | None = None
        self._closed = False

    def current(self, timeout: float) -> Credential:
        with self._changed:
            if self._thread is None:
                self._thread = threading.Thread(target=self._watch, name="chancery-workload-api", daemon=True)
                self._thread.start()
            self._changed.wait_for(lambda: self._credential or self._closed, timeout)
            if self._closed:
                raise Error("the client is closed")
            if self._credential is None:
                raise Error(
                    f"no SVID from the agent at `{self._path}`: {self._problem}. Check SPIFFE_ENDPOINT_SOCKET and "
                    "`chancery entry list`, or set CHANCERY_TOKEN_FILE"
                )
            return self._credential

    def may_replace(self, rejected: Credential) -> bool:
        # After `ca taint`, nodes reject an SVID shortly before the agent replaces it.
        return True

    def close(self) -> None:
        with self._changed:
            self._closed, self._credential = True, None
            self._changed.notify_all()
            channel = self._channel
        # The garbage collector can call this on the watching thread, which cannot wait for itself.
        if self._thread and self._thread is not threading.current_thread():
            if channel:
                channel.close()
            self._thread.join()

    def _watch(self) -> None:
        failures = 0
        while True:
            with self._changed:
                if self._closed:
                    return
                # A new channel connects at once, whereas a failed one would add gRPC's own backoff.
                options = [("grpc.default_authority", "localhost"), ("grpc.use_local_subchannel_pool", 1)]
                channel = self._channel = grpc.insecure_channel(f"unix:{self._path}", options)
            try:
                fetch: grpc.UnaryStreamMultiCallable[bytes, _wire.X509SVIDResponse] = channel.unary_stream(
                    "/SpiffeWorkloadAPI/FetchX509SVID", response_deserializer=_wire.X509SVIDResponse.FromString
                )
                for response in fetch(b"", metadata=(("workload.spiffe.io", "true"),)):
                    if self._closed:
                        break
                    self._update(response)
                    failures = 0
            except grpc.RpcError as error:
                # The SVID stays in use while the agent is down, but not after the agent has withdrawn it.
                is_withdrawn = error.code() == grpc.StatusCode.PERMISSION_DENIED
                self._publish(None if is_withdrawn else self._credential, error.details() or error.code().name)
            except ValueError as error:
                # The response is malformed, or `close` has closed the channel.
                self._publish(self._credential, str(error))
            finally:
                channel.close()
            with self._changed:
                self._changed.wait_for(lambda: self._closed, backoff(failures))
            failures += 1

    def _update(self, response: _wire.X509SVIDResponse) -> None:
        svid = next((svid for svid in response.svids if self._spiffe_id in (None, svid.spiffe_id)), None)
        if svid is None:
            self._publish(None, f"it does not issue {self._spiffe_id or 'an identity'} to this process")
            return
        # Federated bundles are left out, because another trust domain must not be able to impersonate a node. So are
        # external roots: only the cluster's own can contain O=Chancery (docs/spec/identities.md §15).
        own = b"".join(root for root in _split_der(svid.bundle) if b"\x06\x03\x55\x04\x0a\x0c\x08Chancery" in root)
        roots, chain = _to_pem("CERTIFICATE", own), _to_pem("CERTIFICATE", svid.x509_svid)
        # Keep this ID, or another tenant could replace it by making an older entry match this process.
        self._spiffe_id = svid.spiffe_id
        self._publish(Credential(Tls(roots, _to_pem("PRIVATE KEY", svid.x509_svid_key), chain, SERVER_NAME)), "")

    def _publish(self, credential: Credential | None, problem: str) -> None:
        with self._changed:
            self._credential, self._problem = None if self._closed else credential, problem
            self._changed.notify_all()


def _to_pem(label: str, der: bytes) -> bytes:
    """Converts one or more concatenated DER values to PEM."""
    # Given no roots, gRPC would trust the public CAs.
    if not der:
        raise ValueError("it returned an incomplete SVID")
    blocks = (base64.encodebytes(value).decode() for value in _split_der(der))
    return "".join(f"-----BEGIN {label}-----\n{block}-----END {label}-----\n" for block in blocks).encode()


def _split_der(der: bytes) -> Iterator[bytes]:
    while der:
        length = int.from_bytes(der[1:2], "big")
        if length >= 0x80:
            length = length - 0x80 + int.from_bytes(der[2 : 2 + length - 0x80], "big")
        if len(der) < 2 + length:
            raise ValueError("it returned a malformed SVID")
        yield der[: 2 + length]
        der = der[2 + length :]
