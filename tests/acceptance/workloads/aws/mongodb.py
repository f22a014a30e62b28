"""Encrypts or decrypts a field with MongoDB's driver.

Usage: mongodb.py encrypt|decrypt KEY_ARN < TEXT
       mongodb.py encrypt|decrypt kmip|kmip-delegated ADDRESS DIRECTORY < TEXT

The driver's own code talks to the key manager. Only the key vault collection, which needs a MongoDB server, is
replaced: its one document is printed with the encrypted field.
"""

import os
import sys

import bson
from bson import json_util
from bson.raw_bson import RawBSONDocument
from pymongo import MongoClient
from pymongo.encryption import Algorithm, ClientEncryption
from pymongo.synchronous.encryption import _EncryptionIO

operation, key, *kmip = sys.argv[1:]
stored = {} if operation == "encrypt" else json_util.loads(sys.stdin.read())


def insert_data_key(_, document):
    stored["data_key"] = document
    return RawBSONDocument(document)["_id"]


_EncryptionIO.insert_data_key = insert_data_key
_EncryptionIO.fetch_keys = lambda *_: [stored["data_key"]]

if kmip:
    address, directory = kmip
    provider, settings, master_key = "kmip", {"endpoint": address}, {"delegated": key == "kmip-delegated"}
    tls = {"tlsCAFile": f"{directory}/ca.crt", "tlsCertificateKeyFile": f"{directory}/client.pem"}
else:
    names = {"accessKeyId": "ACCESS_KEY_ID", "secretAccessKey": "SECRET_ACCESS_KEY", "sessionToken": "SESSION_TOKEN"}
    provider, settings = "aws", {name: os.environ[f"AWS_{variable}"] for name, variable in names.items()}
    master_key = {"region": os.environ["AWS_REGION"], "key": key, "endpoint": os.environ["AWS_ENDPOINT_URL_KMS"]}
    tls = {"tlsCAFile": os.environ["AWS_CA_BUNDLE"]}
client, options = MongoClient(connect=False), bson.CodecOptions()
encryption = ClientEncryption({provider: settings}, "encryption.keys", client, options, kms_tls_options={provider: tls})
if operation == "encrypt":
    key_id = encryption.create_data_key(provider, master_key)
    stored["field"] = encryption.encrypt(sys.stdin.read(), Algorithm.AEAD_AES_256_CBC_HMAC_SHA_512_Random, key_id)
    print(json_util.dumps(stored))
else:
    print(encryption.decrypt(stored["field"]), end="")
