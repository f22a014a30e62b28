# yaml-language-server: $schema=../../chancery.schema.json
kind: CertificateProfile
name: corp
namespace: default
issuer: certificateIssuers/corp
dns_suffixes:
  - www.example.org
ip_ranges:
  - 127.0.0.1/32
usages:
  - server
key_types:
  - ecdsa
  - rsa
default_ttl: 90d
max_ttl: 398d
acme: true
---
kind: CertificateProfile
name: detailed
namespace: default
issuer: certificateIssuers/lab
dns_suffixes:
  - www.example.org
allow_wildcards: true
ip_ranges:
  - 192.0.2.0/24
usages:
  - client
key_types:
  - rsa
default_ttl: 1d
max_ttl: 7d
subject: O=Example
dns_patterns:
  - '*.www.example.org'
min_key_bits: 3072
skip_inventory: true
common_names:
  - client-*
uris:
  - https://www.example.org/*
email_addresses:
  - '*@www.example.org'
short_names:
  - web
key_usages:
  - digital-signature
usage_oids:
  - 1.3.6.1.4.1.32473.1
backdate: 1m
---
kind: CertificateProfile
name: lab
namespace: default
issuer: certificateIssuers/lab
dns_suffixes:
  - www.example.org
ip_ranges:
  - 127.0.0.1/32
usages:
  - server
key_types:
  - ecdsa
  - rsa
default_ttl: 90d
max_ttl: 398d
acme: true
---
kind: CertificateProfile
name: old
namespace: default
issuer: certificateIssuers/old
dns_suffixes:
  - www.example.org
ip_ranges:
  - 127.0.0.1/32
usages:
  - server
key_types:
  - ecdsa
  - rsa
default_ttl: 90d
max_ttl: 398d
acme: true
---
kind: CertificateProfile
name: own
namespace: default
issuer: certificateIssuers/lab
dns_suffixes:
  - www.example.org
usages:
  - server
key_types:
  - ecdsa
  - rsa
default_ttl: 90d
max_ttl: 398d
dns_patterns:
  - '{name}.www.example.org'
caller: operators/{name}
---
kind: CertificateProfile
name: subordinate
namespace: default
issuer: certificateIssuers/lab
dns_suffixes:
  - www.example.org
usages:
  - server
key_types:
  - ecdsa
  - rsa
default_ttl: 90d
max_ttl: 398d
caller: operators/second
subordinate_ca: true
---
kind: CertificateProfile
name: web-1-fd0efea3
namespace: default
issuer: certificateIssuers/corp
dns_suffixes:
  - www.example.org
allow_wildcards: true
ip_ranges:
  - 0.0.0.0/0
  - '::/0'
usages:
  - client
  - server
key_types:
  - rsa
default_ttl: 32d
max_ttl: 90d
dns_patterns:
  - '*.www.example.org'
min_key_bits: 2048
vault_name: Web_1
vault_settings: '{"allow_subdomains":true,"allowed_domains":["www.example.org"],"generate_lease":true,"key_bits":2048}'
email_addresses:
  - '*@*.www.example.org'
short_names:
  - localhost
