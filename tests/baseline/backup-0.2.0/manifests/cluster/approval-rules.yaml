# yaml-language-server: $schema=../chancery.schema.json
kind: ApprovalRules
required_approvals: 1
