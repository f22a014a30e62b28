//! Tests of the encoding and the rules for objects. Section numbers refer to the specification of KMIP 1.4.

use types::{KeyId, NamespaceName, Principal, Reason, Refusal, Time};

use super::KmipState::{Active, Compromised, Deactivated, PreActive};
use super::attribute::{
    ACTIVATION_DATE, ALGORITHM, APPLICATION_INFORMATION, COMPROMISE_DATE, COMPROMISE_OCCURRENCE_DATE,
    CONTACT_INFORMATION, DEACTIVATION_DATE, DIGEST, EXTRACTABLE, INITIAL_DATE, LAST_CHANGE_DATE, LENGTH, LINK, NAME,
    OBJECT_GROUP, OBJECT_TYPE, PARAMETERS, PROCESS_START_DATE, PROTECT_STOP_DATE, REVOCATION_REASON, SENSITIVE, STATE,
    UNIQUE_IDENTIFIER, USAGE_MASK,
};
use super::material::AES;
use super::ttlv::{Item, Value, structure_length};
use super::{
    Attribute, Cipher, CipherText, KmipChange, KmipMaterial, KmipObject, Tag, key_name, new_identifier, search_term,
};
use crate::limits::{KMIP_ATTRIBUTE_BYTES_MAX, KMIP_ATTRIBUTES_MAX, KMIP_IDENTIFIER_BYTES_MAX, KMIP_SECRET_BYTES_MAX};
use crate::{Algorithm, KeyMaterial, Origin};

/// When the objects are created, in seconds.
const CREATED: i64 = 1_000;
/// The key of NIST SP 800-38A F.2.1.
const KEY: &str = "2b7e151628aed2a6abf7158809cf4f3c";
/// Values of `Key Format Type`, `Block Cipher Mode`, `Padding Method` and `Revocation Reason Code` (§9.1.3.2).
const RAW: u32 = 1;
const OPAQUE: u32 = 2;
const TRANSPARENT: u32 = 7;
const CBC: u32 = 1;
const ECB: u32 = 2;
const GCM: u32 = 9;
const NO_PADDING: u32 = 1;
const PKCS5: u32 = 3;
const KEY_COMPROMISE: u32 = 2;
const SUPERSEDED: u32 = 5;

fn bytes(text: &str) -> Vec<u8> {
    hex::decode(text.replace(' ', "")).expect("hex")
}

fn at(seconds: i64) -> Time {
    Time(u64::try_from(seconds).expect("is after 1970") * 1_000)
}

fn reason<T>(result: Result<T, Refusal>) -> Option<Reason> {
    result.err().map(|refusal| refusal.reason)
}

fn client(name: &str) -> Principal {
    Principal::parse(&format!("spiffe://example.org/ns/default/{name}")).expect("valid principal")
}

fn name(text: &str) -> Attribute {
    Attribute::new(NAME, vec![Tag::NAME_VALUE.with(text), Tag::NAME_TYPE.with(1_u32)])
}

fn date(name: &str, seconds: i64) -> Attribute {
    Attribute::new(name, seconds)
}

fn indexed(mut attribute: Attribute, index: i32) -> Attribute {
    attribute.index = index;
    attribute
}

fn key_block(format: u32, material: impl Into<Value>, more: Vec<Item>) -> Item {
    let value = Tag::KEY_VALUE.with(vec![Tag::KEY_MATERIAL.with(material)]);
    Tag::KEY_BLOCK.with([vec![Tag::KEY_FORMAT_TYPE.with(format), value], more].concat())
}

fn symmetric_key(secret: &[u8]) -> Vec<u8> {
    let bits = i32::try_from(secret.len() * 8).expect("is small");
    let more = vec![Tag::CRYPTOGRAPHIC_ALGORITHM.with(AES), Tag::CRYPTOGRAPHIC_LENGTH.with(bits)];
    Tag::SYMMETRIC_KEY.with(vec![key_block(RAW, secret.to_vec(), more)]).encode()
}

fn secret_data(secret: &[u8]) -> Vec<u8> {
    let block = key_block(OPAQUE, secret.to_vec(), Vec::new());
    Tag::SECRET_DATA.with(vec![Tag::SECRET_DATA_TYPE.with(1_u32), block]).encode()
}

fn registered_key() -> KmipMaterial {
    KmipMaterial::decode(&symmetric_key(&bytes(KEY)), &[]).expect("valid key")
}

fn unwrapped(algorithm: Algorithm, secret: &[u8]) -> KeyMaterial {
    KeyMaterial::new(KeyId([1; 16]), 1, algorithm, secret).expect("valid length")
}

fn try_create(attributes: Vec<Attribute>) -> Result<KmipObject, Refusal> {
    KmipObject::new(client("a"), "old".to_owned(), &registered_key(), attributes, at(CREATED))
}

fn create(attributes: Vec<Attribute>) -> KmipObject {
    try_create(attributes).expect("valid attributes")
}

fn create_active(attributes: Vec<Attribute>) -> KmipObject {
    change(&create(attributes), &KmipChange::Activate)
}

fn change(object: &KmipObject, change: &KmipChange) -> KmipObject {
    object.changed(change, at(CREATED)).expect("is allowed")
}

fn revoke(code: u32) -> KmipChange {
    KmipChange::Revoke(vec![Attribute::new(REVOCATION_REASON, vec![Tag::REVOCATION_REASON_CODE.with(code)])])
}

/// Returns an object in each state.
fn in_each_state(attributes: Vec<Attribute>) -> [KmipObject; 4] {
    let pre_active = create(attributes);
    let active = change(&pre_active, &KmipChange::Activate);
    let deactivated = change(&active, &revoke(SUPERSEDED));
    let compromised = change(&active, &revoke(KEY_COMPROMISE));
    [pre_active, active, deactivated, compromised]
}

fn instances(object: &KmipObject, name: &str) -> Vec<Attribute> {
    object.attributes(at(CREATED)).filter(|attribute| attribute.name == name).collect()
}

fn parameters(mode: u32, padding: u32, more: Vec<Item>) -> Item {
    let fields = vec![Tag::BLOCK_CIPHER_MODE.with(mode), Tag::PADDING_METHOD.with(padding)];
    Tag::CRYPTOGRAPHIC_PARAMETERS.with([fields, more].concat())
}

/// The values and their encodings are those of §9.1.2.
#[test]
fn encoding_matches_the_examples_of_the_specification() {
    let big = 1_234_567_890_000_000_000_000_000_000_i128.to_be_bytes().to_vec();
    let fields = vec![Tag(0x42_0004).with(254_u32), Tag(0x42_0005).with(255_i32)];
    for (value, encoded) in [
        (Value::Integer(8), "02 00000004 0000000800000000"),
        (Value::LongInteger(123_456_789_000_000_000), "03 00000008 01B69B4BA5749200"),
        (Value::BigInteger(big), "04 00000010 0000000003FD35EB 6BC2DF4618080000"),
        (Value::Enumeration(255), "05 00000004 000000FF00000000"),
        (Value::Boolean(true), "06 00000008 0000000000000001"),
        (Value::from("Hello World"), "07 0000000B 48656C6C6F20576F 726C640000000000"),
        (Value::Bytes(vec![1, 2, 3]), "08 00000003 0102030000000000"),
        (Value::DateTime(1_205_495_800), "09 00000008 0000000047DA67F8"),
        (Value::Interval(10 * 86_400), "0A 00000004 000D2F0000000000"),
        (Value::Structure(fields), "01 00000020 4200040500000004 000000FE00000000 4200050200000004 000000FF00000000"),
    ] {
        let item = Tag(0x42_0020).with(value);
        let expected = bytes(&format!("420020 {encoded}"));
        assert_eq!(item.encode(), expected, "{encoded}");
        assert!(Item::decode(&expected) == Ok(item), "{encoded}");
    }
}

#[test]
fn malformed_items_are_refused() {
    for (encoded, fault) in [
        ("", "empty"),
        ("420020 02 000000", "short header"),
        ("420020 02 00000004 00000008", "no padding"),
        ("420020 02 00000008 0000000000000008", "long integer under the type of an integer"),
        ("420020 04 00000004 0000000100000000", "big integer of half a word"),
        ("420020 06 00000004 0000000100000000", "short Boolean"),
        ("420020 07 00000001 FF00000000000000", "not UTF-8"),
        ("420020 0B 00000000", "unknown type"),
        ("420020 08 FFFFFFFF 0000000000000000", "length beyond the input"),
        ("420020 01 00000008 4200040500000004 000000FE00000000", "field beyond its structure"),
        ("420020 01 00000000 420020 01 00000000", "two items"),
    ] {
        assert_eq!(reason(Item::decode(&bytes(encoded))), Some(Reason::InvalidArgument), "{fault}");
    }
}

#[test]
fn nesting_is_limited() {
    let nested = |depth| (0..depth).fold(Tag::DATA.with(true), |inner, _| Tag::KEY.with(vec![inner])).encode();
    assert_eq!([16, 17].map(|depth| Item::decode(&nested(depth)).is_ok()), [true, false]);
}

#[test]
fn only_the_expected_structure_has_a_length() {
    let length = |text: &str| structure_length(bytes(text).try_into().expect("a header"), Tag::REQUEST_MESSAGE);
    assert_eq!(["420078 01 00000120", "42007B 01 00000120", "420078 08 00000120"].map(length), [Some(288), None, None]);
}

#[test]
fn errors_name_the_field() {
    let item = Tag::REQUEST_PAYLOAD.with(vec![Tag::OBJECT_TYPE.with("text"), Tag(0x54_0001).with(1_i32)]);
    let message = |tag| item.required::<u32>(tag).expect_err("is refused").message;
    assert_eq!(message(Tag::OBJECT_TYPE), "the field `object type` has the wrong type");
    assert_eq!(message(Tag(0x54_0001)), "the field `0x540001` has the wrong type");
    assert_eq!(message(Tag::UNIQUE_IDENTIFIER), "the field `unique identifier` is missing");
}

#[test]
fn only_foreign_identifiers_depend_on_the_client() {
    let names = |identifier: &str| ["a", "b"].map(|name| key_name(&client(name), identifier).expect("is valid"));
    let own = new_identifier();
    assert_eq!(names(&own).map(|name| name.to_string()), [own.clone(), own]);
    let [of_a, of_b] = names("1");
    let [second, _] = names("2");
    assert!(of_a != of_b && of_a != second);
    // Stored keys have this name, so it must never change.
    assert_eq!(of_a.as_str(), "kmip-9cd95a3bb990ef815135d94e365df37b");
    let is_valid = |length| key_name(&client("a"), &"x".repeat(length)).is_ok();
    assert_eq!([0, KMIP_IDENTIFIER_BYTES_MAX, KMIP_IDENTIFIER_BYTES_MAX + 1].map(is_valid), [false, true, false]);
}

#[test]
fn only_aes_keys_are_generated() {
    let generate = |algorithm: u32, bits: i32| {
        KmipMaterial::generate(&[Attribute::new(ALGORITHM, algorithm), Attribute::new(LENGTH, bits)])
    };
    for (bits, length) in [(128, 16), (192, 24), (256, 32)] {
        let [first, second] =
            [(); 2].map(|()| generate(AES, bits).expect("generates").to_new_material().expect("locks"));
        assert_eq!((first.secret.expose().len(), first.origin), (length, Origin::Generated));
        assert_ne!(first.secret.expose(), second.secret.expose());
    }
    for refused in [generate(AES, 129), generate(AES, -128), generate(2, 192), KmipMaterial::generate(&[])] {
        assert_eq!(reason(refused), Some(Reason::InvalidArgument));
    }
}

#[test]
fn registered_objects_are_exported_unchanged() {
    for (registered, has_digest) in
        [(symmetric_key(&[7; 24]), true), (secret_data(b"p"), false), (secret_data(&[7; KMIP_SECRET_BYTES_MAX]), false)]
    {
        let material = KmipMaterial::decode(&registered, &[]).expect("is valid");
        let object = KmipObject::new(client("a"), "1".to_owned(), &material, Vec::new(), at(CREATED)).expect("creates");
        let new = material.to_new_material().expect("locks");
        let algorithm = material.object_type.algorithm();
        let exported = object.export(&unwrapped(algorithm, new.secret.expose())).expect("exports");
        assert_eq!((exported.encode(), new.origin), (registered, Origin::Registered));
        // A hash of a password would help to guess it.
        assert_eq!([object.find(DIGEST).is_some(), new.check_value(algorithm).is_some()], [has_digest; 2]);
    }
}

#[test]
fn other_keys_are_never_exported() {
    for algorithm in [Algorithm::Aes256Gcm, Algorithm::HmacSha256] {
        assert_eq!(reason(create(Vec::new()).export(&unwrapped(algorithm, &[7; 32]))), Some(Reason::WrongPurpose));
    }
}

#[test]
fn registration_checks_the_format_and_the_length() {
    let key = |block: Item| Tag::SYMMETRIC_KEY.with(vec![block]).encode();
    let aes = || vec![Tag::CRYPTOGRAPHIC_ALGORITHM.with(AES)];
    let wrapped = vec![Tag::KEY_WRAPPING_DATA.with(Vec::<Item>::new())];
    let without_algorithm = key(key_block(RAW, bytes(KEY), Vec::new()));
    assert_eq!(reason(KmipMaterial::decode(&without_algorithm, &[Attribute::new(ALGORITHM, AES)])), None);
    for (number, (object, expected)) in [
        (key(key_block(TRANSPARENT, vec![Tag::KEY.with(bytes(KEY))], aes())), None),
        (without_algorithm, Some(Reason::InvalidArgument)),
        (symmetric_key(&[7; 20]), Some(Reason::InvalidArgument)),
        (secret_data(b""), Some(Reason::InvalidArgument)),
        (secret_data(&[7; KMIP_SECRET_BYTES_MAX + 1]), Some(Reason::InvalidArgument)),
        (key(key_block(3, bytes(KEY), aes())), Some(Reason::Unimplemented)),
        (key(key_block(RAW, bytes(KEY), [aes(), wrapped].concat())), Some(Reason::Unimplemented)),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(reason(KmipMaterial::decode(&object, &[])), expected, "row {number}");
    }
}

#[test]
fn only_a_key_converts_to_the_transparent_format() {
    let [key, secret] = [symmetric_key(&[7; 16]), secret_data(&[7; 16])].map(|it| Item::decode(&it).expect("decodes"));
    let details = vec![Tag::CRYPTOGRAPHIC_ALGORITHM.with(AES), Tag::CRYPTOGRAPHIC_LENGTH.with(128_i32)];
    let expected = Tag::SYMMETRIC_KEY.with(vec![key_block(TRANSPARENT, vec![Tag::KEY.with(vec![7_u8; 16])], details)]);
    assert_eq!(super::convert_format(key.clone(), TRANSPARENT).map(|it| it.encode()), Some(expected.encode()));
    assert!(super::convert_format(key.clone(), RAW).is_some());
    assert!(super::convert_format(key, 3).is_none() && super::convert_format(secret, TRANSPARENT).is_none());
}

/// The rows are the transitions of §3.22. A revocation of a revoked object is accepted too.
#[test]
fn states_follow_the_specification() {
    let objects = in_each_state(Vec::new());
    assert_eq!(
        objects.each_ref().map(|object| object.state(at(CREATED))),
        [PreActive, Active, Deactivated, Compromised]
    );
    let codes = objects.each_ref().map(|object| instances(object, STATE));
    assert_eq!(codes, [1_u32, 2, 3, 4].map(|code| vec![Attribute::new(STATE, code)]));
    for (change, expected) in [
        (KmipChange::Activate, [Some(Active), None, None, None]),
        (revoke(SUPERSEDED), [Some(Deactivated), Some(Deactivated), Some(Deactivated), Some(Compromised)]),
        (revoke(KEY_COMPROMISE), [Some(Compromised); 4]),
        (KmipChange::Destroy, [Some(PreActive), None, Some(Deactivated), Some(Compromised)]),
    ] {
        let after = |object: &KmipObject| object.changed(&change, at(CREATED)).ok().map(|new| new.state(at(CREATED)));
        assert_eq!(objects.each_ref().map(after), expected, "{change:?}");
    }
}

#[test]
fn dates_advance_the_state_and_an_earlier_clock_does_not_undo_a_change() {
    let object = create(vec![date(ACTIVATION_DATE, 2_000), date(DEACTIVATION_DATE, 3_000)]);
    let states = [1_999, 2_000, 2_999, 3_000].map(|now| object.state(at(now)));
    assert_eq!(states, [PreActive, Active, Active, Deactivated]);
    let note = KmipChange::Add(Attribute::new(CONTACT_INFORMATION, "ops"));
    let changed = object.changed(&note, at(9_000)).expect("is accepted");
    assert_eq!(changed.state(at(2_500)), Active, "a change while the clocks are ahead does not deactivate it");
    assert_eq!(reason(object.changed(&KmipChange::Destroy, at(2_000))), Some(Reason::PreconditionFailed));
    let extension = KmipChange::Modify(date(DEACTIVATION_DATE, 9_000));
    assert_eq!([2_999, 3_000].map(|now| object.changed(&extension, at(now)).is_ok()), [true, false]);
    assert_eq!(
        in_each_state(Vec::new()).map(|object| object.state(at(1))),
        [PreActive, Active, Deactivated, Compromised]
    );
}

#[test]
fn revocation_records_its_dates_and_keeps_the_first_reason() {
    let [.., deactivated, _] = in_each_state(Vec::new());
    let repeated = deactivated.changed(&revoke(1), at(2_000)).expect("is accepted");
    assert_eq!(repeated.find(REVOCATION_REASON), deactivated.find(REVOCATION_REASON));
    assert_eq!(repeated.date(DEACTIVATION_DATE), Some(CREATED));
    let compromised = deactivated.changed(&revoke(KEY_COMPROMISE), at(2_000)).expect("is accepted");
    let dates = [COMPROMISE_OCCURRENCE_DATE, COMPROMISE_DATE, LAST_CHANGE_DATE].map(|name| compromised.date(name));
    assert_eq!(dates, [Some(CREATED), Some(2_000), Some(2_000)]);
    let repeated = compromised.changed(&revoke(KEY_COMPROMISE), at(3_000)).expect("is accepted");
    assert_eq!(repeated.date(COMPROMISE_DATE), Some(2_000));
    assert_eq!(reason(deactivated.changed(&KmipChange::Revoke(Vec::new()), at(2_000))), Some(Reason::InvalidArgument));
}

#[test]
fn creation_refuses_what_the_cluster_sets_or_cannot_enforce() {
    for (attribute, expected) in [
        // These repeat what the object has anyway.
        (Attribute::new(LENGTH, 128_i32), None),
        (Attribute::new(EXTRACTABLE, true), None),
        (Attribute::new("x-Product", vec![1_u8]), None),
        (Attribute::new(LENGTH, 256_i32), Some(Reason::WrongPurpose)),
        (Attribute::new(STATE, 2_u32), Some(Reason::PreconditionFailed)),
        (Attribute::new(UNIQUE_IDENTIFIER, "other"), Some(Reason::PreconditionFailed)),
        (Attribute::new(EXTRACTABLE, false), Some(Reason::Unimplemented)),
        (Attribute::new(SENSITIVE, true), Some(Reason::Unimplemented)),
        (Attribute::new("Usage Limits", Vec::<Item>::new()), Some(Reason::Unimplemented)),
        (Attribute::new(OBJECT_GROUP, 1_i32), Some(Reason::InvalidArgument)),
        (Attribute::new("y-Vendor", "a"), Some(Reason::InvalidArgument)),
    ] {
        assert_eq!(reason(try_create(vec![attribute.clone()])), expected, "{}", attribute.name);
    }
}

#[test]
fn state_decides_which_attributes_can_change() {
    let mask = Attribute::new(USAGE_MASK, 12_i32);
    let contact = Attribute::new(CONTACT_INFORMATION, "ops");
    let start = date(ACTIVATION_DATE, 9_000);
    let stop = date(PROTECT_STOP_DATE, 9_000);
    let objects = in_each_state(vec![mask.clone(), contact.clone(), start.clone(), stop.clone()]);
    for (change, expected) in [
        (KmipChange::Modify(date(INITIAL_DATE, 1)), [false; 4]),
        (KmipChange::Modify(mask), [false; 4]),
        (KmipChange::Modify(start), [true, false, false, false]),
        (KmipChange::Modify(stop.clone()), [true, true, false, false]),
        (KmipChange::Add(date(PROCESS_START_DATE, 9_000)), [true, false, false, false]),
        (KmipChange::Delete(stop), [false; 4]),
        (KmipChange::Add(contact.clone()), [false; 4]),
        (KmipChange::Modify(contact.clone()), [true; 4]),
        (KmipChange::Delete(contact), [true; 4]),
        (KmipChange::Add(name("n")), [true; 4]),
    ] {
        assert_eq!(
            objects.each_ref().map(|object| object.changed(&change, at(CREATED)).is_ok()),
            expected,
            "{change:?}"
        );
    }
}

#[test]
fn instances_keep_their_index() {
    let mut object = create(vec![name("a"), indexed(name("b"), 7)]);
    for step in [KmipChange::Delete(name("a")), KmipChange::Add(name("c")), KmipChange::Modify(indexed(name("d"), 1))] {
        object = change(&object, &step);
    }
    assert_eq!(instances(&object, NAME), [indexed(name("d"), 1), indexed(name("c"), 2)]);
    for missing in [KmipChange::Modify(name("e")), KmipChange::Delete(name("a"))] {
        assert_eq!(reason(object.changed(&missing, at(CREATED))), Some(Reason::NotFound));
    }
}

#[test]
fn largest_attribute_still_decodes_with_an_index() {
    let with_name = |name: &str| Attribute::new(name, vec![7_u8; KMIP_ATTRIBUTE_BYTES_MAX - 16]);
    let largest = indexed(with_name("x-123456"), 1);
    assert_eq!(Attribute::decode(&largest.to_item().encode()), Ok(largest));
    assert_eq!(reason(Attribute::decode(&with_name("x-1234567").to_item().encode())), Some(Reason::LimitExceeded));
    let without_text = Attribute::new(NAME, vec![Tag::NAME_TYPE.with(1_u32)]);
    assert_eq!(reason(Attribute::decode(&without_text.to_item().encode())), Some(Reason::InvalidArgument));
}

#[test]
fn full_object_can_still_be_activated_and_revoked() {
    let room = KMIP_ATTRIBUTES_MAX - create(Vec::new()).stored_attributes().len();
    let small = |count: usize| (0..count).map(|number| Attribute::new(&format!("x-{number}"), true)).collect();
    assert_eq!(reason(try_create(small(room + 1))), Some(Reason::LimitExceeded));
    let [full, .., compromised] = in_each_state(small(room));
    assert_eq!(compromised.state(at(CREATED)), Compromised);
    assert_eq!(reason(full.changed(&KmipChange::Add(name("n")), at(CREATED))), Some(Reason::LimitExceeded));

    let large = |name: &str| Attribute::new(name, vec![7_u8; 2_000]);
    let object = create(vec![large("x-a"), large("x-b"), large("x-c"), Attribute::new("x-d", true)]);
    for step in [KmipChange::Add(large("x-e")), KmipChange::Modify(large("x-d"))] {
        assert_eq!(reason(object.changed(&step, at(CREATED))), Some(Reason::LimitExceeded));
    }
}

#[test]
fn older_versions_get_only_what_they_define() {
    let object = create(Vec::new());
    let fields = |name: &str, minor| {
        let attribute = instances(&object, name).pop()?.in_version(minor)?;
        Some(attribute.item().fields().len())
    };
    assert_eq!([0, 1].map(|minor| fields(DIGEST, minor)), [Some(2), Some(3)]);
    assert_eq!([3, 4].map(|minor| fields(SENSITIVE, minor)), [None, Some(0)]);
}

#[test]
fn import_keeps_the_state_and_attributes_of_the_other_server() {
    let import = |object: &[u8], attributes| {
        let material = KmipMaterial::decode(object, &[]).expect("is valid");
        KmipObject::import(client("a"), "17".to_owned(), &material, attributes, at(CREATED))
    };
    let digest = create(Vec::new()).find(DIGEST).expect("has a digest").clone();
    let state = Attribute::new(STATE, 3_u32);
    let vendor = Attribute::new("y-Vendor", "a");
    let kept = vec![state, date(INITIAL_DATE, 5), vendor, name("a"), indexed(name("b"), 1)];
    let dropped = vec![digest, Attribute::new(UNIQUE_IDENTIFIER, "18"), Attribute::new(SENSITIVE, false)];
    let object = import(&secret_data(b"password"), [kept.clone(), dropped].concat()).expect("imports");
    let all: Vec<Attribute> = object.attributes(at(CREATED)).collect();
    assert!(object.is_imported && kept.iter().all(|attribute| all.contains(attribute)), "{all:?}");
    assert_eq!(instances(&object, UNIQUE_IDENTIFIER), [Attribute::new(UNIQUE_IDENTIFIER, "17")]);
    assert_eq!([DIGEST, SENSITIVE, INITIAL_DATE].map(|name| instances(&object, name).len()), [0, 1, 1]);

    let key = symmetric_key(&bytes(KEY));
    let active = import(&key, vec![Attribute::new(STATE, 2_u32)]).expect("imports");
    assert_eq!(rekey(&active, Vec::new(), None).state(at(2_000)), Active);
    assert_eq!(reason(import(&key, vec![Attribute::new(STATE, 5_u32)])), Some(Reason::InvalidArgument));
    assert_eq!(reason(import(&key, vec![Attribute::new(SENSITIVE, true)])), Some(Reason::Unimplemented));
}

fn rekey(old: &KmipObject, requested: Vec<Attribute>, offset: Option<u32>) -> KmipObject {
    let attributes = old.replacement_attributes(requested, offset, at(2_000));
    let material = KmipMaterial::generate(&attributes).expect("inherits the algorithm");
    KmipObject::new(client("a"), "new".to_owned(), &material, attributes, at(2_000)).expect("creates")
}

#[test]
fn replacement_takes_the_names_and_links_both_keys() {
    let mut old = create_active(vec![name("n"), Attribute::new("x-a", true), Attribute::new(USAGE_MASK, 12_i32)]);
    let new = rekey(&old, vec![Attribute::new(USAGE_MASK, 4_i32)], None);
    old.replace_with(&new, at(2_000)).expect("has room");
    assert_eq!((old.names().count(), new.names().collect::<Vec<_>>()), (0, vec!["n".to_owned()]));
    assert_eq!((new.find("x-a"), new.find(LENGTH)), (old.find("x-a"), old.find(LENGTH)));
    assert_ne!(new.find(DIGEST), old.find(DIGEST));
    assert_eq!(instances(&new, USAGE_MASK), [Attribute::new(USAGE_MASK, 4_i32)]);
    assert_eq!((new.state(at(2_000)), new.date(INITIAL_DATE)), (Active, Some(2_000)));
    let link = |kind: u32, to: &str| {
        vec![Attribute::new(LINK, vec![Tag::LINK_TYPE.with(kind), Tag::LINKED_OBJECT_IDENTIFIER.with(to)])]
    };
    assert_eq!([instances(&old, LINK), instances(&new, LINK)], [link(0x106, "new"), link(0x107, "old")]);
    assert_eq!(instances(&rekey(&new, Vec::new(), None), LINK), link(0x107, "new"), "links do not pile up");
}

#[test]
fn offset_moves_the_dates_of_a_replacement() {
    let old = create_active(vec![date(PROTECT_STOP_DATE, 5_000), date(DEACTIVATION_DATE, 6_000)]);
    let dates = |offset| {
        let new = rekey(&old, Vec::new(), offset);
        ([ACTIVATION_DATE, PROTECT_STOP_DATE, DEACTIVATION_DATE].map(|name| new.date(name)), new.state(at(2_000)))
    };
    assert_eq!(dates(None), ([CREATED, 5_000, 6_000].map(Some), Active));
    assert_eq!(dates(Some(500)), ([2_500, 6_500, 7_500].map(Some), PreActive));
}

#[test]
fn replacement_of_a_revoked_key_is_active() {
    let [.., deactivated, compromised] = in_each_state(Vec::new());
    for old in [deactivated, compromised] {
        let new = rekey(&old, Vec::new(), None);
        assert_eq!((new.state(at(2_000)), new.find(REVOCATION_REASON)), (Active, None));
    }
}

#[test]
fn locate_matches_by_the_rules_of_the_specification_and_the_index_finds_each_match() {
    let application = Tag(0x42_0003).with("ssl");
    let data = Tag(0x42_0002).with("example.org");
    let information = |fields: &[Item]| Attribute::new(APPLICATION_INFORMATION, fields.to_vec());
    let whole = information(&[application.clone(), data]);
    let group = |text: &str| Attribute::new(OBJECT_GROUP, text);
    let mask = |bits: i32| Attribute::new(USAGE_MASK, bits);
    let object = create_active(vec![name("a"), name("b"), group("g"), mask(12), whole.clone()]);
    let namespace = NamespaceName::default_namespace();
    let terms: Vec<_> = object.search_terms(&namespace).collect();
    for (criteria, expected) in [
        (Vec::new(), true),
        (vec![name("b"), name("a")], true),
        (vec![Attribute::new(NAME, vec![Tag::NAME_VALUE.with("a")])], true),
        (vec![Attribute::new(NAME, vec![Tag::NAME_VALUE.with("a"), Tag::NAME_TYPE.with(2_u32)])], true),
        (vec![name("a"), group("other")], false),
        (vec![group("g"), Attribute::new(OBJECT_TYPE, 2_u32)], true),
        (vec![Attribute::new(OBJECT_TYPE, 7_u32)], false),
        (vec![Attribute::new(UNIQUE_IDENTIFIER, "old")], true),
        (vec![whole], true),
        (vec![information(&[application])], true),
        (vec![information(&[])], true),
        (vec![mask(4)], true),
        (vec![mask(5)], false),
        (vec![Attribute::new(LENGTH, 0_i32)], false),
        (vec![Attribute::new(STATE, 2_u32)], true),
        (vec![Attribute::new(STATE, 1_u32)], false),
        (vec![date(INITIAL_DATE, CREATED)], true),
        (vec![date(INITIAL_DATE, CREATED - 1)], false),
        (vec![date(INITIAL_DATE, CREATED + 1), date(INITIAL_DATE, CREATED)], true),
        (vec![date(INITIAL_DATE, 1), date(INITIAL_DATE, CREATED - 1)], false),
        (vec![date(DEACTIVATION_DATE, 1), date(DEACTIVATION_DATE, 9_000)], false),
        (vec![Attribute::new("x-missing", true)], false),
    ] {
        assert_eq!(object.matches(&criteria, at(CREATED)), expected, "{criteria:?}");
        assert!(!expected || terms.contains(&search_term(&namespace, &client("a"), &criteria)), "{criteria:?}");
    }
    let other = NamespaceName::parse("other").expect("valid name");
    for (namespace, owner, criteria) in
        [(&namespace, "b", Vec::new()), (&other, "a", Vec::new()), (&namespace, "a", vec![group("g"), name("c")])]
    {
        assert!(!terms.contains(&search_term(namespace, &client(owner), &criteria)), "{namespace} {owner}");
    }
}

#[test]
fn ciphers_round_trip_and_cbc_matches_the_published_vector() {
    let object = create_active(Vec::new());
    let material = unwrapped(Algorithm::KmipAes, &bytes(KEY));
    let cipher = |mode, padding, associated_data: &'static [u8]| {
        Cipher::new(&object, &material, &parameters(mode, padding, Vec::new()).encode(), associated_data)
            .expect("is supported")
    };
    let block = bytes("6bc1bee22e409f96e93d7e117393172a");
    let iv = bytes("000102030405060708090a0b0c0d0e0f");
    let encrypted = cipher(CBC, NO_PADDING, b"").encrypt(block.clone(), iv, at(CREATED)).expect("encrypts");
    assert_eq!(encrypted.data, bytes("7649abac8119b246cee98e9b12e9197d"));

    for (cipher, lengths) in [
        (cipher(CBC, NO_PADDING, b""), [16, 16, 0]),
        (cipher(CBC, PKCS5, b""), [32, 16, 0]),
        (cipher(GCM, NO_PADDING, b"a"), [16, 12, 16]),
    ] {
        let [first, second] =
            [(); 2].map(|()| cipher.encrypt(block.clone(), Vec::new(), at(CREATED)).expect("encrypts"));
        assert_eq!([first.data.len(), first.iv.len(), first.tag.len()], lengths);
        assert_ne!(first.iv, second.iv);
        assert_eq!(cipher.decrypt(first, at(CREATED)), Ok(block.clone()));
    }

    let gcm = cipher(GCM, NO_PADDING, b"a");
    let encrypt = || gcm.encrypt(block.clone(), Vec::new(), at(CREATED)).expect("encrypts");
    let mut truncated = encrypt();
    truncated.tag.truncate(12);
    for refused in [gcm.decrypt(truncated, at(CREATED)), cipher(GCM, NO_PADDING, b"b").decrypt(encrypt(), at(CREATED))]
    {
        assert_eq!(reason(refused), Some(Reason::InvalidCiphertext));
    }
}

#[test]
fn parameters_that_we_would_not_honor_are_refused() {
    let object = create_active(Vec::new());
    let material = unwrapped(Algorithm::KmipAes, &bytes(KEY));
    let unsupported = Some(Reason::Unimplemented);
    let invalid = Some(Reason::InvalidArgument);
    // The parameters, the lengths of the additional data, the IV and the data, and the result.
    for (number, (parameters, [associated, iv, data], expected)) in [
        (
            parameters(GCM, NO_PADDING, vec![Tag::IV_LENGTH.with(96_i32), Tag::TAG_LENGTH.with(16_i32)]),
            [1, 12, 1],
            None,
        ),
        (parameters(ECB, NO_PADDING, Vec::new()), [0, 0, 16], unsupported),
        (parameters(GCM, PKCS5, Vec::new()), [0, 0, 16], unsupported),
        (parameters(GCM, NO_PADDING, vec![Tag::TAG_LENGTH.with(4_i32)]), [0, 0, 16], unsupported),
        (parameters(GCM, NO_PADDING, vec![Tag::IV_LENGTH.with(128_i32)]), [0, 0, 16], unsupported),
        (parameters(CBC, PKCS5, vec![Tag::CRYPTOGRAPHIC_ALGORITHM.with(2_u32)]), [0, 0, 16], unsupported),
        (parameters(CBC, PKCS5, Vec::new()), [1, 0, 16], invalid),
        (parameters(CBC, PKCS5, Vec::new()), [0, 12, 16], invalid),
        (parameters(CBC, NO_PADDING, Vec::new()), [0, 16, 15], invalid),
        (parameters(CBC, PKCS5, vec![Tag::RANDOM_IV.with(true)]), [0, 16, 16], invalid),
    ]
    .into_iter()
    .enumerate()
    {
        let associated_data = vec![0; associated];
        let result = Cipher::new(&object, &material, &parameters.encode(), &associated_data)
            .and_then(|cipher| cipher.encrypt(vec![0; data], vec![0; iv], at(CREATED)));
        assert_eq!(reason(result), expected, "row {number}");
    }

    let stored = Attribute::new(PARAMETERS, parameters(CBC, PKCS5, Vec::new()).fields().to_vec());
    let with_parameters = create_active(vec![stored]);
    let secret = unwrapped(Algorithm::KmipSecretData, &bytes(KEY));
    assert_eq!(reason(Cipher::new(&with_parameters, &material, &[], &[])), None);
    assert_eq!(reason(Cipher::new(&object, &material, &[], &[])), invalid);
    assert_eq!(reason(Cipher::new(&with_parameters, &secret, &[], &[])), Some(Reason::WrongPurpose));
}

#[test]
fn state_dates_and_usage_mask_decide_what_a_key_may_do() {
    let material = unwrapped(Algorithm::KmipAes, &bytes(KEY));
    let may_encrypt_and_decrypt = |object: KmipObject| {
        let cbc = parameters(CBC, NO_PADDING, Vec::new()).encode();
        let cipher = Cipher::new(&object, &material, &cbc, &[]).expect("is supported");
        let ciphertext = CipherText { data: vec![0; 16], iv: vec![0; 16], tag: Vec::new() };
        (cipher.encrypt(vec![0; 16], Vec::new(), at(CREATED)).is_ok(), cipher.decrypt(ciphertext, at(CREATED)).is_ok())
    };
    let by_state = in_each_state(Vec::new()).map(may_encrypt_and_decrypt);
    assert_eq!(by_state, [(false, false), (true, true), (false, true), (false, true)]);
    for (attribute, expected) in [
        (Attribute::new(USAGE_MASK, 4_i32), (true, false)),
        (Attribute::new(USAGE_MASK, 8_i32), (false, true)),
        (date(PROTECT_STOP_DATE, CREATED), (false, true)),
        (date(PROTECT_STOP_DATE, CREATED + 1), (true, true)),
        (date(PROCESS_START_DATE, CREATED), (true, true)),
        (date(PROCESS_START_DATE, CREATED + 1), (true, false)),
    ] {
        assert_eq!(may_encrypt_and_decrypt(create_active(vec![attribute.clone()])), expected, "{attribute:?}");
    }
}
