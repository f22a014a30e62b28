//! The life of a key as docs/operate/keys.md tells it, command for command. Where an answer says what to type next, that is
//! typed too.

use std::path::Path;

use serde_json::Value;

use crate::blocks_of;
use crate::dev::Dev;

/// Opens what version 1 of `bills` has encrypted.
const OPEN_OLD: &str = "chancery decrypt --in old.chy";

/// Somebody who types what the page says, in a namespace and a folder of their own.
struct Reader<'a> {
    dev: &'a Dev,
    folder: &'a Path,
}

impl Reader<'_> {
    fn types(&self, script: &str) -> String {
        self.dev.shell(&format!("export CHANCERY_NAMESPACE=life\n{script}"), self.folder)
    }

    /// Types what must fail, and returns what is said then.
    fn refused(&self, command: &str) -> String {
        self.types(&format!("if {{ {command}\n}} 2>&1; then exit 99; fi"))
    }
}

/// From the making of a key to the end of its first version.
pub fn of_a_key(dev: &Dev) {
    let folder = tempfile::tempdir().expect("a folder");
    for name in ["backup.tar", "app.tar.gz", "session.json"] {
        std::fs::write(folder.path().join(name), name).expect("writes");
    }
    dev.admin(&["namespace", "create", "life"]);
    let reader = Reader { dev, folder: folder.path() };
    a_key_is_made_and_used(&reader);
    a_version_is_retired_and_given_back(&reader);
    versions_follow_one_another(&reader);
    a_version_is_destroyed_for_good(&reader);
    what_only_looks_well_is_said(&reader);
}

fn a_key_is_made_and_used(reader: &Reader<'_>) {
    reader.types(&blocks_of("keys.md", "Make one").concat());
    // The page cannot know the code that this key makes.
    let own = "\"$(chancery mac generate cookies --in session.json)\"";
    let told = reader.types(&blocks_of("keys.md", "Use it").concat().replace("'nP0m…'", own));
    assert!(told.lines().any(|line| line == "good"), "{told}");
    assert_eq!(std::fs::read(reader.folder.join("backup.tar")).expect("is there"), b"backup.tar");
}

fn a_version_is_retired_and_given_back(reader: &Reader<'_>) {
    reader.types("chancery encrypt bills --in session.json --out old.chy");
    let block = about_versions("chancery key destroy");
    let (before, destroy) = block.split_at(block.find("chancery key destroy").expect("is in it"));
    let told = reader.types(before);
    assert!(told.contains("namespaces/life/keys/bills\nversion   v1\n") && told.contains("decrypts  yes"), "{told}");
    // It was used today.
    let why = reader.refused(destroy);
    assert!(why.contains("VERSION_IN_USE") && why.contains("try: chancery key campaign bills"), "{why}");
    let campaign = reader.types("chancery key campaign bills -o json");
    let campaign: Vec<Value> = serde_json::from_str(&campaign).expect("a list");
    let old = campaign.iter().find(|row| row["version"] == 1).expect("is listed");
    assert_eq!((old["state"].as_str(), old["rewrapped"].as_u64()), (Some("DISABLED"), Some(1)), "{old}");

    let told = reader.types(&destroy.replace("--version 1", "--version 1 --force"));
    reader.refused(OPEN_OLD);
    assert!(next_step(&told).starts_with("chancery key restore"), "{told}");
    let told = reader.types(next_step(&told));
    assert!(next_step(&told).starts_with("chancery key enable"), "{told}");
    reader.types(next_step(&told));
    assert_eq!(reader.types(OPEN_OLD), "session.json");
}

fn versions_follow_one_another(reader: &Reader<'_>) {
    reader.types(&about_versions("chancery key forecast"));
    let rotates_within =
        |time: &str| reader.types(&format!("chancery key forecast --within {time}")).contains("parcels");
    assert!(!rotates_within("82d") && rotates_within("91d"), "after 83 to 90 days, says the page");

    reader.types(&about_versions("--pre-active"));
    let told = reader.types("chancery sign releases --in app.tar.gz --out app.sig");
    assert!(told.contains("releases v2"), "{told}");

    // The page speaks of a third version, and of two that nobody uses.
    reader.types("chancery key rotate bills");
    let block = about_versions("--min-version 3");
    let (raise, lower) = block.split_once('\n').expect("there and back");
    reader.types(&raise.replace("--min-version 3", "--min-version 3 --force"));
    let why = reader.refused(OPEN_OLD);
    assert!(why.contains("VERSION_TOO_OLD"), "{why}");
    reader.types(lower);
    assert_eq!(reader.types(OPEN_OLD), "session.json");
}

fn what_only_looks_well_is_said(reader: &Reader<'_>) {
    let listed = reader.types(
        "chancery key create halted; chancery key disable halted --version 1
         chancery key list --filter 'primary_state = DISABLED'",
    );
    assert!(listed.contains("primary disabled") && !listed.contains("bills"), "{listed}");
    reader
        .types("chancery key create door --algorithm rsa-aes-key-wrap-3072-sha-256; head -c 32 /dev/urandom > own.key");
    reader.types("head -c 32 /dev/urandom > first.key; chancery key import own --wrapping-key door --in first.key");
    let import = || reader.types("chancery key import own --next-version --wrapping-key door --in own.key 2>&1");
    assert_eq!([import(), import()].map(|told| told.contains("is no rotation")), [false, true]);
}

fn a_version_is_destroyed_for_good(reader: &Reader<'_>) {
    let told = reader.types(
        "chancery namespace update life --waiting-period-floor 0s
         chancery key update bills --waiting-period 0s
         chancery key disable bills --version 1
         chancery key destroy bills --version 1 --force",
    );
    assert!(told.contains("bills v1 destroyed"), "{told}");
    let why = reader.refused(OPEN_OLD);
    assert!(why.contains("KEY_DESTROYED"), "{why}");
    // The file does not say of which namespace its key is.
    let told = reader.types("chancery key identify --in old.chy --namespace default");
    assert!(told.contains("namespaces/life/keys/bills") && told.contains("no: the version was destroyed"), "{told}");
    assert_eq!(reader.types("chancery decrypt --in new.chy"), "session.json", "it was rewrapped in time");
}

/// The block with that command, where the page tells how versions come and go.
fn about_versions(command: &str) -> String {
    let mut blocks = blocks_of("keys.md", "Rotate, disable, destroy").into_iter();
    blocks.find(|block| block.contains(command)).unwrap_or_else(|| panic!("the page does not tell `{command}`"))
}

/// The command that an answer names.
fn next_step(told: &str) -> &str {
    told.split('`').nth(1).unwrap_or_else(|| panic!("it does not say what to do next: {told}"))
}
