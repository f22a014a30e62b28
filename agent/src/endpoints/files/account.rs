//! The user who owns delivered files. Registration entries are matched as if the caller were a process of this user
//! with an unknown executable.

use std::collections::BTreeSet;
use std::ffi::CString;

use ca::Selector;
use nix::unistd::{Uid, User, getgrouplist};

use crate::attest::accounts;

/// A user account on this host.
#[derive(Clone, Debug)]
pub(super) struct Account {
    pub(super) uid: u32,
    /// The primary group.
    pub(super) gid: u32,
    selectors: BTreeSet<Selector>,
}

impl Account {
    /// Looks up a user by name or uid. Also accepts `uid:gid`, which needs no entry in the user database.
    pub(super) fn lookup(text: &str) -> Result<Self, String> {
        if let Some((uid, gid)) = text.split_once(':') {
            let number = |text: &str| text.parse().map_err(|_| format!("`{text}` is not a number: expected uid:gid"));
            let uid = number(uid)?;
            let gid = number(gid)?;
            return Ok(Self::new(uid, gid, &[]));
        }
        let result = match text.parse() {
            Ok(uid) => User::from_uid(Uid::from_raw(uid)),
            Err(_) => User::from_name(text),
        };
        let user = result.map_err(|error| format!("cannot look up user `{text}`: {error}"))?;
        let user = user.ok_or_else(|| {
            format!("no user `{text}` exists on this host; use uid:gid for a user without an account")
        })?;
        let groups = CString::new(user.name).ok().and_then(|name| getgrouplist(&name, user.gid).ok());
        let groups: Vec<u32> = groups.unwrap_or_default().into_iter().map(nix::unistd::Gid::as_raw).collect();
        Ok(Self::new(user.uid.as_raw(), user.gid.as_raw(), &groups))
    }

    /// Returns the selectors that all processes of this user share. Entries that also select an executable therefore
    /// never match a file delivery.
    pub(super) fn selectors(&self) -> BTreeSet<Selector> {
        self.selectors.clone()
    }

    fn new(uid: u32, gid: u32, supplementary: &[u32]) -> Self {
        let mut selectors: BTreeSet<_> = supplementary.iter().copied().map(Selector::UnixGid).collect();
        selectors.extend([Selector::UnixUid(uid), Selector::UnixGid(gid)]);
        selectors.extend(accounts::selectors(uid, gid, supplementary));
        Self { uid, gid, selectors }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looks_up_users_by_name_and_number() {
        let root = Account::lookup("root").expect("should exist");
        let by_uid = Account::lookup("0").expect("should exist");
        assert_eq!((root.uid, root.gid, root.selectors()), (0, 0, by_uid.selectors()));
        let numeric = Account::lookup("4001:4002").expect("uid:gid should need no account");
        let parse = |text: &str| Selector::parse(text).expect("valid selector");
        assert_eq!(numeric.selectors(), ["unix:uid:4001", "unix:gid:4002", "unix:primary_gid:4002"].map(parse).into());
        assert!(root.selectors().contains(&parse("unix:user:root")));
        for invalid in ["", "no such user", "1:", "a:b"] {
            assert!(Account::lookup(invalid).is_err(), "{invalid}");
        }
    }
}
