"""Encrypts and decrypts a file through the API with grpcio and the published protos.

usage: encrypt_file.py PROTO_DIR ADDRESS API_ROOT.pem CERT.pem KEY.pem KEY_NAME FILE
"""
import sys

import grpc

protos, address, bundle, cert, key, name, path = sys.argv[1:]
sys.path.insert(0, protos)
kms, services = grpc.protos_and_services("chancery/kms/v1/crypto.proto")


def read(file):
    with open(file, "rb") as stream:
        return stream.read()


credentials = grpc.ssl_channel_credentials(read(bundle), read(key), read(cert))
with grpc.secure_channel(address, credentials) as channel:
    crypto = services.CryptoServiceStub(channel)
    context = {"file": path}
    plaintext = read(path)
    encrypted = crypto.Encrypt(kms.EncryptRequest(name=name, plaintext=plaintext, context=context))
    namespace = "/".join(name.split("/")[:2])
    decrypted = crypto.Decrypt(kms.DecryptRequest(parent=namespace, ciphertext=encrypted.ciphertext, context=context))
    assert decrypted.plaintext == plaintext and encrypted.ciphertext != plaintext
    try:
        crypto.Decrypt(kms.DecryptRequest(parent=namespace, ciphertext=encrypted.ciphertext))
        sys.exit("decryption succeeded with the wrong context")
    except grpc.RpcError as error:
        assert error.code() == grpc.StatusCode.INVALID_ARGUMENT, error
print(f"{len(plaintext)} bytes encrypted under {name} v{encrypted.version} and decrypted")
