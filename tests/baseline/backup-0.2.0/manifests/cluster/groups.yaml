# yaml-language-server: $schema=../chancery.schema.json
kind: Group
name: team-a
members:
  - identityProviders/corp-a/groups/Engineering
