//! The masking settings of a key, as flags of `key create` and rows of `key describe`.

use chancery_client::proto::kms::v1::{MaskingSettings, MaskingTemplate};
use clap::{Args, ValueEnum};
use cli_common::output::fields::enum_name;

/// Masking settings. The cluster checks them against the algorithm and applies the defaults.
#[derive(Args, Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct MaskingSettingsArgs {
    /// With ff1-aes-256: the format of the values; cannot be changed later. FF1 is not authenticated, so unmasking with
    /// the wrong version gives a plausible wrong value
    #[arg(long, value_enum)]
    template: Option<Template>,
    /// With --template custom: every character that is encrypted, for example 0123456789abcdef
    #[arg(long, value_name = "CHARACTERS", allow_hyphen_values = true, required_if_eq("template", "custom"))]
    alphabet: Option<String>,
    /// With --template custom: the characters that stay in place
    #[arg(long, value_name = "CHARACTERS", allow_hyphen_values = true, requires = "alphabet")]
    separators: Option<String>,
    /// With ff1-aes-256 or aes-256-siv: leading characters that a partial view shows; cannot be changed later
    /// [default: 0]
    #[arg(long, value_name = "N")]
    reveal_first: Option<u32>,
    /// With ff1-aes-256 or aes-256-siv: trailing characters that a partial view shows; cannot be changed later
    /// [default: 4]
    #[arg(long, value_name = "N")]
    reveal_last: Option<u32>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Template {
    /// 12 to 19 digits that pass the Luhn check; the last four are kept
    #[value(alias = "MASKING_TEMPLATE_CARD_NUMBER")]
    CardNumber,
    /// 9 digits
    #[value(alias = "MASKING_TEMPLATE_US_SSN")]
    UsSsn,
    /// Digits and the letters A to Z; digits stay digits, and letters stay letters
    #[value(alias = "MASKING_TEMPLATE_NATIONAL_ID")]
    NationalId,
    /// At least 6 digits; a + is kept
    #[value(alias = "MASKING_TEMPLATE_PHONE_NUMBER")]
    PhoneNumber,
    /// Characters from --alphabet
    #[value(alias = "MASKING_TEMPLATE_CUSTOM")]
    Custom,
}

impl MaskingSettingsArgs {
    /// Returns the settings for a new key, or `None` if none were given.
    pub(crate) fn to_wire(&self) -> Option<MaskingSettings> {
        (*self != Self::default()).then(|| MaskingSettings {
            template: self.template.map_or(0, |template| template.to_wire().into()),
            alphabet: self.alphabet.clone().unwrap_or_default(),
            separators: self.separators.clone().unwrap_or_default(),
            reveal_first: self.reveal_first.unwrap_or(0),
            reveal_last: self.reveal_last,
        })
    }
}

/// Returns the rows that `key describe` shows.
pub(super) fn masking_fields(settings: &MaskingSettings) -> Vec<(&'static str, String)> {
    let template = Some(settings.template()).filter(|template| *template != MaskingTemplate::Unspecified);
    let quoted = |text: &str| (!text.is_empty()).then(|| format!("`{text}`"));
    let partial_view = match (settings.reveal_first, settings.reveal_last.unwrap_or(0)) {
        (0, 0) => "no characters".to_owned(),
        (first, last) => format!("first {first} and last {last} characters"),
    };
    let rows = [
        ("template", template.map(|template| enum_name(template.as_str_name(), "MASKING_TEMPLATE_"))),
        ("alphabet", quoted(&settings.alphabet)),
        ("separators", quoted(&settings.separators)),
        ("partial view", Some(partial_view)),
    ];
    rows.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

impl Template {
    const fn to_wire(self) -> MaskingTemplate {
        match self {
            Self::CardNumber => MaskingTemplate::CardNumber,
            Self::UsSsn => MaskingTemplate::UsSsn,
            Self::NationalId => MaskingTemplate::NationalId,
            Self::PhoneNumber => MaskingTemplate::PhoneNumber,
            Self::Custom => MaskingTemplate::Custom,
        }
    }
}
