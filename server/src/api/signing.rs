//! The part of `CryptoService` that makes and checks signatures and MACs, and decrypts what was encrypted to a public key; one item or many.

use ::kms::{Key, KeyMaterial, KeyVersion, SignatureFormat, ToSign};
use audit::{BatchItem, Detail};
use chancery_client::checksums::Checksummed;
use crypto::SecretBytes;
use proto::kms::v1 as wire;
use types::{Action, KeyId, KeyName, NamespaceName, Reason, Refusal};

use super::items::{All, Done, Each, StandIns, batch, check_batch, each, intact, pseudonym};
use super::keys::find;
use super::material::{Materials, is_behind, refused, usable, wanted};
use super::spending::{Spending, check_allowed, spend_each};
use crate::core::StateView;
use crate::request::authn::Caller;
use crate::request::query::{Desk, Query};
use crate::request::target::Target;
use crate::usage;
use crate::wire::kms;

/// What is to be signed, as the wire has it.
enum Input {
    Message(SecretBytes),
    Digest(Vec<u8>),
}

impl Input {
    /// An empty message is one, an empty digest is none: `kms` refuses it.
    fn of(message: Vec<u8>, digest: Option<Vec<u8>>) -> Result<Self, Refusal> {
        match digest {
            None => Ok(Self::Message(SecretBytes::from_vec(message))),
            Some(digest) if message.is_empty() => Ok(Self::Digest(digest)),
            Some(_) => Err(Refusal::new(
                Reason::InvalidArgument,
                "both `message` and `digest` are given: one of them is signed",
            )),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Message(message) => message.expose().len(),
            Self::Digest(digest) => digest.len(),
        }
    }

    fn as_signed(&self) -> ToSign<'_> {
        match self {
            Self::Message(message) => ToSign::Message(message.expose()),
            Self::Digest(digest) => ToSign::Digest(digest),
        }
    }

    /// A stand-in for the record: equal for what is equal and signed with the same key, so that whoever may use another key cannot
    /// try what it was.
    fn stand_in(&self, desk: &Desk<'_>, key: KeyId) -> Result<[u8; 32], Refusal> {
        let (kind, bytes): (&[u8], _) = match self {
            Self::Message(message) => (b"message", message.expose()),
            Self::Digest(digest) => (b"digest", digest),
        };
        stand_in(desk, key, kind, bytes)
    }
}

fn stand_in(desk: &Desk<'_>, key: KeyId, kind: &[u8], bytes: &[u8]) -> Result<[u8; 32], Refusal> {
    pseudonym(desk, &[&key.0, kind, b":", bytes])
}

/// The version that is asked for, zero for the primary one, is there.
pub(super) fn check_version(
    desk: &Desk<'_>,
    (ns, key): (&NamespaceName, &KeyName),
    number: u32,
) -> Result<(), Refusal> {
    let id = find(&desk.state, ns, key)?.id;
    match desk.state.key_version(&id, number) {
        None if number != 0 => Err(Refusal::not_found("key version", &number)),
        _ => Ok(()),
    }
}

/// The version that made it: which one did is part of knowing it.
fn version_given(desk: &Desk<'_>, key: (&NamespaceName, &KeyName), version: u32) -> Result<u32, Refusal> {
    if version == 0 {
        let text = "`version` is missing: give the one that was told when it was made";
        return Err(Refusal::new(Reason::InvalidArgument, text));
    }
    check_version(desk, key, version).map(|()| version)
}

/// A key, alias or version that was made a moment ago on another node.
pub(super) fn lacks(state: &StateView, full_name: &str, versions: impl IntoIterator<Item = u32>) -> bool {
    let Ok(target) = Target::named_key(state, full_name) else { return false };
    let key = target.key().ok().and_then(|(ns, key)| state.key(&ns, &key));
    let lacks = |id, version| version != 0 && is_behind(state.key_version(id, version));
    key.is_none_or(|key| versions.into_iter().any(|version| lacks(&key.id, version)))
}

/// Uses versions of a key, each on its items. RSA takes milliseconds, for which the tasks of other calls do not wait, and of which only so many are
/// done at once; a batch waits for its turn with each item. What was taken back meanwhile is not handed out.
pub(super) async fn use_each<I: Send + 'static, T: Send + 'static>(
    desk: &Desk<'_>,
    action: Action,
    (ns, key): (&NamespaceName, &KeyName),
    items: Each<(u32, I)>,
    work: fn(&KeyMaterial, I) -> Result<T, Refusal>,
) -> Result<Each<(u32, T)>, Refusal> {
    let found = find(&desk.state, ns, key)?;
    let (algorithm, limits) = (found.algorithm, found.usage_revision);
    let mut materials = Materials::new(desk, (ns, key));
    let opens = matches!(action, Action::AsymmetricDecrypt | Action::BatchAsymmetricDecrypt);
    // What takes long to make takes long to use.
    if !algorithm.is_slow_to_make() {
        let work = |(version, item): (u32, I)| Ok((version, work(&*materials.of(version)?, item)?));
        return Ok(each(items, work).await);
    }
    let in_turns = async {
        let mut done = Vec::with_capacity(items.len());
        for item in items {
            done.push(match item {
                Ok((version, item)) => in_turn(desk, &mut materials, opens, (version, item), work).await,
                Err(refusal) => Err(refusal),
            });
        }
        done
    };
    let done = tokio::select! {
        done = in_turns => done,
        () = desk.core.stop.cancelled() => return Err(Refusal::new(Reason::Sealed, "the node was sealed meanwhile")),
    };
    let now = Desk { state: desk.core.state(), ..*desk };
    check_allowed(&now, action, desk.target, (ns, key))?;
    let still = |(version, done): (u32, T)| wanted(&now, ns, key, version).map(|_| (version, done));
    let done: Each<_> = done.into_iter().map(|item| item.and_then(still)).collect();
    if done.iter().any(Result::is_ok) && find(&now.state, ns, key)?.usage_revision != limits {
        // It may have been counted under a ceiling that does not hold any more, or not at all.
        return Err(usage::changed());
    }
    Ok(done)
}

/// One item, when it is its turn.
async fn in_turn<I: Send + 'static, T: Send + 'static>(
    desk: &Desk<'_>,
    materials: &mut Materials<'_>,
    opens: bool,
    (version, item): (u32, I),
    work: fn(&KeyMaterial, I) -> Result<T, Refusal>,
) -> Result<(u32, T), Refusal> {
    let turn = desk.core.keyring.turn().await?;
    let usable = materials.of(version);
    // Whether something was encrypted to a version that nobody may use, only opening it tells. That takes as long either way. Nothing is ever made
    // with such a version.
    let witness = usable.as_ref().err().filter(|_| opens).and_then(|refusal| materials.witness(version, refusal));
    let material = match witness {
        Some(witness) => witness,
        None => usable.clone()?,
    };
    let working = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work(&material, item)
    });
    let done = working.await.map_err(|_| Refusal::new(Reason::Internal, "the key could not be used"))?;
    if usable.is_err() && done.is_ok() {
        materials.note(version);
    }
    usable?;
    Ok((version, done?))
}

fn signature_format(number: i32) -> Result<SignatureFormat, Refusal> {
    match wire::SignatureFormat::try_from(number) {
        Ok(wire::SignatureFormat::Unspecified) => Ok(SignatureFormat::Default),
        Ok(wire::SignatureFormat::Der) => Ok(SignatureFormat::Der),
        Ok(wire::SignatureFormat::Raw) => Ok(SignatureFormat::Raw),
        Err(_) => {
            Err(Refusal::new(Reason::InvalidArgument, format!("unknown `signature_format` {number}; use DER or RAW")))
        }
    }
}

/// The version that a call names; zero is none.
fn named(version: u32) -> Option<u32> {
    (version != 0).then_some(version)
}

/// What the record says of an item.
const fn record(version: u32, stand_in: Option<[u8; 32]>) -> BatchItem {
    BatchItem { version, source_version: None, stand_in, source_stand_in: None }
}

fn told<A>(each: Each<Done<A>>) -> All<A> {
    All { each, shared: Detail::new(), stand_ins: StandIns::MESSAGES }
}

async fn sign(
    desk: &Desk<'_>,
    action: Action,
    version: u32,
    items: Each<wire::SignItem>,
) -> Result<All<wire::SignResponse>, Refusal> {
    let (ns, key) = desk.target.key()?;
    check_version(desk, (&ns, &key), version)?;
    let row = find(&desk.state, &ns, &key)?;
    let (algorithm, id) = (row.algorithm, row.id);
    // What is refused is not counted; what a key is not for, `kms` refuses.
    let check = |item: wire::SignItem| {
        let input = Input::of(item.message, item.digest)?;
        ::kms::check_to_sign(algorithm, input.as_signed())?;
        let format = signature_format(item.signature_format)?;
        format.check(algorithm)?;
        Ok((input.stand_in(desk, id)?, input, format))
    };
    let items = each(items, check).await;
    let spending = Spending { action, target: desk.target, key: (&ns, &key), version: named(version) };
    let (now, items) = spend_each(desk, spending, items, |(_, input, _)| input.len()).await?;
    let work = |material: &KeyMaterial, (signed, input, format): ([u8; 32], Input, SignatureFormat)| {
        Ok((signed, format.encode(material.algorithm(), ::kms::sign(material, input.as_signed())?)?))
    };
    let signatures = use_each(&now, action, (&ns, &key), items, work).await?;
    let (key, algorithm) = (kms::key_name(&ns, &key), kms::wire_algorithm(algorithm).into());
    let answer = |(version, (signed, signature))| Done {
        answer: wire::SignResponse { signature, version, algorithm, key: key.clone(), signature_crc32c: None },
        record: record(version, Some(signed)),
    };
    Ok(told(signatures.into_iter().map(|item| item.map(answer)).collect()))
}

async fn verify(desk: &Desk<'_>, items: Each<wire::VerifyItem>) -> Result<All<wire::VerifyResponse>, Refusal> {
    let (ns, key) = desk.target.key()?;
    let work = |item: wire::VerifyItem| {
        let version = version_given(desk, (&ns, &key), item.version)?;
        let input = Input::of(item.message, item.digest)?;
        let format = signature_format(item.signature_format)?;
        let check = |(key, row): (&Key, &KeyVersion)| {
            ::kms::verify(
                key.algorithm,
                &row.public,
                input.as_signed(),
                &format.decode(key.algorithm, &item.signature)?,
            )
        };
        let (key, row) = usable(desk, &ns, &key, version).inspect_err(|refusal| {
            if refused(desk, (&ns, &key), version, refusal).is_some_and(|version| check(version).is_ok()) {
                desk.needs.note((&ns, &key), version, 1);
            }
        })?;
        let signed = input.stand_in(desk, key.id)?;
        check((key, row))?;
        let answer = wire::VerifyResponse { algorithm: kms::wire_algorithm(key.algorithm).into() };
        Ok(Done { answer, record: record(version, Some(signed)) })
    };
    Ok(told(each(items, work).await))
}

async fn generate_macs(
    desk: &Desk<'_>,
    action: Action,
    version: u32,
    items: Each<wire::GenerateMacItem>,
) -> Result<All<wire::GenerateMacResponse>, Refusal> {
    let (ns, key) = desk.target.key()?;
    check_version(desk, (&ns, &key), version)?;
    let check = |item: wire::GenerateMacItem| {
        let message = SecretBytes::from_vec(item.message);
        ::kms::check_message(message.expose())?;
        Ok(message)
    };
    let items = each(items, check).await;
    let spending = Spending { action, target: desk.target, key: (&ns, &key), version: named(version) };
    let (now, items) = spend_each(desk, spending, items, SecretBytes::len).await?;
    let (mut materials, name) = (Materials::new(&now, (&ns, &key)), kms::key_name(&ns, &key));
    let work = |(version, message): (u32, SecretBytes)| {
        let material = materials.of(version)?;
        let mac = ::kms::generate_mac(&material, message.expose())?;
        let signed = stand_in(&now, material.key_id(), b"message", message.expose())?;
        let answer = wire::GenerateMacResponse { mac, version, key: name.clone(), mac_crc32c: None };
        Ok(Done { answer, record: record(version, Some(signed)) })
    };
    Ok(told(each(items, work).await))
}

async fn verify_macs(
    desk: &Desk<'_>,
    items: Each<wire::VerifyMacItem>,
) -> Result<All<wire::VerifyMacResponse>, Refusal> {
    let (ns, key) = desk.target.key()?;
    let mut materials = Materials::new(desk, (&ns, &key));
    let work = |item: wire::VerifyMacItem| {
        let version = version_given(desk, (&ns, &key), item.version)?;
        let message = SecretBytes::from_vec(item.message);
        let check = |material: &KeyMaterial| ::kms::verify_mac(material, message.expose(), &item.mac);
        let material = materials.of_maker(version, |material| check(material).is_ok())?;
        check(&material)?;
        let signed = stand_in(desk, material.key_id(), b"message", message.expose())?;
        Ok(Done { answer: wire::VerifyMacResponse {}, record: record(version, Some(signed)) })
    };
    Ok(told(each(items, work).await))
}

async fn asymmetric_decrypt(
    desk: &Desk<'_>,
    action: Action,
    items: Each<wire::AsymmetricDecryptItem>,
) -> Result<All<wire::AsymmetricDecryptResponse>, Refusal> {
    let (ns, key) = desk.target.key()?;
    let check =
        |item: wire::AsymmetricDecryptItem| Ok((version_given(desk, (&ns, &key), item.version)?, item.ciphertext));
    let items = each(items, check).await;
    let open = |material: &KeyMaterial, ciphertext: Vec<u8>| ::kms::asymmetric_decrypt(material, &ciphertext);
    let opened = use_each(desk, action, (&ns, &key), items, open).await?;
    let answer = |(version, plaintext): (u32, SecretBytes)| Done {
        answer: wire::AsymmetricDecryptResponse { plaintext: plaintext.dangerous_into_vec(), plaintext_crc32c: None },
        record: record(version, None),
    };
    Ok(told(opened.into_iter().map(|item| item.map(answer)).collect()))
}

impl Query for wire::SignRequest {
    const ACTION: Action = Action::Sign;
    type Answer = wire::SignResponse;

    fn wants_newer(&self, state: &StateView) -> bool {
        lacks(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::named_key(state, &self.name)
    }

    async fn answer(self, desk: &Desk<'_>) -> Result<(wire::SignResponse, Detail), Refusal> {
        self.check_sums()?;
        let Self { version, message, digest, signature_format, .. } = self;
        let item = wire::SignItem { message, digest, signature_format, ..Default::default() };
        sign(desk, Self::ACTION, version, vec![Ok(item)]).await?.only()
    }
}

batch! {
    BatchSign(BatchSignRequest) -> BatchSignResponse,
    lacks |batch, state| lacks(state, &batch.name, [batch.version]),
    does |batch, desk, items| sign(desk, Self::ACTION, batch.version, items)
}

impl Query for wire::VerifyRequest {
    const ACTION: Action = Action::Verify;
    type Answer = wire::VerifyResponse;

    fn wants_newer(&self, state: &StateView) -> bool {
        lacks(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::named_key(state, &self.name)
    }

    async fn answer(self, desk: &Desk<'_>) -> Result<(wire::VerifyResponse, Detail), Refusal> {
        self.check_sums()?;
        let Self { version, message, digest, signature, signature_format, .. } = self;
        let item = wire::VerifyItem { version, message, digest, signature, signature_format, ..Default::default() };
        verify(desk, vec![Ok(item)]).await?.only()
    }
}

batch! {
    BatchVerify(BatchVerifyRequest) -> BatchVerifyResponse,
    lacks |batch, state| lacks(state, &batch.name, batch.items.iter().map(|item| item.version)),
    does |_batch, desk, items| verify(desk, items)
}

impl Query for wire::GenerateMacRequest {
    const ACTION: Action = Action::GenerateMac;
    type Answer = wire::GenerateMacResponse;

    fn wants_newer(&self, state: &StateView) -> bool {
        lacks(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::named_key(state, &self.name)
    }

    async fn answer(self, desk: &Desk<'_>) -> Result<(wire::GenerateMacResponse, Detail), Refusal> {
        self.check_sums()?;
        let Self { version, message, .. } = self;
        let item = wire::GenerateMacItem { message, ..Default::default() };
        generate_macs(desk, Self::ACTION, version, vec![Ok(item)]).await?.only()
    }
}

batch! {
    BatchGenerateMacs(BatchGenerateMacsRequest) -> BatchGenerateMacsResponse,
    lacks |batch, state| lacks(state, &batch.name, [batch.version]),
    does |batch, desk, items| generate_macs(desk, Self::ACTION, batch.version, items)
}

impl Query for wire::VerifyMacRequest {
    const ACTION: Action = Action::VerifyMac;
    type Answer = wire::VerifyMacResponse;

    fn wants_newer(&self, state: &StateView) -> bool {
        lacks(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::named_key(state, &self.name)
    }

    async fn answer(self, desk: &Desk<'_>) -> Result<(wire::VerifyMacResponse, Detail), Refusal> {
        self.check_sums()?;
        let Self { version, message, mac, .. } = self;
        let item = wire::VerifyMacItem { version, message, mac, ..Default::default() };
        verify_macs(desk, vec![Ok(item)]).await?.only()
    }
}

batch! {
    BatchVerifyMacs(BatchVerifyMacsRequest) -> BatchVerifyMacsResponse,
    lacks |batch, state| lacks(state, &batch.name, batch.items.iter().map(|item| item.version)),
    does |_batch, desk, items| verify_macs(desk, items)
}

impl Query for wire::AsymmetricDecryptRequest {
    const ACTION: Action = Action::AsymmetricDecrypt;
    type Answer = wire::AsymmetricDecryptResponse;

    fn wants_newer(&self, state: &StateView) -> bool {
        lacks(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::named_key(state, &self.name)
    }

    async fn answer(self, desk: &Desk<'_>) -> Result<(wire::AsymmetricDecryptResponse, Detail), Refusal> {
        self.check_sums()?;
        let Self { version, ciphertext, .. } = self;
        let item = wire::AsymmetricDecryptItem { version, ciphertext, ..Default::default() };
        asymmetric_decrypt(desk, Self::ACTION, vec![Ok(item)]).await?.only()
    }
}

batch! {
    BatchAsymmetricDecrypt(BatchAsymmetricDecryptRequest) -> BatchAsymmetricDecryptResponse,
    lacks |batch, state| lacks(state, &batch.name, batch.items.iter().map(|item| item.version)),
    does |_batch, desk, items| asymmetric_decrypt(desk, Self::ACTION, items)
}
