"""Programs that store what a transit key protects.

Each function protects something with the key `name` of `mount`, which it creates if needed. It returns a function that
checks the result on any server with that key and the same address.
"""

import json
import secrets

from . import vault_tools
from .process import CommandFailed, run
from .tools import WORKLOADS

STATE_ENCRYPTION = """
terraform {
  encryption {
    key_provider "openbao" "main" {
      transit_engine_path = "/%s"
      key_name            = "%s"
    }
    method "aes_gcm" "main" { keys = key_provider.openbao.main }
    state {
      method   = method.aes_gcm.main
      enforced = true
    }
  }
}
output "secret" { value = "%s" }
"""


def python(server, program, *arguments, **options):
    """Runs a program of workloads/vault."""
    interpreter, hvac_source = vault_tools.python()
    env = server.environment() | {"PYTHONPATH": hvac_source}
    return run(interpreter, WORKLOADS / "vault" / program, *arguments, env=env, **options)


def sops(server, mount, name):
    server.write(f"{mount}/keys/{name}")
    directory, secret = server.new_directory(), secrets.token_hex()
    file = directory / "secrets.yaml"
    file.write_text(f"password: x{secret}\n")
    server.run("sops", "encrypt", "--hc-vault-transit", f"{server.url}/v1/{mount}/keys/{name}", "--in-place", file)
    assert secret not in file.read_text()

    def check(server):
        assert server.run("sops", "decrypt", file) == f"password: x{secret}\n"

    return check


def cosign(server, mount, name):
    directory, key = server.new_directory(), f"hashivault://{name}"
    options = {"env": {"TRANSIT_SECRET_ENGINE_PATH": mount}, "cwd": directory}
    (directory / "release").write_text(secrets.token_hex())
    (directory / "forged").write_text(secrets.token_hex())
    server.run("cosign", "generate-key-pair", "--kms", key, **options)
    offline = ["--use-signing-config=false", "--tlog-upload=false"]
    server.run("cosign", "sign-blob", "--key", key, *offline, "--bundle", "bundle", "--yes", "release", **options)

    def check(server):
        verify = ["cosign", "verify-blob", "--insecure-ignore-tlog", "--bundle", "bundle", "--key"]
        server.run(*verify, key, "release", **options)
        server.run(*verify, "cosign.pub", "release", **options)
        try:
            server.run(*verify, key, "forged", **options)
        except CommandFailed:
            return
        raise AssertionError("cosign accepted the signature for another file")

    return check


def tink(server, mount, name):
    return _library("tink", server, mount, name)


def hvac(server, mount, name):
    return _library("hvac", server, mount, name)


def opentofu(server, mount, name):
    server.write(f"{mount}/keys/{name}")
    directory, secret = server.new_directory(), secrets.token_hex()
    (directory / "main.tf").write_text(STATE_ENCRYPTION % (mount, name, secret))
    server.run("tofu", "apply", "-auto-approve", cwd=directory)
    state = (directory / "terraform.tfstate").read_text()
    assert "encrypted_data" in json.loads(state) and secret not in state

    def check(server):
        assert server.run("tofu", "output", "-raw", "secret", cwd=directory) == secret

    return check


def _library(library, server, mount, name):
    server.write(f"{mount}/keys/{name}")
    secret = secrets.token_hex()
    ciphertext = python(server, "libraries.py", library, "encrypt", mount, name, input=secret)

    def check(server):
        assert python(server, "libraries.py", library, "decrypt", mount, name, input=ciphertext) == secret

    return check


ALL = [sops, cosign, tink, hvac, opentofu]
