# yaml-language-server: $schema=../chancery.schema.json
kind: LoginRole
name: app
namespace: namespaces/default
auth_path: approle
role_id: app
token_ttl: 730d
token_max_ttl: 730d
allowed_ip_ranges:
  - 127.0.0.0/8
---
kind: LoginRole
name: database
namespace: namespaces/default
token_ttl: 1h
token_max_ttl: 1d
---
kind: LoginRole
name: job
namespace: namespaces/default
auth_path: jwt
identity_provider: identityProviders/sso
vault_name: job
audiences:
  - jobs
required_claims:
  - sub=job
token_ttl: 730d
token_max_ttl: 730d
---
kind: LoginRole
name: periodic
namespace: namespaces/default
auth_path: approle
role_id: periodic
token_period: 90d
---
kind: LoginRole
name: pod
namespace: namespaces/default
auth_path: kubernetes
identity_provider: identityProviders/sso
vault_name: pod
service_accounts:
  - pay/web
allow_long_lived_tokens: true
token_ttl: 1h
token_max_ttl: 1d
---
kind: LoginRole
name: tester
namespace: namespaces/default
auth_path: approle
role_id: tester
token_ttl: 1h
token_max_ttl: 1d
---
kind: LoginRole
name: thief
namespace: namespaces/default
auth_path: approle
role_id: thief
token_ttl: 1h
token_max_ttl: 1d
