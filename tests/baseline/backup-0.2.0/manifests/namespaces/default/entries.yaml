# yaml-language-server: $schema=../../chancery.schema.json
kind: Entry
name: billing
namespace: default
parent_agent: agents/web
selectors:
  - unix:uid:0
svid_ttl: 1d
dns_names:
  - billing.www.example.org
hint: main
path: /ns/default/billing
labels:
  team: pay
federates_with:
  - partner.example
jwt_svid_ttl: 1d
---
kind: Entry
name: expiring
namespace: default
parent_agent: agents/-
selectors:
  - unix:uid:2001
svid_ttl: 1h
path: /ns/default/expiring
expire_time: 2080-12-31T00:01:07.859Z
mesh: monitor
---
kind: Entry
name: proxy-a
namespace: default
parent_agent: agents/-
selectors:
  - unix:uid:1001
svid_ttl: 1h
path: /ns/default/proxy-a
mesh: enforce
---
kind: Entry
name: revoked
namespace: default
parent_agent: agents/-
selectors:
  - unix:uid:2002
svid_ttl: 1h
path: /ns/default/revoked
---
kind: Entry
name: suspect
namespace: default
parent_agent: agents/-
selectors:
  - unix:uid:2002
svid_ttl: 1h
path: /ns/default/suspect
---
kind: Entry
name: web-a
namespace: default
parent_agent: agents/-
selectors:
  - unix:uid:1000
svid_ttl: 1h
path: /ns/default/web-a
