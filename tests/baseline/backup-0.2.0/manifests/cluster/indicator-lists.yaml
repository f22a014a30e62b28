# yaml-language-server: $schema=../chancery.schema.json
kind: IndicatorList
name: bad
indicators:
  - 198.51.100.0/24
  - 203.0.113.9
