//! `MaskingService`: masks, unmasks and remasks batches of values with a pinned key version
//! (`docs/operate/masking.md`).

use ::kms::masking::{Masker, MaskingSettings};
use ::kms::{Key, Purpose};
use audit::{BatchItem, BatchSummary, Detail};
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::StateView;
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use proto::kms::v1 as wire;
use types::{Action, Reason, Refusal, ResourceKind};
use zeroize::Zeroizing;

use super::batch_items::{ItemResults, item_error, map_items};
use super::key_material::{is_key_missing, material, may_be_lagging, may_expose, require_version, usable_version};
use super::key_usage::{KeyUse, consume_per_item};
use crate::handlers::keys::find_key;
use crate::limits::{AUDIT_TEXT_BYTES_MAX, BATCH_BYTES_MAX, MASKING_VALUES_MAX};
use crate::{KmsFeature, wire as kms};

/// Every result of the redacted view.
const PLACEHOLDER: &str = "[redacted]";

// The audit record lists the outcomes in one text field, with at most one byte for each value.
const _: () = assert!(MASKING_VALUES_MAX <= AUDIT_TEXT_BYTES_MAX);

impl Query<KmsFeature> for wire::MaskRequest {
    fn trim(&mut self) {
        trim(&mut self.values, MASKING_VALUES_MAX);
    }

    fn cost(&self) -> Cost {
        cost(&self.values)
    }

    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_version_missing(state, &self.name, self.version)
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::MaskResponse, Detail), Refusal> {
        check_size(self.values.len(), prost::Message::encoded_len(&self))?;
        let settings = settings(context, Self::ACTION)?;
        let masker = masker(context, settings, "version", self.version, &self.tweak)?;
        let masked = map_items(items(self.values), |clear| Ok((masker.mask(&clear)?, clear.len()))).await;
        let (_, masked) = consume_uses(context, Self::ACTION, self.version, masked).await?;
        let (results, detail) = into_results(masked, self.version, None, &[]);
        Ok((wire::MaskResponse { results }, detail))
    }
}

impl Query<KmsFeature> for wire::UnmaskRequest {
    fn trim(&mut self) {
        trim(&mut self.values, MASKING_VALUES_MAX);
    }

    fn cost(&self) -> Cost {
        cost(&self.values)
    }

    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_version_missing(state, &self.name, self.version)
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    fn fallback_actions(&self) -> &'static [Action] {
        if self.allow_redaction { &[Action::UnmaskPartial, Action::UnmaskRedacted] } else { &[] }
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::UnmaskResponse, Detail), Refusal> {
        check_size(self.values.len(), prost::Message::encoded_len(&self))?;
        let settings = settings(context, Self::ACTION)?;
        let (view, name) = match context.caller.authorization.allowed_action() {
            Some(Action::Unmask) => (wire::UnmaskView::Clear, "clear"),
            Some(Action::UnmaskPartial) => (wire::UnmaskView::Partial, "partial"),
            _ => return redact(context, self.version, self.values.len()),
        };
        let masker = masker(context, settings, "version", self.version, &self.tweak)?;
        let unmask = |masked: Zeroizing<String>| {
            let clear = masker.unmask(&masked)?;
            Ok(if view == wire::UnmaskView::Clear { clear } else { settings.partial(&Zeroizing::new(clear)) })
        };
        let fingerprint_of = kernel::pipeline::pseudonym::fingerprinter(context)?;
        // A masked value is also valid under a thief's own key, whose audit records must not reveal its fingerprint.
        let of_key = fingerprint_of(&target_key(context)?.id.0);
        let fingerprint = |masked: &String| fingerprint_of(&(fingerprint_of(masked.as_bytes()) ^ of_key).to_le_bytes());
        let fingerprints: Vec<u64> = self.values.iter().map(fingerprint).collect();
        let unmasked = map_items(items(self.values), unmask).await;
        let (results, detail) = into_results(unmasked, self.version, None, &fingerprints);
        Ok((wire::UnmaskResponse { results, view: view.into() }, detail.text("view", name)))
    }
}

impl Query<KmsFeature> for wire::RemaskRequest {
    fn trim(&mut self) {
        trim(&mut self.values, MASKING_VALUES_MAX);
    }

    fn cost(&self) -> Cost {
        cost(&self.values)
    }

    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        [self.source_version, self.version].into_iter().any(|version| is_version_missing(state, &self.name, version))
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    fn accesses(&self, state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        let unmask = remask_discloses(self, state, target).then(|| Access::new(Action::Unmask, target));
        [Access::new(Self::ACTION, target)].into_iter().chain(unmask).collect()
    }

    fn budget_items(&self, state: &StateView, target: &Target) -> u64 {
        if remask_discloses(self, state, target) { self.values.len() as u64 } else { 0 }
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::RemaskResponse, Detail), Refusal> {
        check_size(self.values.len(), prost::Message::encoded_len(&self))?;
        let settings = settings(context, Self::ACTION)?;
        let source = masker(context, settings, "source_version", self.source_version, &self.tweak)?;
        let destination = masker(context, settings, "version", self.version, &self.tweak)?;
        if self.version == self.source_version {
            let text = "`version` equals `source_version`: name the version to convert the values to";
            return Err(Refusal::invalid(text));
        }
        let remask = |masked: Zeroizing<String>| {
            let clear = Zeroizing::new(source.unmask(&masked)?);
            Ok((destination.mask(&clear)?, clear.len()))
        };
        let masked = map_items(items(self.values), remask).await;
        let (current, masked) = consume_uses(context, Self::ACTION, self.version, masked).await?;
        let (ns, key) = context.target.key()?;
        // The source version may have been disabled during a wait for quota.
        require_version(&current, &ns, &key, self.source_version)?;
        let (results, detail) = into_results(masked, self.version, Some(self.source_version), &[]);
        let detail =
            if context.caller.authorization.includes(Action::Unmask) { detail.count("discloses", 1) } else { detail };
        Ok((wire::RemaskResponse { results }, detail.text("to", &kms::key_name(&ns, &key))))
    }
}

/// Returns whether a remasking counts as unmasking, for authorization and for budgets.
fn remask_discloses(request: &wire::RemaskRequest, state: &StateView, target: &Target) -> bool {
    let key = target.key().ok().and_then(|(ns, key)| state.key(&ns, &key));
    key.is_some_and(|key| may_expose(state, key, request.source_version, request.version))
}

fn cost(values: &[String]) -> Cost {
    Cost { batch_items: values.len() as u64, ..Cost::default() }
}

fn items(values: Vec<String>) -> ItemResults<Zeroizing<String>> {
    values.into_iter().map(|value| Ok(Zeroizing::new(value))).collect()
}

/// Returns true if the key or version is unknown here, or the version is pre-active. This node may be lagging.
fn is_version_missing(state: &StateView, name: &str, version: u32) -> bool {
    let names = Target::resolve_key(state, name).and_then(|target| target.key()).ok();
    let key = names.and_then(|(ns, key)| state.key(&ns, &key).map(|key| key.id));
    is_key_missing(state, name) || (version > 0 && key.is_some_and(|id| may_be_lagging(state, id, version)))
}

fn check_size(values: usize, bytes: usize) -> Result<(), Refusal> {
    if values <= MASKING_VALUES_MAX && bytes <= BATCH_BYTES_MAX {
        return Ok(());
    }
    let text =
        format!("a call can have at most {MASKING_VALUES_MAX} values and {BATCH_BYTES_MAX} bytes: send fewer values");
    Err(Refusal::new(Reason::LimitExceeded, text))
}

fn target_key<'a>(context: &'a QueryContext<'_>) -> Result<&'a Key, Refusal> {
    let (ns, name) = context.target.key()?;
    let key = find_key(&context.state, &ns, &name)?;
    context.state.check_usable(&ns)?;
    Ok(key)
}

/// Returns the masking settings of the target key, if its purpose allows `action`.
fn settings<'a>(context: &'a QueryContext<'_>, action: Action) -> Result<&'a MaskingSettings, Refusal> {
    let key = target_key(context)?;
    let text = match &key.masking {
        Some(_) if action != Action::Mask && key.algorithm.purpose() == Purpose::Tokenization => {
            "the key creates one-way tokens, which cannot be unmasked or remasked: mask the original values instead"
                .to_owned()
        }
        Some(settings) => return Ok(settings),
        None => format!(
            "the key's algorithm is {}, which cannot mask values: use an FF1_AES_256, AES_256_SIV or \
             HMAC_SHA_256_TOKEN key",
            key.algorithm
        ),
    };
    Err(Refusal::new(Reason::WrongPurpose, text))
}

/// Checks that the request's `field` names an existing version of the target key.
fn check_version_exists(context: &QueryContext<'_>, field: &str, version: u32) -> Result<(), Refusal> {
    if version == 0 {
        let text = format!(
            "`{field}` is required, because each version masks a value differently and a rotation would break joins: \
             `chancery key versions` lists the versions"
        );
        return Err(Refusal::invalid(text));
    }
    let key = target_key(context)?;
    if context.state.key_version(&key.id, version).is_some() {
        return Ok(());
    }
    // A disabled key does not reveal which versions exist.
    key.check_usable()?;
    Err(Refusal::not_found(ResourceKind::KeyVersion, &version))
}

/// Returns a masker for a version of the target key. Any call that names a disabled version counts as a denied use of
/// it. Decryption first authenticates its ciphertext, but FF1 values and clear values cannot be authenticated.
fn masker(
    context: &QueryContext<'_>,
    settings: &MaskingSettings,
    field: &str,
    version: u32,
    tweak: &str,
) -> Result<Masker, Refusal> {
    check_version_exists(context, field, version)?;
    let (ns, key) = context.target.key()?;
    require_version(context, &ns, &key, version)?;
    let material = material(context, &ns, &key, version)?;
    Masker::new(&material, settings, tweak)
}

/// Returns the redacted view. It does not read the values or use the key, so it is not counted as key activity.
fn redact(context: &QueryContext<'_>, version: u32, values: usize) -> Result<(wire::UnmaskResponse, Detail), Refusal> {
    check_version_exists(context, "version", version)?;
    let (ns, key) = context.target.key()?;
    usable_version(&context.state, &ns, &key, version)?;
    let results = vec![wire::MaskingResult { value: PLACEHOLDER.to_owned(), error: None }; values];
    let detail = Detail::new().count("items", values as u64).text("view", "redacted");
    Ok((wire::UnmaskResponse { results, view: wire::UnmaskView::Redacted.into() }, detail))
}

/// Consumes one use for each item, which is a masked value and the size of its clear value. Items for which no quota is
/// left become errors. Call this after masking, so that invalid values consume nothing.
async fn consume_uses<'a>(
    context: &QueryContext<'a>,
    action: Action,
    version: u32,
    masked: ItemResults<(String, usize)>,
) -> Result<(QueryContext<'a>, ItemResults<String>), Refusal> {
    let (ns, key) = context.target.key()?;
    let key_use = KeyUse { action, target: context.target, key: (&ns, &key), version: Some(version) };
    let (current, masked) = consume_per_item(context, key_use, masked, |item| item.1).await?;
    Ok((current, masked.into_iter().map(|item| item.map(|(_, (value, _))| value)).collect()))
}

/// Returns the result of each value, and the audit details of the call. `fingerprints` is empty, or has one per value.
fn into_results(
    items: ItemResults<String>,
    version: u32,
    source_version: Option<u32>,
    fingerprints: &[u64],
) -> (Vec<wire::MaskingResult>, Detail) {
    let record = BatchItem { version, source_version, ..BatchItem::default() };
    let mut summary = BatchSummary::default();
    let results = items.into_iter().enumerate().map(|(position, item)| {
        summary.add(item.as_ref().map(|_| BatchItem { fingerprint: fingerprints.get(position).copied(), ..record }));
        match item {
            Ok(value) => wire::MaskingResult { value, error: None },
            Err(refusal) => wire::MaskingResult { value: String::new(), error: Some(item_error(refusal)) },
        }
    });
    let results = results.collect();
    (results, summary.add_to_detail(Detail::new(), "contexts"))
}
