//! A masking key's settings, and the partial view that they define.

use serde::{Deserialize, Serialize};
use types::Refusal;

use super::Template;
use crate::limits::REVEAL_CHARS_MAX;
use crate::{Algorithm, Primitive};

/// How a key masks values. This is fixed at creation, so that a caller cannot choose what a partial view shows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MaskingSettings {
    /// The format of the values. Set exactly for FF1 keys.
    pub template: Option<Template>,
    /// Number of leading characters that a partial view shows.
    pub reveal_first: u32,
    /// Number of trailing characters that a partial view shows.
    pub reveal_last: u32,
}

impl Default for MaskingSettings {
    fn default() -> Self {
        Self { template: None, reveal_first: 0, reveal_last: 4 }
    }
}

impl MaskingSettings {
    /// The settings of every tokenization key. A token cannot be unmasked, so it has no partial view.
    const TOKEN: Self = Self { template: None, reveal_first: 0, reveal_last: 0 };

    /// Returns the partial view of a value, with `*` in place of each hidden character. The template's separators stay
    /// and are not counted. If less than a third of the characters would stay secret, all of them are hidden.
    #[must_use]
    pub fn partial(&self, clear: &str) -> String {
        let separators = self.template.as_ref().map_or("", Template::separators);
        let count = clear.chars().filter(|character| !separators.contains(*character)).count();
        let hidden = self.reveal_first as usize..count.saturating_sub(self.reveal_last as usize);
        // The caller has the masked value too, and a masked card number shows the last four digits.
        let kept = if self.template == Some(Template::CardNumber) { 4 } else { 0 };
        let secret = hidden.start..hidden.end.min(count.saturating_sub(kept));
        let hidden = if secret.len() * 3 < count { 0..count } else { hidden };
        let mut is_hidden = (0..count).map(|position| hidden.contains(&position));
        let show = |character: char| {
            if separators.contains(character) || is_hidden.next() == Some(false) { character } else { '*' }
        };
        clear.chars().map(show).collect()
    }

    /// Checks the settings requested for a new key and applies the defaults. Returns `None` exactly if the algorithm is
    /// not for masking.
    pub(crate) fn for_new_key(algorithm: Algorithm, requested: Option<Self>) -> Result<Option<Self>, Refusal> {
        let refuse = |problem: &str| Err(Refusal::invalid(format!("{algorithm} keys {problem}")));
        let settings = match (algorithm.primitive(), requested) {
            (Primitive::Ff1 | Primitive::Siv, requested) => requested.unwrap_or_default(),
            (Primitive::Token, Some(settings)) if settings != Self::TOKEN => {
                return refuse(
                    "make one-way tokens, which have no template or partial view: omit the masking settings",
                );
            }
            (Primitive::Token, _) => Self::TOKEN,
            (_, Some(_)) => {
                return refuse("do not mask values: omit the masking settings, or use FF1_AES_256 or AES_256_SIV");
            }
            (_, None) => return Ok(None),
        };
        match (algorithm.primitive(), &settings.template) {
            (Primitive::Ff1, Some(template)) => template.check()?,
            (Primitive::Ff1, None) => {
                return refuse("need a template: choose card-number, us-ssn, national-id, phone-number or custom");
            }
            (_, Some(_)) => return refuse("do not preserve a format: omit the template, or use FF1_AES_256"),
            (_, None) => {}
        }
        if settings.reveal_first.max(settings.reveal_last) > REVEAL_CHARS_MAX {
            return refuse(&format!("can reveal at most {REVEAL_CHARS_MAX} characters at each end of a value"));
        }
        Ok(Some(settings))
    }
}
