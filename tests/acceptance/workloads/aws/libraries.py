"""Usage: libraries.py boto3|tink encrypt|decrypt KEY. Converts standard input to standard output."""

import sys

import boto3
from tink import aead
from tink.integration import awskms

library, operation, key = sys.argv[1:]
data = sys.stdin.read().encode() if operation == "encrypt" else bytes.fromhex(sys.stdin.read())

if library == "tink":
    aead.register()
    remote = awskms.AwsKmsClient(None, None).get_aead(f"aws-kms://{key}")
    result = getattr(aead.KmsEnvelopeAead(aead.aead_key_templates.AES256_GCM, remote), operation)(data, b"row 7")
elif operation == "encrypt":
    result = boto3.client("kms").encrypt(KeyId=key, Plaintext=data)["CiphertextBlob"]
else:
    result = boto3.client("kms").decrypt(CiphertextBlob=data)["Plaintext"]
sys.stdout.write(result.hex() if operation == "encrypt" else result.decode())
