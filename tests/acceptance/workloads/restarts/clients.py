"""Calls a cluster with clients that do not retry, until standard input closes.

Prints the results so far as JSON once all clients are running, for each line of input, and at the end.

The argument is a JSON file with `ca_file`, `token`, `aws_keys` and `targets`. A target has a `name`, and the
addresses of those APIs that are to be called: `grpc`, `json`, `vault`, `aws` and `pki`.
"""

import base64
import itertools
import json
import sys
import threading
import time
import urllib.request
from pathlib import Path

import boto3
import botocore.config
import grpc
import hvac
import requests

SETTINGS = json.loads(Path(sys.argv[1]).read_text())
CA_FILE, TOKEN = SETTINGS["ca_file"], SETTINGS["token"]
TIMEOUT = 30
PAUSE = 0.02
KEYS = "namespaces/default/keys"


def vault_calls(address, key):
    session = requests.Session()
    session.trust_env, session.verify = False, CA_FILE
    transit = hvac.Client(f"https://{address}", TOKEN, timeout=TIMEOUT, session=session).secrets.transit
    yield "change", lambda: transit.create_key(key)
    while True:
        yield "change", lambda: transit.rotate_key(key)
        for _ in range(10):
            yield "query", lambda: transit.encrypt_data("orders", base64.b64encode(b"card").decode())
            yield "query", lambda: transit.read_key("orders")


def aws_calls(address, key):
    config = botocore.config.Config(retries={"total_max_attempts": 1}, read_timeout=TIMEOUT, proxies={})
    keys = [SETTINGS["aws_keys"][name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    session = boto3.Session(*keys, region_name="eu-west-1")
    kms = session.client("kms", endpoint_url=f"https://{address}", verify=CA_FILE, config=config)
    shared, own = (kms.create_key()["KeyMetadata"]["KeyId"] for _ in range(2))
    while True:
        # Disabling a key waits for every node that may hold a lease.
        for change in (kms.disable_key, kms.enable_key):
            yield "change", lambda: change(KeyId=own)
            for _ in range(10):
                yield "query", lambda: kms.generate_data_key(KeyId=shared, KeySpec="AES_256")
                yield "query", lambda: kms.describe_key(KeyId=own)


def grpc_calls(address, key):
    def field(number, text):
        return bytes([number << 3 | 2, len(text)]) + text.encode()

    # This also turns off the retries of calls that never reached a server.
    options = [("grpc.enable_retries", 0), ("grpc.enable_http_proxy", 0)]
    channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(Path(CA_FILE).read_bytes()), options)

    def call(method, request):
        send = channel.unary_unary(f"/chancery.kms.v1.{method}")
        return lambda: send(request, timeout=TIMEOUT, metadata=[("authorization", f"Bearer {TOKEN}")])

    yield "change", call("KeyService/CreateKey", field(1, "namespaces/default") + field(2, key))
    while True:
        yield "change", call("KeyService/RotateKey", field(1, f"{KEYS}/{key}"))
        for _ in range(10):
            yield "query", call("CryptoService/Encrypt", field(1, f"{KEYS}/orders") + field(2, "card"))
            yield "query", call("KeyService/GetKey", field(1, f"{KEYS}/orders"))


def json_calls(address, key):
    """The JSON API and the console, with a pause after which the connection has been idle for a while."""
    session = requests.Session()
    session.trust_env, session.verify = False, CA_FILE
    headers = {"Authorization": f"Bearer {TOKEN}"}

    def call(method, path, **options):
        url = f"https://{address}{path}"
        return lambda: session.request(method, url, timeout=TIMEOUT, **options).raise_for_status()

    for number in itertools.count():
        yield "change", call("POST", f"/v1/{KEYS}", json={"keyId": f"{key}-{number}"}, headers=headers)
        for _ in range(5):
            yield "query", call("GET", f"/v1/{KEYS}/orders", headers=headers)
            yield "query", call("GET", "/console/login")
        time.sleep(1.5)


def pki_calls(address, key):
    """Downloads a CRL, with a new connection each time."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    while True:
        yield "query", lambda: opener.open(f"http://{address}/pki/apps/1.crl", timeout=TIMEOUT).read()


def run(name, calls, result):
    try:
        for kind, call in calls:
            if stop.wait(PAUSE):
                return
            result["calls"][kind] += 1
            try:
                call()
            except Exception as error:
                result["failures"].append(f"{time.strftime('%H:%M:%S')} {name} {kind}: {error!r}")
    except Exception as error:
        result["failures"].append(f"{name} stopped: {error!r}")


def report():
    print(json.dumps(results), flush=True)


CLIENTS = {"vault": vault_calls, "aws": aws_calls, "grpc": grpc_calls, "json": json_calls, "pki": pki_calls}
stop, results, threads = threading.Event(), {}, []
for target in SETTINGS["targets"]:
    for api in CLIENTS.keys() & target.keys():
        name = f"{target['name']}-{api}"
        results[name] = {"calls": {"query": 0, "change": 0}, "failures": []}
        threads.append(threading.Thread(target=run, args=(name, CLIENTS[api](target[api], name), results[name])))
        threads[-1].start()
while not all(sum(result["calls"].values()) > 1 or result["failures"] for result in results.values()):
    time.sleep(PAUSE)
report()
for _ in sys.stdin:
    report()
stop.set()
for thread in threads:
    thread.join()
report()
