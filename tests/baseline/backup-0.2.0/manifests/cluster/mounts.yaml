# yaml-language-server: $schema=../chancery.schema.json
kind: Mount
name: pki
type: pki
namespace: namespaces/default
certificate_issuer: certificateIssuers/corp
max_ttl: 90d
vault_options:
  config/auto-tidy: '{"enabled":true}'
---
kind: Mount
name: transit
type: transit
namespace: namespaces/default
create_on_encrypt: true
description: Transit
default_ttl: 1h
max_ttl: 2h
