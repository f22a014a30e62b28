// Every operator, user and workload may create access tokens for itself, unless a policy forbids it.
@id("authenticated")
permit (
    principal,
    action in [Action::"CreateAccessToken"],
    resource
);
