"""Programs that encrypt with AWS KMS.

Each function takes an endpoint, `encrypt` or `decrypt`, a key's ARN and a text, and returns the converted text.
"""

import functools
import json
from base64 import b64decode

from . import aws_tools
from .process import run
from .tools import WORKLOADS, require

STATE_ENCRYPTION = """
terraform {
  encryption {
    key_provider "aws_kms" "main" {
      kms_key_id = "%s"
      key_spec   = "AES_256"
    }
    method "aes_gcm" "main" { keys = key_provider.aws_kms.main }
    state {
      method   = method.aes_gcm.main
      enforced = true
    }
  }
}
"""


def aws_cli(endpoint, operation, key, text):
    file, encrypts = endpoint.new_directory() / "input", operation == "encrypt"
    file.write_bytes(text.encode() if encrypts else b64decode(text))
    flags = ["--key-id", key, "--plaintext" if encrypts else "--ciphertext-blob", f"fileb://{file}"]
    reply = json.loads(endpoint.run(aws_tools.program("aws"), "kms", operation, *flags))
    return reply["CiphertextBlob"] if encrypts else b64decode(reply["Plaintext"]).decode()


def boto3(endpoint, operation, key, text):
    return endpoint.run(aws_tools.python()[0], WORKLOADS / "aws/libraries.py", "boto3", operation, key, input=text)


def tink(endpoint, operation, key, text):
    return endpoint.run(aws_tools.python()[0], WORKLOADS / "aws/libraries.py", "tink", operation, key, input=text)


def go(endpoint, operation, key, text):
    return endpoint.run(aws_tools.go_client(), operation, key, input=text)


def java(endpoint, operation, key, text):
    # Java reads neither AWS_CA_BUNDLE nor HOME.
    options = [f"-Djavax.net.ssl.trustStore={_trust_store(endpoint.ca_file)}", f"-Duser.home={endpoint.ca_file.parent}"]
    return endpoint.run(require("java"), *options, *aws_tools.java_client(), operation, key, input=text)


def sops(endpoint, operation, key, text):
    file = endpoint.new_directory() / "secret"
    file.write_text(text)
    return endpoint.run(aws_tools.program("sops"), operation, file, env={"SOPS_KMS_ARN": key})


def opentofu(endpoint, operation, key, text):
    directory, tofu = endpoint.new_directory(), aws_tools.program("tofu")
    state = directory / "terraform.tfstate"
    (directory / "main.tf").write_text(STATE_ENCRYPTION % key)
    if operation == "decrypt":
        state.write_text(text)
        return endpoint.run(tofu, "output", "-raw", "secret", cwd=directory)
    (directory / "output.tf").write_text(f'output "secret" {{ value = "{text}" }}')
    endpoint.run(tofu, "apply", "-auto-approve", cwd=directory)
    return state.read_text()


ALL = [aws_cli, boto3, go, java, sops, tink, opentofu]


@functools.cache
def _trust_store(ca_file):
    store = ca_file.with_suffix(".jks")
    options = ["-noprompt", "-file", ca_file, "-keystore", store, "-storetype", "JKS", "-storepass", "unused"]
    run(require("keytool"), "-importcert", *options)
    return store
