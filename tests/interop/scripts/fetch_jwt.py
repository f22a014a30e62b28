"""Fetches a JWT-SVID with py-spiffe, and validates it both locally with the JWT bundle and through the Workload API.

usage: fetch_jwt.py AUDIENCE

Connects to SPIFFE_ENDPOINT_SOCKET. Prints the SPIFFE ID.
"""
import sys

from spiffe import JwtSvid, WorkloadApiClient

audience = sys.argv[1]
with WorkloadApiClient() as client:
    svid = client.fetch_jwt_svid({audience})
    bundle = client.fetch_jwt_bundles().get_bundle_for_trust_domain(svid.spiffe_id.trust_domain)
    validated_locally = JwtSvid.parse_and_validate(svid.token, bundle, {audience})
    validated_by_agent = client.validate_jwt_svid(svid.token, audience)
    assert validated_locally.spiffe_id == validated_by_agent.spiffe_id == svid.spiffe_id
    print(svid.spiffe_id)
