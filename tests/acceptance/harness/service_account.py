"""Signs service account tokens as Kubernetes does."""

import json
import time

from .keycloak import base64url
from .process import run


def service_account_jwt(cluster, provider, audience, account):
    """Returns a JWT like those of Kubernetes. The first call for a `provider` makes the cluster trust it."""
    key, url = cluster.directory / f"{provider}.key", f"https://{provider}.example.org"
    if not key.exists():
        run("openssl", "genrsa", "-out", key, "2048")
        modulus = bytes.fromhex(run("openssl", "rsa", "-in", key, "-noout", "-modulus").partition("=")[2])
        jwks = json.dumps({"keys": [{"kty": "RSA", "kid": "1", "e": "AQAB", "n": base64url(modulus)}]})
        trust = ["--url", url, "--jwks", cluster.write(f"{provider}.jwks", jwks)]
        cluster.cli("auth", "identity-provider", "create", provider, *trust)
    now, (namespace, name) = int(time.time()), account.split("/")
    claims = {"iss": url, "aud": [audience], "iat": now, "nbf": now, "exp": now + 600}
    claims["sub"] = f"system:serviceaccount:{namespace}:{name}"
    claims["kubernetes.io"] = {"namespace": namespace, "serviceaccount": {"name": name, "uid": "1"}}
    signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
    run("openssl", "dgst", "-sha256", "-sign", key, "-out", key.with_suffix(".sig"), input=signed)
    return f"{signed}.{base64url(key.with_suffix('.sig').read_bytes())}"
