# A resource of every kind. The tests replace the placeholder for a JWK set.
- {kind: ClusterLimits, max_agents: 50}
- {kind: NodeLease, lease_duration: 40s}
- {kind: Namespace, name: pay, dns_suffixes: [Pay.Example.], min_waiting_period: 45d, max_keys: 10}
- kind: DetectionRule
  name: random
  text: |
    title: Random bytes requested
    logsource: {product: chancery}
    detection:
      call: {api.operation: CryptoService.GenerateRandom}
      condition: call
    level: low
- {kind: IndicatorList, name: bad, indicators: [203.0.113.9/32, 198.51.100.7/24]}
- {kind: SecuritySettings, max_contained: 0, disabled_rules: [random], deferred_audit_sync: true, enforced_rules: []}
- {kind: IdentityProvider, name: corp, url: "https://a.example", jwks: '$JWKS', client_id: cli, username_claim: email}
- {kind: Policy, namespace: pay, name: one, text: 'forbid (principal, action == Action::"Sign", resource);'}
- kind: Attestor
  name: hosts
  issuer: {issuer: "https://hosts.example", audience: a, jwks: '$JWKS'}
  conditions: ["sub={node}"]
  agent_id: n-{node}
  allowed_namespaces: [pay]
- {kind: Federation, name: Other.example, endpoint_profile: https-web, endpoint_url: "https://127.0.0.1:1/bundle"}
- {kind: CertificateIssuer, name: corp, subject: "cn=Corp, O=Example"}
- {kind: Mount, name: transit/, type: transit, namespace: pay}
- {kind: Key, namespace: pay, name: cards, rotation_period: 90d, budget: {items: 5, period: 1h}, labels: {a: 1, b: 2}}
- {kind: Key, namespace: pay, name: mask, algorithm: ff1-aes-256, masking: {template: card-number}}
- {kind: Key, namespace: pay, name: token, algorithm: hmac-sha-256-token}
- {kind: Key, namespace: pay, name: old, algorithm: vault-aes-256-gcm, vault_name: transit/Old}
- {kind: Alias, namespace: pay, name: current, key: cards}
- {kind: CertificateProfile, namespace: pay, name: web, issuer: corp, ip_ranges: [192.0.2.1], max_ttl: 30d}
- {kind: Group, name: team, description: Payments, members: [users/corp/bo, attestors/hosts, users/corp/al]}
- {kind: RoleBinding, principal: groups/team, role: key-user, scope: namespaces/pay, budget: {items: 9, period: 1d}}
- {kind: RoleBinding, principal: agents/web, role: deliverer, scope: namespaces/pay}
- {kind: Entry, namespace: pay, name: api, parent_agent: web, selectors: [unix:uid:9, unix:gid:1], svid_ttl: 2h}
- {kind: Entry, namespace: pay, name: web, parent_agent: agents/-, selectors: [unix:uid:1], dns_names: [A.pay.example]}
- {kind: LoginRole, name: app, namespace: pay, role_id: app-role, allowed_ip_ranges: [10.0.0.1], token_ttl: 2d}
- {kind: LoginRole, name: job, namespace: pay, identity_provider: corp, required_claims: [sub=job]}
- {kind: SvidRoot, issuer: corp}
- {kind: ApiNames, names: [KMS.example]}
- {kind: ApprovalRules}
