//! What the baselines know about a call. Sigma rules see it as one more field (docs/reference/detection-rules.md).

/// The name and the value of that field.
pub(crate) type Annotation = (&'static str, &'static str);

types::named_enum! {
    /// The field `key_usage`: who depends on a key that a call changes. The most important value is the first.
    pub enum KeyUsage {
        Sensitive = "sensitive",
        InUse = "in_use",
        Unused = "unused",
        Own = "own",
    }
}

types::named_enum! {
    /// The field `first_use`: why the use of a key is new for its caller.
    pub enum FirstUse {
        Sensitive = "sensitive",
        SensitiveForeign = "sensitive_foreign",
        Learning = "learning",
        Routine = "routine",
        Other = "other",
        Kind = "kind",
        Key = "key",
    }
}

types::named_enum! {
    /// The field `unusual_name`: why the names of a certificate are unusual for its profile.
    pub enum UnusualName {
        Many = "many",
        Domain = "domain",
        Reissued = "reissued",
        New = "new",
    }
}
