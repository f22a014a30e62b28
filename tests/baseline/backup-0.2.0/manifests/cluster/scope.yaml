# yaml-language-server: $schema=../chancery.schema.json
kind: Scope
cluster: true
