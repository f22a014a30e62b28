//! Derives the selectors that name a process's user and groups, from this host's user database.

use ca::Selector;
use nix::unistd::{Gid, Group, Uid, User};

/// The selector kinds that [`selectors`] returns.
pub(crate) const PREFIXES: [&str; 4] = ["unix:user:", "unix:group:", "unix:primary_gid:", "unix:supplementary_"];

/// Returns the selectors of an effective user ID, an effective group ID and supplementary groups. An ID without a name
/// has none for its name. Blocks, because the user database may be remote.
pub(crate) fn selectors(uid: u32, gid: u32, supplementary: &[u32]) -> Vec<Selector> {
    let group_name = |gid: u32| Group::from_gid(Gid::from_raw(gid)).ok().flatten().map(|group| group.name);
    let mut texts = vec![format!("unix:primary_gid:{gid}")];
    texts.extend(User::from_uid(Uid::from_raw(uid)).ok().flatten().map(|user| format!("unix:user:{}", user.name)));
    texts.extend(group_name(gid).map(|name| format!("unix:group:{name}")));
    for &gid in supplementary {
        texts.push(format!("unix:supplementary_gid:{gid}"));
        texts.extend(group_name(gid).map(|name| format!("unix:supplementary_group:{name}")));
    }
    texts.iter().filter_map(|text| Selector::parse(text).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primary_and_supplementary_groups_are_distinct() {
        const UNNAMED: u32 = 3_999_999_999;
        let texts = |all: Vec<Selector>| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        assert_eq!(
            texts(selectors(0, 0, &[UNNAMED])),
            "unix:primary_gid:0 unix:user:root unix:group:root unix:supplementary_gid:3999999999"
        );
        assert_eq!(
            texts(selectors(UNNAMED, UNNAMED, &[0])),
            "unix:primary_gid:3999999999 unix:supplementary_gid:0 unix:supplementary_group:root"
        );
    }
}
