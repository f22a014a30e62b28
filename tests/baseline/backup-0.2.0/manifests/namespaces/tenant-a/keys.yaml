# yaml-language-server: $schema=../../chancery.schema.json
kind: Key
name: limited
namespace: tenant-a
algorithm: aes-256-gcm
waiting_period: 30d
usage_limit:
  uses: 100000
  bytes: 1000000000
