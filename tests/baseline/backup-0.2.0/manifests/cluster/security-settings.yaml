# yaml-language-server: $schema=../chancery.schema.json
kind: SecuritySettings
enforced_rules:
  - rules/canary-key
max_contained: 20
response_duration: 1d
learning_period: 7d
disabled_rules:
  - rules/dormant-identity
