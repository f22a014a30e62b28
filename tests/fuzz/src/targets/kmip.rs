//! Fuzz targets for KMIP: the TTLV encoding, and objects that are built from a client's attributes.

use ::kms::kmip::ttlv::{Item, Value};
use ::kms::kmip::{Attribute, Cipher, KmipChange, KmipMaterial, KmipObject, KmipState, Tag, attribute, search_term};
use ::kms::{Algorithm, KeyMaterial};
use ::types::limits::KMIP_ATTRIBUTES_MAX;
use ::types::{KeyId, NamespaceName, Principal, Time};

use crate::Target;

/// Any message.
pub(super) const TTLV: Target = Target::new("kms-kmip-ttlv", ttlv, || {
    let numbers = [Value::LongInteger(-1), Value::BigInteger(vec![0xff; 8]), Value::Interval(1), Value::Boolean(true)];
    let nested = (0..15).fold(Tag::DATA.with(Vec::<Item>::new()), |inner, _| Tag::KEY.with(vec![inner]));
    let numbers = Tag::REQUEST_MESSAGE.with(Vec::from(numbers.map(|value| Tag::DATA.with(value))));
    [numbers, nested].into_iter().chain(payloads()).map(|item| item.encode()).collect()
});

/// A structure with an object, and attributes that describe it, change it and search for it.
pub(super) const OBJECT: Target =
    Target::new("kms-kmip-object", object, || payloads().iter().map(Item::encode).collect()).tokens(&[
        b"State",
        b"Digest",
        b"Link",
        b"Sensitive",
        b"Initial Date",
        b"Process Start Date",
        b"Unique Identifier",
        b"Alternative Name",
        b"\x7f\xff\xff\xff\xff\xff\xff\xff",
        b"\x80\0\0\0\0\0\0\0",
    ]);

const NOW: Time = Time(1_795_305_600_000);

/// Returns an object for the seeds of other targets. It is the same in every run.
pub(super) fn sample_object() -> KmipObject {
    let [payload, _] = payloads();
    let (material, attributes) = parse(&payload).unwrap();
    KmipObject::new(owner(), "1".to_owned(), &material, attributes, NOW).unwrap()
}

fn owner() -> Principal {
    Principal::parse("spiffe://example.org/ns/default/db").unwrap()
}

/// Returns a symmetric key and secret data, each followed by attributes.
fn payloads() -> [Item; 2] {
    let block = Tag::KEY_BLOCK.with(vec![
        Tag::KEY_FORMAT_TYPE.with(1_u32),
        Tag::KEY_VALUE.with(vec![Tag::KEY_MATERIAL.with(vec![7_u8; 32])]),
        Tag::CRYPTOGRAPHIC_ALGORITHM.with(3_u32),
    ]);
    let attributes = [
        Attribute::new(attribute::NAME, vec![Tag::NAME_VALUE.with("disk"), Tag::NAME_TYPE.with(1_u32)]),
        Attribute::new(attribute::OBJECT_GROUP, "g"),
        Attribute::new(attribute::USAGE_MASK, 12_i32),
        Attribute::new(attribute::ACTIVATION_DATE, 1_i64),
        Attribute::new(attribute::DEACTIVATION_DATE, i64::MAX),
        Attribute::new(attribute::PARAMETERS, vec![Tag::BLOCK_CIPHER_MODE.with(9_u32)]),
        Attribute::new("x-a", true),
    ];
    let secret = Tag::SECRET_DATA.with(vec![Tag::SECRET_DATA_TYPE.with(1_u32), block.clone()]);
    [Tag::SYMMETRIC_KEY.with(vec![block]), secret].map(|object| {
        let fields = [object].into_iter().chain(attributes.iter().map(Attribute::to_item));
        Tag::REQUEST_PAYLOAD.with(fields.collect::<Vec<_>>())
    })
}

/// Only padding and the value of a Boolean can differ when an item is encoded again.
fn ttlv(input: &[u8]) {
    let Ok(item) = Item::decode(input) else { return };
    let encoded = item.encode();
    assert!(encoded.len() == input.len() && Item::decode(&encoded) == Ok(item));
}

fn parse(payload: &Item) -> Option<(KmipMaterial, Vec<Attribute>)> {
    let (object, attributes) = payload.fields().split_first()?;
    let attributes = attributes.iter().take(KMIP_ATTRIBUTES_MAX).map(|item| Attribute::decode(&item.encode()).ok());
    let attributes: Vec<Attribute> = attributes.collect::<Option<_>>()?;
    Some((KmipMaterial::decode(&object.encode(), &attributes).ok()?, attributes))
}

fn object(input: &[u8]) {
    let Some((material, attributes)) = Item::decode(input).ok().as_ref().and_then(parse) else { return };
    let created = KmipObject::new(owner(), "1".to_owned(), &material, attributes.clone(), NOW);
    let imported = KmipObject::import(owner(), "1".to_owned(), &material, attributes.clone(), NOW);
    let key = KeyMaterial::new(KeyId([1; 16]), 1, Algorithm::KmipAes, &[7; 32]).unwrap();
    for object in [created, imported].into_iter().flatten() {
        check(&object);
        if let Ok(cipher) = Cipher::new(&object, &key, &[], &[])
            && let Ok(ciphertext) = cipher.encrypt(vec![1; 16], Vec::new(), NOW)
            && let Ok(plaintext) = cipher.decrypt(ciphertext, NOW)
        {
            assert_eq!(plaintext, [1; 16]);
        }
        let _ = object.matches(&attributes, NOW);
        let _ = object.replacement_attributes(Vec::new(), Some(u32::MAX), NOW);
        for attribute in &attributes {
            for change in [KmipChange::Add, KmipChange::Modify, KmipChange::Delete] {
                object.changed(&change(attribute.clone()), NOW).iter().for_each(check);
            }
        }
        // No attribute can keep an object in service.
        let reason = Attribute::new(attribute::REVOCATION_REASON, vec![Tag::REVOCATION_REASON_CODE.with(2_u32)]);
        let revoked = object.changed(&KmipChange::Revoke(vec![reason]), NOW).unwrap();
        assert_eq!(revoked.changed(&KmipChange::Destroy, NOW).unwrap().state(NOW), KmipState::Compromised);
    }
}

/// The object keeps its identifier and has one state. Each attribute can be read back, and finds the object.
fn check(object: &KmipObject) {
    let namespace = NamespaceName::default_namespace();
    let terms: Vec<_> = object.search_terms(&namespace).collect();
    let instances = |name: &str| object.attributes(NOW).filter(|attribute| attribute.name == name).collect::<Vec<_>>();
    assert_eq!(instances(attribute::UNIQUE_IDENTIFIER), [Attribute::new(attribute::UNIQUE_IDENTIFIER, "1")]);
    assert_eq!(instances(attribute::STATE).len(), 1);
    for attribute in object.attributes(NOW) {
        assert_eq!(Attribute::decode(&attribute.to_item().encode()).as_ref(), Ok(&attribute));
        let criteria = [attribute];
        assert!(object.matches(&criteria, NOW) && terms.contains(&search_term(&namespace, &object.owner, &criteria)));
    }
}
