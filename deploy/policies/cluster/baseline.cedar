// Rules for every namespace. Apply with `chancery apply deploy/policies/cluster --cluster-wide`.

// A production key rotates at least every 90 days. Masking keys cannot rotate by themselves.
@id("rotate-prod-keys")
forbid (principal, action in [Action::"CreateKey", Action::"UpdateKey"], resource)
when { context.settings.labels.hasTag("env") && context.settings.labels.getTag("env") == "prod" }
unless { ["ff1-aes-256", "aes-256-siv", "hmac-sha-256-token"].contains(resource.algorithm) }
unless { context.settings has rotation_period && context.settings.rotation_period <= duration("90d") };

// A person who manages keys has logged in with a second factor.
@id("mfa-to-manage-keys")
forbid (principal is User, action in Action::"manage-keys", resource)
unless { context.mfa };
