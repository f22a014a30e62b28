# yaml-language-server: $schema=../chancery.schema.json
kind: NodeLease
lease_duration: 25s
