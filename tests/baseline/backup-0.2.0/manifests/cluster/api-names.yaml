# yaml-language-server: $schema=../chancery.schema.json
kind: ApiNames
names:
  - kms.example.org
