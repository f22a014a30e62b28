//! Fuzz target for the hypothetical requests of `EvaluatePolicies` and `chancery policy test`.

use ::policy::hypothetical;
use ::types::Time;

use super::{text, text_seeds};
use crate::Target;

/// A principal, an action, a resource and any number of `name=value` attributes, one per line.
pub(super) const HYPOTHETICAL: Target = Target::new("policy-hypothetical", request, || {
    text_seeds(&[
        "users/corp/al\nCreateKey\nnamespaces/a/keys/b\nmfa=true\nlogin_age=5m\nsettings.labels.a=b\nsettings.ttl=1h",
        "spiffe://td/ns/a/b\nHttpRequest\nspiffe://td/ns/a/c\npath=/a\nuser.id=corp/al\nposture.age=1s",
    ])
})
.tokens(&[b"posture.", b"settings.", b"user.", b"encryption_context.", b"source_ip=", b"true", b"\n"])
// The first input loads the Cedar schema.
.spare_bytes(4 << 20);

fn request(input: &[u8]) {
    let lines: Vec<&str> = text(input).unwrap_or_default().split('\n').collect();
    let [principal, action, resource, pairs @ ..] = lines.as_slice() else { return };
    let Ok((principal, action, _)) = hypothetical::parse(principal, action, resource) else { return };
    let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
    let given: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let mut context = hypothetical::default_context(&principal, action, Time(1_800_000_000_000));
    if hypothetical::assume(&mut context, action, &given).is_ok() {
        let listed = hypothetical::attributes(&context);
        for (name, _) in given.iter().filter(|(name, _)| !name.starts_with("user.") && name != "settings.exportable") {
            assert!(listed.iter().any(|(other, _)| other == name), "`{name}` was accepted but ignored");
        }
    }
}
