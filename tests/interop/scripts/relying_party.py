"""Validates a JWT with PyJWT using only OpenID Connect discovery, given an issuer and audience. Uses no SPIFFE code.

usage: relying_party.py ISSUER AUDIENCE ROOTS.pem <TOKEN
"""
import json
import ssl
import sys
import urllib.request

import jwt

issuer, audience, roots = sys.argv[1:]
tls_context = ssl.create_default_context(cafile=roots)
with urllib.request.urlopen(f"{issuer}/.well-known/openid-configuration", context=tls_context) as response:
    discovery = json.load(response)
assert discovery["issuer"] == issuer, discovery

token = sys.stdin.read().strip()
key = jwt.PyJWKClient(discovery["jwks_uri"], ssl_context=tls_context).get_signing_key_from_jwt(token)
expected = {"algorithms": discovery["id_token_signing_alg_values_supported"], "issuer": issuer}
print(jwt.decode(token, key, audience=audience, **expected)["sub"])
try:
    jwt.decode(token, key, audience="somebody else", **expected)
    sys.exit("the JWT was accepted for the wrong audience")
except jwt.InvalidAudienceError:
    pass
