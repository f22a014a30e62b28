# yaml-language-server: $schema=../chancery.schema.json
kind: IdentityProvider
name: corp-a
url: https://corp-a.example.org
jwks: '{"keys": [{"kty": "RSA", "alg": "RS256", "use": "sig", "kid": "1", "n": "q_IemTk1DhktQpQbloR16KmaYcQtDy-p4D1-TOH2HsCfouOIA95eMhEXtU1vIU1bfYhwL6PSF2mHNiwXV78uvrIWiaSpXMoeXb9HBmtRVtyAJMwR-3iNWlBZbxVDEyiKi_BrFNc6fEJo4gOdlw0zJ-JgpH6I4yFnbsV8IuHg0rY9KjJVGPwAvt7ioeke8I6U0DC0d7ly1ubPtf43JjHwFvKSyyLze6ZnmBm5lfXFC0iEKn0irWvhCr5eIffp_Nbv2F4WYqNMYlQUOST2IDkzer1P6I43zjLKIttr3sWwZEkqrmQvBS8NY1R3qihgOJYLPmoF3E6CoWZF0QIGIH9xIQ", "e": "AQAB"}]}'
username_claim: sub
groups_claim: groups
client_id: chancery
login_ttl: 1h
mesh_audiences:
  - shop
ignore_username_case: false
require_verified_email: true
---
kind: IdentityProvider
name: discovered
url: https://127.0.0.1:28547
use_discovery: true
username_claim: sub
groups_claim: groups
client_id: cli
login_ttl: 1h
ignore_username_case: false
require_verified_email: true
---
kind: IdentityProvider
name: sso
url: https://login.example.org
jwks: '{"keys": [{"kty": "RSA", "alg": "RS256", "use": "sig", "kid": "1", "n": "zy-bTzjUzrEIlcCPmIRJaCetytrHc3by5QekrmvwKzch1WzSeonV1tIJsqkH0I0CFt3detQMTLXWOxGbRN2wlanFDuE7v_QOvUx4_K8rwWTTNEIJeSOkaqIrmuLQ5BCVF57QKtFVfUvtxdDVn5ocB6sIMgm37bZg8w5X8FqCocJToqrEyOMhXmBZcVNYIYzOhBX0sII2Iz6uVeJ0WaXpjG1k_b1NMrS2mXf8ahjKB4jBch_IDGZ6mh0GaQEwDxwQfcDWTbj_OhocGR2c70MMmNC8aNSYXuohiVboQCHoihsAZuzyKpVwSztX9qE_mzfyiXNoqVe9sXspHpfMYB9Huw", "e": "AQAB"}]}'
username_claim: sub
groups_claim: groups
required_claims:
  - tenant=example
client_id: cli
scopes:
  - groups
login_ttl: 12h
mfa_acr_values:
  - gold
accept_bearer_jwts: true
signals_audience: signals
ignore_username_case: false
require_verified_email: true
