# yaml-language-server: $schema=../../chancery.schema.json
kind: RoleBinding
principal: operators/root
role: key-user
scope: namespaces/quarantined
