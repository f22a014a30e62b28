"""Signs JWTs, such as the service account tokens of Kubernetes."""

import json
import time

from .keycloak import base64url
from .process import run


def service_account_jwt(cluster, provider, audience, account):
    """Returns a JWT like those of Kubernetes. The first call for a `provider` makes the cluster trust it."""
    key, url = cluster.directory / f"{provider}.key", f"https://{provider}.example.org"
    if not key.exists():
        trust = ["--url", url, "--jwks", create_jwks(key)]
        cluster.cli("auth", "identity-provider", "create", provider, *trust)
    now, (namespace, name) = int(time.time()), account.split("/")
    claims = {"iss": url, "aud": [audience], "iat": now, "nbf": now, "exp": now + 600}
    claims["sub"] = f"system:serviceaccount:{namespace}:{name}"
    claims["kubernetes.io"] = {"namespace": namespace, "serviceaccount": {"name": name, "uid": "1"}}
    return sign_jwt(key, claims)


def create_jwks(key):
    """Generates an RSA key in the file `key`, and returns the path of its JWK set."""
    run("openssl", "genrsa", "-out", key, "2048")
    modulus = bytes.fromhex(run("openssl", "rsa", "-in", key, "-noout", "-modulus").partition("=")[2])
    jwks = key.with_suffix(".jwks")
    jwks.write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "1", "e": "AQAB", "n": base64url(modulus)}]}))
    return jwks


def sign_jwt(key, claims):
    """Signs claims with a key from `create_jwks`."""
    signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
    run("openssl", "dgst", "-sha256", "-sign", key, "-out", key.with_suffix(".sig"), input=signed)
    return f"{signed}.{base64url(key.with_suffix('.sig').read_bytes())}"
