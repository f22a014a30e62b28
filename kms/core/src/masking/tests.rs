//! Tests for masking: the vectors of the specification, and the properties of each template.

use std::collections::BTreeSet;

use proptest::prelude::{ProptestConfig, proptest};
use types::KeyId;

use super::*;
use crate::Algorithm;

fn material(algorithm: Algorithm, secret: &[u8]) -> KeyMaterial {
    KeyMaterial::new(KeyId([1; 16]), 1, algorithm, secret).expect("valid secret")
}

fn with_template(template: Template) -> MaskingSettings {
    MaskingSettings { template: Some(template), ..MaskingSettings::default() }
}

fn custom(alphabet: &str, separators: &str) -> Template {
    Template::Custom { alphabet: alphabet.to_owned(), separators: separators.to_owned() }
}

/// Returns a masker whose secret repeats `byte`.
fn new_masker(algorithm: Algorithm, settings: &MaskingSettings, byte: u8, tweak: &str) -> Masker {
    let secret = vec![byte; algorithm.secret_bytes().expect("symmetric")];
    Masker::new(&material(algorithm, &secret), settings, tweak).expect("masking key")
}

fn ff1(template: &Template, byte: u8) -> Masker {
    new_masker(Algorithm::Ff1Aes256, &with_template(template.clone()), byte, "")
}

#[test]
fn matches_spec_vectors() {
    let (_, vectors) =
        include_str!("../../../../docs/spec/masking.md").split_once("## 6. Test vectors").expect("section");
    let rows: Vec<_> = vectors.lines().filter(|line| line.starts_with("| `")).collect();
    assert_eq!(rows.len(), 16);
    let key = hex::decode("2b7e151628aed2a6abf7158809cf4f3cef4359d8d580aa4f7f036d6f04fc6a94").expect("hex");
    let templates = [
        Template::CardNumber,
        Template::UsSsn,
        Template::NationalId,
        Template::PhoneNumber,
        custom("0123456789abcdefghijklmnopqrstuvwxyz", ".@"),
    ];
    for row in rows {
        let cells: Vec<_> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let name = cells[1];
        let tweak = cells[2];
        let value = cells[3];
        let masked = cells[4];
        let algorithm = Algorithm::parse(name).unwrap_or(Algorithm::Ff1Aes256);
        let secret: Vec<u8> = if algorithm == Algorithm::Aes256Siv { (0..64).collect() } else { key.clone() };
        let template = templates.iter().find(|template| template.as_str() == name).cloned();
        let settings = MaskingSettings { template, ..MaskingSettings::default() };
        let masker = Masker::new(&material(algorithm, &secret), &settings, tweak).expect("masking key");
        assert_eq!(masker.mask(value).as_deref(), Ok(masked), "{row}");
        let expected = if algorithm == Algorithm::HmacSha256Token { Err(Reason::WrongPurpose) } else { Ok(value) };
        assert_eq!(masker.unmask(masked).as_deref().map_err(|refusal| refusal.reason), expected, "{row}");
    }
}

/// Checks that a value round-trips and keeps its format, and that the wrong key also gives a valid value.
#[track_caller]
fn assert_permutes(template: &Template, value: &str) -> String {
    let class = |character: char| match character {
        '0'..='9' => '9',
        'A'..='Z' => 'A',
        'α'..='ω' => 'α',
        separator => separator,
    };
    let format_of = |text: &str| text.chars().map(class).collect::<String>();
    let right = ff1(template, 1);
    let wrong = ff1(template, 2);
    let masked = right.mask(value).expect("valid value");
    assert_eq!(right.unmask(&masked).as_deref(), Ok(value));
    let plausible = wrong.unmask(&masked).expect("a masked value is valid");
    assert_eq!(wrong.mask(&plausible).as_ref(), Ok(&masked));
    assert_eq!([format_of(&masked), format_of(&plausible)], [format_of(value), format_of(value)]);
    masked
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn card_numbers_stay_valid_and_keep_the_last_four(prefix in "[0-9]{11,18}") {
        let masker = ff1(&Template::CardNumber, 1);
        let candidates = (0..10).map(|digit| format!("{prefix}{digit}"));
        let valid: Vec<_> = candidates.filter(|number| masker.mask(number).is_ok()).collect();
        assert_eq!(valid.len(), 1, "exactly one check digit passes");
        assert!(assert_permutes(&Template::CardNumber, &valid[0]).ends_with(&valid[0][valid[0].len() - 4..]));
    }

    #[test]
    fn other_templates_keep_their_format(
        id in "[0-9A-Z]{3}[-./ ]?[0-9A-Z]{3,24}",
        phone in r"\+?[0-9]{3}[-() ]{0,2}[0-9]{3,12}",
        greek in "[αβγδε]{9,100}_?",
    ) {
        assert_permutes(&Template::NationalId, &id);
        assert_permutes(&Template::PhoneNumber, &phone);
        assert_permutes(&custom("αβγδε", "_"), &greek);
    }
}

#[test]
fn national_ids_of_extreme_sizes_round_trip() {
    for value in ["000000", "999999", "ZZZZZ", "A123456(7)", "ABCDE1234F", "Z".repeat(27).as_str()] {
        assert_permutes(&Template::NationalId, value);
    }
}

/// Otherwise, a caller could rearrange a masked value to move hidden characters into the partial view.
#[test]
fn positions_of_letters_change_the_whole_national_id() {
    let masker = ff1(&Template::NationalId, 1);
    let digits = |value| masker.unmask(value).expect("valid").replace(char::is_alphabetic, "");
    let [first, second] = ["A000000000", "0A00000000"].map(digits);
    assert_ne!(first[1..], second[1..]);
}

#[test]
fn invalid_values_are_refused_without_being_quoted() {
    let too_long_id = "7".repeat(28);
    let too_long_phone = format!("777777{}", " ".repeat(123));
    for (template, value, problem) in [
        (Template::CardNumber, "4111111111111112", "Luhn"),
        (Template::CardNumber, "79927398713", "too short"),
        (Template::CardNumber, "41111111111111111115", "too long"),
        (Template::CardNumber, "4111.1111.1111.1111", "neither in the alphabet"),
        (Template::UsSsn, "078-05-112", "too short"),
        (Template::UsSsn, "078-05-112٣", "neither in the alphabet"),
        (Template::NationalId, "qq123456c", "neither in the alphabet"),
        (Template::NationalId, "QQ777", "a million"),
        (Template::NationalId, too_long_id.as_str(), "too long"),
        (Template::PhoneNumber, "+77 777", "a million"),
        (Template::PhoneNumber, "(+)", "too short"),
        (Template::PhoneNumber, too_long_phone.as_str(), "more than 128"),
        (custom("xy", ""), "xyxyxyxyxyxyxyxyxyx", "a million"),
    ] {
        let masker = ff1(&template, 1);
        for refusal in [masker.mask(value), masker.unmask(value)].map(|result| result.expect_err(value)) {
            assert_eq!(refusal.reason, Reason::InvalidArgument);
            assert!(refusal.message.contains(problem) && !refusal.message.contains(value), "{refusal}");
        }
    }
}

#[test]
fn siv_detects_the_wrong_key_tweak_or_encoding() {
    let siv = |byte, tweak| new_masker(Algorithm::Aes256Siv, &MaskingSettings::default(), byte, tweak);
    let masked = siv(1, "a").mask("café").expect("masks");
    assert_eq!(siv(1, "a").unmask(&masked).as_deref(), Ok("café"));
    let padded = format!("{masked}=");
    for (masker, input) in [(siv(2, "a"), &*masked), (siv(1, ""), &*masked), (siv(1, "a"), &*padded), (siv(1, "a"), "")]
    {
        assert_eq!(masker.unmask(input).expect_err(input).reason, Reason::InvalidCiphertext);
    }
}

#[test]
fn longest_value_round_trips() {
    let siv = new_masker(Algorithm::Aes256Siv, &MaskingSettings::default(), 1, "");
    let longest = "x".repeat(MASKING_VALUE_BYTES_MAX);
    let masked = siv.mask(&longest).expect("masks");
    assert_eq!((masked.len(), siv.unmask(&masked).as_ref()), (MASKED_BYTES_MAX, Ok(&longest)));
    for result in [siv.mask(&format!("{longest}x")), siv.unmask(&format!("{masked}A"))] {
        assert_eq!(result.expect_err("too long").reason, Reason::LimitExceeded);
    }
    let key = material(Algorithm::Aes256Siv, &[1; 64]);
    let tweak = "t".repeat(MASKING_TWEAK_BYTES_MAX + 1);
    assert!(Masker::new(&key, &MaskingSettings::default(), &tweak).is_err());
}

#[test]
fn token_separates_the_tweak_from_the_value() {
    let token =
        |(tweak, value)| new_masker(Algorithm::HmacSha256Token, &MaskingSettings::default(), 1, tweak).mask(value);
    let tokens = [("", "ab"), ("a", "b"), ("ab", "")].map(token);
    assert_eq!(tokens.into_iter().flatten().collect::<BTreeSet<_>>().len(), 3);
}

/// `each_algorithm_supports_only_its_purpose` checks the converse: no other operation accepts a masking key.
#[test]
fn only_masking_keys_mask() {
    for &algorithm in Algorithm::ALL {
        let key = material(algorithm, &vec![1; algorithm.hmac_key_bytes() + algorithm.secret_bytes().unwrap_or(32)]);
        let reason = Masker::new(&key, &with_template(Template::UsSsn), "").err().map(|refusal| refusal.reason);
        assert_eq!(reason, (!algorithm.purpose().is_masking()).then_some(Reason::WrongPurpose), "{algorithm}");
    }
}

#[test]
fn partial_view_hides_at_least_a_third() {
    for (template, reveal_first, reveal_last, clear, expected) in [
        (Some(Template::CardNumber), 0, 4, "4111-1111-1111-1234", "****-****-****-1234"),
        (Some(Template::CardNumber), 6, 4, "378282246310005", "378282*****0005"),
        (Some(Template::CardNumber), 6, 4, "30569309025904", "**************"),
        // With the last four digits of the masked value, the first ten would leave only ten valid numbers.
        (Some(Template::CardNumber), 10, 0, "4111111111111111", "****************"),
        (Some(Template::CardNumber), 6, 0, "4111111111111111", "411111**********"),
        // Padding with separators does not change which digits are shown.
        (Some(Template::UsSsn), 4, 4, "0780-----5-----1120", "****-----*-----****"),
        (None, 1, 1, "é-ñ", "é*ñ"),
        (None, 0, 4, "abcde", "*****"),
        (None, 64, 64, "abc", "***"),
        (None, 0, 4, "", ""),
    ] {
        assert_eq!(MaskingSettings { template, reveal_first, reveal_last }.partial(clear), expected);
    }
}

#[test]
fn settings_must_suit_the_algorithm() {
    let defaults = MaskingSettings::default;
    let many: String = ('\u{100}'..='\u{200}').collect();
    for (algorithm, settings, problem) in [
        (Algorithm::Ff1Aes256, defaults(), "need a template"),
        (Algorithm::Ff1Aes256, with_template(custom("a", "")), "2 to 256"),
        (Algorithm::Ff1Aes256, with_template(custom(&many, "")), "2 to 256"),
        (Algorithm::Ff1Aes256, with_template(custom("ab", &many)), "at most 32"),
        (Algorithm::Ff1Aes256, with_template(custom("a-z0-9", "")), "`-` appears twice"),
        (Algorithm::Ff1Aes256, with_template(custom("ab", "b")), "`b` appears twice"),
        (Algorithm::Ff1Aes256, with_template(custom("ab\n", "")), "control"),
        (Algorithm::Aes256Siv, with_template(Template::UsSsn), "omit the template"),
        (Algorithm::Aes256Siv, MaskingSettings { reveal_first: 65, ..defaults() }, "at most 64"),
        (Algorithm::HmacSha256Token, defaults(), "one-way"),
        (Algorithm::Aes256Gcm, defaults(), "do not mask"),
    ] {
        let refusal = MaskingSettings::for_new_key(algorithm, Some(settings)).expect_err(problem);
        assert!(refusal.message.contains(problem), "{refusal}");
    }
    assert_eq!(MaskingSettings::for_new_key(Algorithm::Aes256Siv, None), Ok(Some(defaults())));
    assert_eq!(MaskingSettings::for_new_key(Algorithm::Aes256Gcm, None), Ok(None));
}
