# yaml-language-server: $schema=../../chancery.schema.json
kind: RoleBinding
principal: operators/root
role: certificate-requester
scope: namespaces/default
---
kind: RoleBinding
principal: agents/web
role: deliverer
scope: namespaces/default
---
kind: RoleBinding
principal: spiffe://example.org/ns/default/login/app
role: key-decrypter
scope: namespaces/default
budget:
  items: 1000
  period: 1d
---
kind: RoleBinding
principal: operators/root
role: key-signer
scope: namespaces/default
---
kind: RoleBinding
principal: operators/root
role: key-user
scope: namespaces/default
---
kind: RoleBinding
principal: operators/second
role: key-user
scope: namespaces/default
---
kind: RoleBinding
principal: operators/suspended
role: key-user
scope: namespaces/default
---
kind: RoleBinding
principal: spiffe://example.org/ns/default/login/tester
role: key-user
scope: namespaces/default
---
kind: RoleBinding
principal: spiffe://example.org/ns/default/login/thief
role: key-user
scope: namespaces/default
---
kind: RoleBinding
principal: groups/team-a
role: key-user
scope: namespaces/default/labels/state=disabled
---
kind: RoleBinding
principal: operators/root
role: key-verifier
scope: namespaces/default
---
kind: RoleBinding
principal: spiffe://example.org/ns/default/login/database
role: kmip-client
scope: namespaces/default
---
kind: RoleBinding
principal: operators/root
role: masker
scope: namespaces/default
---
kind: RoleBinding
principal: operators/root
role: subject-user
scope: namespaces/default
