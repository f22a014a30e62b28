# yaml-language-server: $schema=../../chancery.schema.json
kind: Key
name: aes-256-gcm
namespace: default
algorithm: aes-256-gcm
waiting_period: 30d
---
kind: Key
name: aes-256-siv
namespace: default
algorithm: aes-256-siv
waiting_period: 30d
masking:
  reveal_last: 4
---
kind: Key
name: aws
namespace: default
algorithm: aes-256-gcm
waiting_period: 30d
aws_key_policy: '{"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "kms:*", "Resource": "*"}]}'
---
kind: Key
name: bait
namespace: default
algorithm: aes-256-gcm
waiting_period: 30d
---
kind: Key
name: budgeted
namespace: default
algorithm: aes-256-gcm
waiting_period: 30d
budget:
  items: 5000
  period: 1d
shared_budget:
  items: 50000
  period: 1d
---
kind: Key
name: cards
namespace: default
algorithm: ff1-aes-256
waiting_period: 30d
masking:
  template: card-number
  reveal_first: 6
  reveal_last: 4
---
kind: Key
name: chacha20-poly1305
namespace: default
algorithm: chacha20-poly1305
waiting_period: 30d
---
kind: Key
name: convergent
namespace: default
algorithm: vault-aes-256-gcm
waiting_period: 30d
derivation: convergent
---
kind: Key
name: counted
namespace: default
algorithm: aes-256-gcm
waiting_period: 30d
rotate_after:
  uses: 1000000
  bytes: 1000000000
exportable: true
---
kind: Key
name: derived
namespace: default
algorithm: vault-aes-256-gcm
waiting_period: 30d
rotate_after:
  uses: 2147483648
derivation: derived
---
kind: Key
name: digits
namespace: default
algorithm: ff1-aes-256
waiting_period: 30d
masking:
  template: custom
  alphabet: '0123456789'
  separators: '-'
  reveal_last: 4
---
kind: Key
name: disabled-a
namespace: default
algorithm: aes-256-gcm
labels:
  state: disabled
waiting_period: 30d
---
kind: Key
name: ecdsa-p256-sha-256
namespace: default
algorithm: ecdsa-p256-sha-256
waiting_period: 30d
---
kind: Key
name: ecdsa-p384-sha-384
namespace: default
algorithm: ecdsa-p384-sha-384
waiting_period: 30d
---
kind: Key
name: ecdsa-p521-sha-512
namespace: default
algorithm: ecdsa-p521-sha-512
waiting_period: 30d
---
kind: Key
name: ed25519
namespace: default
algorithm: ed25519
waiting_period: 30d
---
kind: Key
name: hmac-sha-256
namespace: default
algorithm: hmac-sha-256
waiting_period: 30d
---
kind: Key
name: hmac-sha-256-token
namespace: default
algorithm: hmac-sha-256-token
waiting_period: 30d
masking:
  reveal_last: 0
---
kind: Key
name: hmac-sha-384
namespace: default
algorithm: hmac-sha-384
waiting_period: 30d
---
kind: Key
name: hmac-sha-512
namespace: default
algorithm: hmac-sha-512
waiting_period: 30d
---
kind: Key
name: imported
namespace: default
algorithm: aes-256-gcm
waiting_period: 30d
---
kind: Key
name: imported-vault
namespace: default
algorithm: vault-aes-256-gcm
waiting_period: 30d
rotate_after:
  uses: 2147483648
vault_name: transit/Imported_v1
---
kind: Key
name: ml-dsa-44
namespace: default
algorithm: ml-dsa-44
waiting_period: 30d
---
kind: Key
name: ml-dsa-65
namespace: default
algorithm: ml-dsa-65
waiting_period: 30d
---
kind: Key
name: ml-dsa-87
namespace: default
algorithm: ml-dsa-87
waiting_period: 30d
---
kind: Key
name: oldest
namespace: default
algorithm: aes-256-gcm
waiting_period: 30d
---
kind: Key
name: pre-active-a
namespace: default
algorithm: aes-256-gcm
labels:
  state: pre-active
waiting_period: 30d
---
kind: Key
name: rsa-aes-key-wrap-3072-sha-256
namespace: default
algorithm: rsa-aes-key-wrap-3072-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-aes-key-wrap-4096-sha-256
namespace: default
algorithm: rsa-aes-key-wrap-4096-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-oaep-2048-sha-256
namespace: default
algorithm: rsa-oaep-2048-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-oaep-3072-sha-256
namespace: default
algorithm: rsa-oaep-3072-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-oaep-4096-sha-256
namespace: default
algorithm: rsa-oaep-4096-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-pkcs1-2048-sha-256
namespace: default
algorithm: rsa-pkcs1-2048-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-pkcs1-3072-sha-256
namespace: default
algorithm: rsa-pkcs1-3072-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-pkcs1-4096-sha-256
namespace: default
algorithm: rsa-pkcs1-4096-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-pkcs1-4096-sha-512
namespace: default
algorithm: rsa-pkcs1-4096-sha-512
waiting_period: 30d
---
kind: Key
name: rsa-pss-2048-sha-256
namespace: default
algorithm: rsa-pss-2048-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-pss-3072-sha-256
namespace: default
algorithm: rsa-pss-3072-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-pss-4096-sha-256
namespace: default
algorithm: rsa-pss-4096-sha-256
waiting_period: 30d
---
kind: Key
name: rsa-pss-4096-sha-512
namespace: default
algorithm: rsa-pss-4096-sha-512
waiting_period: 30d
---
kind: Key
name: rsa-sign-2048
namespace: default
algorithm: rsa-sign-2048
waiting_period: 30d
---
kind: Key
name: rsa-sign-3072
namespace: default
algorithm: rsa-sign-3072
waiting_period: 30d
---
kind: Key
name: rsa-sign-4096
namespace: default
algorithm: rsa-sign-4096
waiting_period: 30d
---
kind: Key
name: scheduled
namespace: default
algorithm: aes-256-gcm
rotation_period: 90d
deletion_protection: true
waiting_period: 30d
rotation_jitter: 1d
description: Invoices
---
kind: Key
name: vault-aes-128-gcm
namespace: default
algorithm: vault-aes-128-gcm
waiting_period: 30d
rotate_after:
  uses: 2147483648
---
kind: Key
name: vault-aes-256-gcm
namespace: default
algorithm: vault-aes-256-gcm
rotation_period: 30d
waiting_period: 30d
rotate_after:
  uses: 2147483648
rotation_paused: true
---
kind: Key
name: vault-chacha20-poly1305
namespace: default
algorithm: vault-chacha20-poly1305
waiting_period: 30d
rotate_after:
  uses: 2147483648
---
kind: Key
name: vault-ecdsa-p256
namespace: default
algorithm: vault-ecdsa-p256
waiting_period: 30d
---
kind: Key
name: vault-ecdsa-p384
namespace: default
algorithm: vault-ecdsa-p384
waiting_period: 30d
---
kind: Key
name: vault-ecdsa-p521
namespace: default
algorithm: vault-ecdsa-p521
waiting_period: 30d
---
kind: Key
name: vault-ed25519
namespace: default
algorithm: vault-ed25519
waiting_period: 30d
---
kind: Key
name: vault-hmac
namespace: default
algorithm: vault-hmac
waiting_period: 30d
---
kind: Key
name: vault-rsa-2048
namespace: default
algorithm: vault-rsa-2048
waiting_period: 30d
---
kind: Key
name: vault-rsa-3072
namespace: default
algorithm: vault-rsa-3072
waiting_period: 30d
---
kind: Key
name: vault-rsa-4096
namespace: default
algorithm: vault-rsa-4096
waiting_period: 30d
---
kind: Key
name: vault-xchacha20-poly1305
namespace: default
algorithm: vault-xchacha20-poly1305
waiting_period: 30d
rotate_after:
  uses: 2147483648
---
kind: Key
name: versions
namespace: default
algorithm: aes-256-gcm
waiting_period: 30d
