# yaml-language-server: $schema=../../chancery.schema.json
kind: Scope
namespace: tenant-a
