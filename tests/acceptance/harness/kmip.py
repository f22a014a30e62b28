"""A KMIP client that sends exactly the fields that a test gives it, and PyKMIP's server."""

import contextlib
import os
import shutil
import signal
import socket
import socketserver
import ssl
import threading
from dataclasses import dataclass, replace
from pathlib import Path

from . import kmip_tools, tools, ttlv
from .process import TIMEOUT, Process, free_port, run, wait_for
from .ttlv import T, attribute

ENCRYPT_AND_DECRYPT = attribute("Cryptographic Usage Mask", 12)


class OperationFailed(AssertionError):
    def __init__(self, item):
        self.reason, self.message = item["RESULT_REASON"], " ".join(item.values("RESULT_MESSAGE"))
        super().__init__(f"{self.reason}: {self.message}")


@dataclass
class Client:
    """An address, and the files to use there, which have the names that `auth kmip enroll` gives them.

    Each call has a new connection, except in a `session`.
    """

    address: str
    directory: Path
    # The client's identity, and the name of the row that accepts its certificate.
    principal: str = ""
    token: str = ""
    # The minor version of KMIP.
    version: int = 4
    tls_version: ssl.TLSVersion = None
    max_response_bytes: int = None
    connection: ssl.SSLSocket = None
    # The server's process, if the address has only one.
    server: Process = None

    @property
    def files(self):
        """The certificate, its key and the CA file."""
        return [self.directory / name for name in ("client.crt", "client.key", "ca.crt")]

    def using(self, **changes):
        return replace(self, **changes)

    def connect(self):
        certificate, key, ca_file = self.files
        tls = ssl.create_default_context(cafile=ca_file)
        if self.tls_version:
            tls.minimum_version = tls.maximum_version = self.tls_version
        if certificate.exists():
            tls.load_cert_chain(certificate, key)
        host, port = self.address.split(":")
        with socket.create_connection((host, port), timeout=TIMEOUT) as stream:
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return tls.wrap_socket(stream, server_hostname=host)

    @contextlib.contextmanager
    def session(self):
        with self.connect() as connection:
            yield self.using(connection=connection)

    def send(self, data):
        """Sends bytes, and returns the response message."""
        with contextlib.nullcontext(self.connection) if self.connection else self.connect() as connection:
            connection.sendall(data)
            response = receive(connection)
        assert len(response) <= (self.max_response_bytes or len(response)), f"the response has {len(response)} bytes"
        return ttlv.decode(response)

    def message(self, *items, options=()):
        """Encodes a request message. `options` are more fields of its header."""
        size = [T.MAXIMUM_RESPONSE_SIZE(self.max_response_bytes)] if self.max_response_bytes else []
        header = T.REQUEST_HEADER(protocol_version(self.version), *size, *options, T.BATCH_COUNT(len(items)))
        return ttlv.encode(T.REQUEST_MESSAGE(header, *items))

    def batch(self, *items, options=()):
        """Returns the batch items of the response, which must have the request's version."""
        response = self.send(self.message(*items, options=options))
        results = response.all("BATCH_ITEM")
        assert response["RESPONSE_HEADER/PROTOCOL_VERSION"] == protocol_version(self.version), response
        assert response["RESPONSE_HEADER/BATCH_COUNT"] == len(results), response
        return results

    def call(self, name, *fields):
        """Returns the response payload of one operation, or raises `OperationFailed`."""
        (result,) = self.batch(operation(name, *fields))
        return payload(result)

    def on(self, identifier, name, *fields):
        """Calls an operation on an object."""
        return self.call(name, T.UNIQUE_IDENTIFIER(identifier), *fields)

    def create(self, *attributes):
        """Creates an AES-256 key, and returns its identifier."""
        return self.call("CREATE", *create_fields(*attributes))["UNIQUE_IDENTIFIER"]

    def register(self, item, *attributes):
        """Registers the result of `symmetric_key` or `secret_data`, and returns its identifier."""
        return self.call("REGISTER", T.OBJECT_TYPE(item.tag), T.TEMPLATE_ATTRIBUTE(*attributes), item)[
            "UNIQUE_IDENTIFIER"
        ]

    def locate(self, *fields):
        return self.call("LOCATE", *fields).values("UNIQUE_IDENTIFIER")

    def get(self, identifier):
        """Returns an object's secret."""
        response = self.on(identifier, "GET")
        return response[f"{response['OBJECT_TYPE']}/KEY_BLOCK/KEY_VALUE/KEY_MATERIAL"]

    def attributes(self, identifier, *names):
        """Returns the values of an object's attributes by name."""
        found = self.on(identifier, "GET_ATTRIBUTES", *map(T.ATTRIBUTE_NAME, names)).all("ATTRIBUTE")
        return {each["ATTRIBUTE_NAME"]: each["ATTRIBUTE_VALUE"] for each in found}

    def revoke(self, identifier, reason="CESSATION_OF_OPERATION"):
        self.on(identifier, "REVOKE", T.REVOCATION_REASON(T.REVOCATION_REASON_CODE(reason)))


def receive(connection):
    """Reads one message. Raises `ConnectionError` if the server closes the connection first."""
    data = b""
    while len(data) < (size := 8 + (int.from_bytes(data[4:8], "big") if len(data) >= 8 else 0)):
        if not (part := connection.recv(size - len(data))):
            raise ConnectionError("the server closed the connection")
        data += part
    return data


def operation(name, *fields, id=None):
    return T.BATCH_ITEM(T.OPERATION(name), *([T.UNIQUE_BATCH_ITEM_ID(id)] if id else []), T.REQUEST_PAYLOAD(*fields))


def payload(result):
    if result["RESULT_STATUS"] != "SUCCESS":
        raise OperationFailed(result)
    return result["RESPONSE_PAYLOAD"]


def protocol_version(minor, major=1):
    return T.PROTOCOL_VERSION(T.PROTOCOL_VERSION_MAJOR(major), T.PROTOCOL_VERSION_MINOR(minor))


def name(text):
    return attribute("Name", T.NAME_VALUE(text), T.NAME_TYPE("UNINTERPRETED_TEXT_STRING"))


def aes_attributes(bits=256):
    return [attribute("Cryptographic Algorithm", "AES"), attribute("Cryptographic Length", bits), ENCRYPT_AND_DECRYPT]


def create_fields(*attributes):
    return [T.OBJECT_TYPE("SYMMETRIC_KEY"), T.TEMPLATE_ATTRIBUTE(*aes_attributes(), *attributes)]


def symmetric_key(key):
    description = [T.CRYPTOGRAPHIC_ALGORITHM("AES"), T.CRYPTOGRAPHIC_LENGTH(len(key) * 8)]
    return T.SYMMETRIC_KEY(T.KEY_BLOCK(T.KEY_FORMAT_TYPE("RAW"), T.KEY_VALUE(T.KEY_MATERIAL(key)), *description))


def secret_data(secret):
    block = T.KEY_BLOCK(T.KEY_FORMAT_TYPE("OPAQUE"), T.KEY_VALUE(T.KEY_MATERIAL(secret)))
    return T.SECRET_DATA(T.SECRET_DATA_TYPE("PASSWORD"), block)


def enroll(cluster, name, address, *flags, directory=None):
    """Enrolls a client, and returns it."""
    directory = cluster.directory / (directory or f"kmip-{name}")
    enrolled = cluster.json("auth", "kmip", "enroll", name, "--out", directory, *flags)
    return Client(address, directory, enrolled["principal"], enrolled["name"])


def self_signed(directory, stem, *options, key="ec"):
    """Writes STEM.crt and STEM.key with OpenSSL. `key` is `ec` or a value of `-newkey`."""
    directory.mkdir(exist_ok=True)
    algorithm = ["-newkey", key, *(["-pkeyopt", "ec_paramgen_curve:P-256"] if key == "ec" else []), "-nodes"]
    files = ["-keyout", directory / f"{stem}.key", "-out", directory / f"{stem}.crt"]
    run(tools.require("openssl"), "req", "-x509", *algorithm, "-subj", f"/CN={stem}", *files, *options)


def start_pykmip(cluster, name="pykmip", key="ec"):
    """Starts PyKMIP's server, which stops with `cluster`, and returns its client."""
    directory, port = cluster.directory / name, free_port()
    self_signed(directory, "server", "-addext", "subjectAltName=IP:127.0.0.1", key=key)
    self_signed(directory, "client", "-addext", "extendedKeyUsage=clientAuth", key=key)
    shutil.copy(directory / "server.crt", directory / "ca.crt")
    (directory / "client.pem").write_text("".join((directory / f"client.{end}").read_text() for end in ("crt", "key")))
    (directory / "policies").mkdir()
    paths = {"certificate": "server.crt", "key": "server.key", "ca": "client.crt", "policy": "policies"}
    settings = {f"{setting}_path": directory / file for setting, file in (paths | {"database": "objects.db"}).items()}
    settings |= {"hostname": "127.0.0.1", "port": port, "auth_suite": "TLS1.2"}
    config = cluster.write(f"{name}.conf", "[server]\n" + "".join(f"{k}={v}\n" for k, v in settings.items()))
    command = [kmip_tools.pykmip() / "bin/pykmip-server", "--config_path", config, "--log_path", directory / "log"]
    # In a session of its own, Linux would give it a larger share of a busy CPU than the nodes.
    server = cluster.spawn(name, command, process_group=0)
    # It has child processes, and takes up to ten seconds to notice a signal.
    cluster.on_exit(os.killpg, server.child.pid, signal.SIGKILL)
    client = Client(f"127.0.0.1:{port}", directory, server=server)
    wait_for("PyKMIP's server", lambda: server.assert_running() or client.call("DISCOVER_VERSIONS"))
    return client


@contextlib.contextmanager
def limited_server(source, page=None, ignores_offset=False, total=None, version=4):
    """Yields the client of a proxy that gives PyKMIP's server at `source` the limits of other servers.

    Locate returns at most `page` objects, and states `total`. A message with a newer minor version than `version` gets
    no response. Each connection serves one message, and the certificate has no host name.
    """
    self_signed(directory := source.directory / "proxy", "ca")
    for file in source.files[:2]:
        shutil.copy(file, directory)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(directory / "ca.crt", directory / "ca.key")

    def respond(stream, *_):
        with tls.wrap_socket(stream, server_side=True) as connection:
            request = ttlv.decode(receive(connection))
            if request["REQUEST_HEADER/PROTOCOL_VERSION/PROTOCOL_VERSION_MINOR"] > version:
                return
            response = source.send(ttlv.encode(request))
            if request["BATCH_ITEM/OPERATION"] == "LOCATE":
                fields = request["BATCH_ITEM/REQUEST_PAYLOAD"].value
                found = source.locate(*(each for each in fields if not (ignores_offset and each.tag == "OFFSET_ITEMS")))
                fields = [*([T.LOCATED_ITEMS(total)] if total else []), *map(T.UNIQUE_IDENTIFIER, found[:page])]
                item = T.BATCH_ITEM(T.OPERATION("LOCATE"), T.RESULT_STATUS("SUCCESS"), T.RESPONSE_PAYLOAD(*fields))
                response = T.RESPONSE_MESSAGE(response["RESPONSE_HEADER"], item)
            connection.sendall(ttlv.encode(response))

    with socketserver.TCPServer(("127.0.0.1", 0), respond) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield Client(f"127.0.0.1:{server.server_address[1]}", directory)
        finally:
            server.shutdown()
