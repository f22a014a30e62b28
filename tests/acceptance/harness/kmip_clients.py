"""Unmodified clients of KMIP. Each `store_with_*` has a `Client`'s files and address used to create a key and data.

It returns a function that takes a `Client`, and checks that the same data can be read through that.
"""

import logging
import secrets
import warnings

from . import aws_tools, kmip, kmip_tools, tools
from .process import run


def pykmip(client):
    """PyKMIP's client, which is a context manager. Its default version is 1.2."""
    host, port = client.address.split(":")
    version = kmip_tools.library("kmip.core.enums").KMIPVersion[f"KMIP_1_{client.version}"]
    proxy = kmip_tools.library("kmip.pie.client").ProxyKmipClient
    # It warns that it has no configuration file, and uses deprecated parts of `ssl`.
    warnings.filterwarnings("ignore", category=DeprecationWarning, module="kmip")
    logging.disable(logging.WARNING)
    return proxy(host, int(port), *map(str, client.files), kmip_version=version)


def kmip_go(client, *arguments, **options):
    return run(kmip_tools.go_client(), client.address, client.directory, *arguments, **options)


def point_ceph_to(ceph, client, **settings):
    certificate, key, ca_file = client.files
    ceph.start_gateway(
        "kmip", addr=client.address, client_cert=certificate, client_key=key, ca_path=ca_file, **settings
    )


def store_with_ceph(ceph, client):
    """The gateway must already point to the server, also for reading. Ceph does not create keys itself."""
    name, text = secrets.token_hex(8), secrets.token_hex()
    client.on(client.create(kmip.name(name)), "ACTIVATE")
    ceph.put(name, text, key=name)
    return lambda _: _expect(ceph.get(name), text)


def store_with_mongodb(client, delegated=False):
    def driver(client, operation, text):
        arguments = [operation, "kmip-delegated" if delegated else "kmip", client.address, client.directory]
        return run(aws_tools.mongodb_python(), tools.WORKLOADS / "aws/mongodb.py", *arguments, input=text)

    text = secrets.token_hex()
    stored = driver(client, "encrypt", text)
    assert text not in stored
    return lambda client: _expect(driver(client, "decrypt", stored), text)


def store_with_pykmip(client):
    enums, objects, secret = kmip_tools.library("kmip.core.enums"), kmip_tools.library("kmip.pie.objects"), b"password"
    with pykmip(client) as proxy:
        identifier = proxy.register(objects.SecretData(secret, enums.SecretDataType.PASSWORD))

    def check(client):
        with pykmip(client) as proxy:
            _expect(proxy.get(identifier).value, secret)

    return check


def store_with_kmip_go(client):
    identifier, key = kmip_go(client, "store").split()
    return lambda client: _expect(kmip_go(client, "load", identifier).strip(), key)


def _expect(actual, expected):
    assert actual == expected, f"expected {expected!r}, got {actual!r}"
