//! RSA (RFC 8017): PSS and PKCS#1 v1.5 signatures, OAEP encryption with SHA-256. AWS-LC blinds each private operation and checks its
//! result with the public key, so that neither its duration nor a fault gives the key away.

use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{
    KeyPair, KeyPairComponents, KeySize, OAEP_SHA256_MGF1SHA256, OaepPrivateDecryptingKey, OaepPublicEncryptingKey,
    PrivateDecryptingKey, PublicEncryptingKey, PublicKey, PublicKeyComponents,
};
use aws_lc_rs::signature::{
    KeyPair as _, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PKCS1_SHA256,
    RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512,
    RSA_PSS_SHA256, RSA_PSS_SHA384, RSA_PSS_SHA512, RsaEncoding, RsaPssSaltLength, VerificationAlgorithm,
};

use super::{HashFunction, NewPair, Signed, imported};
use crate::{SecretBytes, TooLong, Unverified};

/// 65,537.
const EXPONENT: [u8; 3] = [1, 0, 1];

/// Draws a pair of that size.
pub(super) fn generate(size: KeySize) -> Result<NewPair, Unverified> {
    written(size, &KeyPair::generate(size).map_err(|_| Unverified)?)
}

pub(super) fn import(size: KeySize, private: &[u8]) -> Result<NewPair, Unverified> {
    written(size, &KeyPair::from_pkcs8(private).map_err(|_| Unverified)?)
}

pub(super) fn import_numbers(size: KeySize, numbers: [&[u8]; 8]) -> Result<NewPair, Unverified> {
    let [n, e, d, p, q, dp, dq, inverse] = numbers;
    let numbers =
        KeyPairComponents { public_key: PublicKeyComponents { n, e }, d, p, q, dP: dp, dQ: dq, qInv: inverse };
    written(size, &KeyPair::from_components(&numbers).map_err(|_| Unverified)?)
}

/// Whoever made it, its modulus has exactly so many bits and its exponent is the one that every key here has.
fn written(size: KeySize, pair: &KeyPair) -> Result<NewPair, Unverified> {
    let private: Pkcs8V1Der<'_> = pair.as_der().map_err(|_| Unverified)?;
    let public: PublicKeyX509Der<'_> = pair.public_key().as_der().map_err(|_| Unverified)?;
    let (modulus, exponent) = rsa_numbers(public.as_ref()).ok_or(Unverified)?;
    if modulus.len() != size.len() || modulus.first().is_none_or(|first| *first < 0x80) || exponent != EXPONENT {
        return Err(Unverified);
    }
    Ok(NewPair { private: SecretBytes::from_vec(private.as_ref().to_vec()), public: public.as_ref().to_vec() })
}

/// The public half, if the key is of that size.
pub(super) fn public_of(size: KeySize, private: &[u8]) -> Result<Vec<u8>, Unverified> {
    let pair = KeyPair::from_pkcs8(private).map_err(|_| Unverified)?;
    let public: PublicKeyX509Der<'_> = pair.public_key().as_der().map_err(|_| Unverified)?;
    (pair.public_modulus_len() == size.len()).then(|| public.as_ref().to_vec()).ok_or(Unverified)
}

/// Signs; the encoding and the hash are one scheme's.
pub(super) fn sign(
    (encoding, hash): (&'static dyn RsaEncoding, HashFunction),
    private: &[u8],
    signed: Signed<'_>,
) -> Result<Vec<u8>, Unverified> {
    let pair = KeyPair::from_pkcs8(private).map_err(|_| Unverified)?;
    let mut signature = vec![0; pair.public_modulus_len()];
    match signed {
        // AWS-LC draws its own random bytes.
        Signed::Message(message) => pair.sign(encoding, &SystemRandom::new(), message, &mut signature),
        Signed::Digest(digest) => pair.sign_digest(encoding, &imported(hash, digest)?, &mut signature),
    }
    .map_err(|_| Unverified)?;
    Ok(signature)
}

/// How PSS signs and verifies with a hash.
pub(super) const fn pss(hash: HashFunction) -> (&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm) {
    match hash {
        HashFunction::Sha256 => (&RSA_PSS_SHA256, &RSA_PSS_2048_8192_SHA256),
        HashFunction::Sha384 => (&RSA_PSS_SHA384, &RSA_PSS_2048_8192_SHA384),
        HashFunction::Sha512 => (&RSA_PSS_SHA512, &RSA_PSS_2048_8192_SHA512),
    }
}

/// Verification of PSS signatures whose salt fills the modulus.
pub(super) const fn pss_max_salt(hash: HashFunction) -> &'static dyn VerificationAlgorithm {
    match hash {
        HashFunction::Sha256 => &const { RSA_PSS_2048_8192_SHA256.with_pss_salt_length(RsaPssSaltLength::Max) },
        HashFunction::Sha384 => &const { RSA_PSS_2048_8192_SHA384.with_pss_salt_length(RsaPssSaltLength::Max) },
        HashFunction::Sha512 => &const { RSA_PSS_2048_8192_SHA512.with_pss_salt_length(RsaPssSaltLength::Max) },
    }
}

/// How PKCS#1 v1.5 does.
pub(super) const fn pkcs1(hash: HashFunction) -> (&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm) {
    match hash {
        HashFunction::Sha256 => (&RSA_PKCS1_SHA256, &RSA_PKCS1_2048_8192_SHA256),
        HashFunction::Sha384 => (&RSA_PKCS1_SHA384, &RSA_PKCS1_2048_8192_SHA384),
        HashFunction::Sha512 => (&RSA_PKCS1_SHA512, &RSA_PKCS1_2048_8192_SHA512),
    }
}

/// Encrypts to the key in a DER SubjectPublicKeyInfo: RSAES-OAEP with SHA-256 and MGF1-SHA-256 (RFC 8017 §7.1).
///
/// # Errors
/// When it is no RSA key of at least 2,048 bits, or the plaintext is longer than the modulus less 66 bytes.
pub fn oaep_encrypt(public: &[u8], label: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, TooLong> {
    let key =
        PublicEncryptingKey::from_der(public).and_then(|key| OaepPublicEncryptingKey::new(key).map_err(Into::into));
    let key = key.map_err(|_| TooLong)?;
    let mut out = vec![0; key.ciphertext_size()];
    let sealed = key.encrypt(&OAEP_SHA256_MGF1SHA256, plaintext, &mut out, given(label)).map_err(|_| TooLong)?;
    Ok(sealed.to_vec())
}

/// Opens what [`oaep_encrypt`] made, with a private key in PKCS#8 and the same label.
///
/// # Errors
/// When it does not open; why not is told to nobody (Manger 2001).
pub fn oaep_decrypt(private: &[u8], label: &[u8], ciphertext: &[u8]) -> Result<SecretBytes, Unverified> {
    let (opened, rest) = oaep_decrypt_front(private, label, ciphertext)?;
    rest.is_empty().then_some(opened).ok_or(Unverified)
}

/// The same of a ciphertext that something follows, which is given back.
///
/// # Errors
/// As [`oaep_decrypt`].
pub(crate) fn oaep_decrypt_front<'a>(
    private: &[u8],
    label: &[u8],
    bytes: &'a [u8],
) -> Result<(SecretBytes, &'a [u8]), Unverified> {
    let key = PrivateDecryptingKey::from_pkcs8(private).map_err(|_| Unverified)?;
    let (ciphertext, rest) = bytes.split_at_checked(key.key_size_bytes()).ok_or(Unverified)?;
    let key = OaepPrivateDecryptingKey::new(key).map_err(|_| Unverified)?;
    let mut out = SecretBytes::from_vec(vec![0; key.min_output_size()]);
    let len =
        key.decrypt(&OAEP_SHA256_MGF1SHA256, ciphertext, out.expose_mut(), given(label)).map(|opened| opened.len());
    out.truncate(len.map_err(|_| Unverified)?);
    Ok((out, rest))
}

/// The RSA key of at least 2,048 bits in a DER SubjectPublicKeyInfo, written anew: one key has one form, and so one hash, whatever stands around it.
#[must_use]
pub fn rsa_public(given: &[u8]) -> Option<Vec<u8>> {
    let public: PublicKeyX509Der<'_> = PublicEncryptingKey::from_der(given).ok()?.as_der().ok()?;
    Some(public.as_ref().to_vec())
}

/// Modulus and exponent of the RSA key in a DER SubjectPublicKeyInfo, big-endian without leading zeros; `None` when it is none.
#[must_use]
pub fn rsa_numbers(public: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let key = PublicKey::from_der(public).ok()?;
    let trimmed = |bytes: &[u8]| bytes.iter().copied().skip_while(|byte| *byte == 0).collect();
    Some((
        trimmed(key.modulus().big_endian_without_leading_zero()),
        trimmed(key.exponent().big_endian_without_leading_zero()),
    ))
}

fn given(label: &[u8]) -> Option<&[u8]> {
    Some(label).filter(|label| !label.is_empty())
}

#[cfg(test)]
mod tests {
    use super::super::SignatureScheme;
    use super::*;

    /// Keys as SubjectPublicKeyInfo (RFC 8017 appendix A.1): what stands before the modulus, n, what stands before the
    /// exponent, e.
    const KEY_2048: [&str; 4] = [
        "30820122300d06092a864886f70d01010105000382010f003082010a0282010100",
        "cea80475324c1dc8347827818da58bac069d3419c614a6ea1ac6a3b510dcd72cc516954905e9fef908d45e13006adf27d467\
         a7d83c111d1a5df15ef293771aefb920032a5bb989f8e4f5e1b05093d3f130f984c07a772a3683f4dc6fb28a96815b32123c\
         cdd13954f19d5b8b24a103e771a34c328755c65ed64e1924ffd04d30b2142cc262f6e0048fef6dbc652f21479ea1c4b1d66d\
         28f4d46ef7185e390cbfa2e02380582f3188bb94ebbf05d31487a09aff01fcbb4cd4bfd1f0a833b38c11813c84360bb53c7d\
         4481031c40bad8713bb6b835cb08098ed15ba31ee4ba728a8c8e10f7294e1b4163b7aee57277bfd881a6f9d43e02c6925aa3\
         a043fb7fb78d",
        "0203",
        "260445",
    ];
    const KEY_3072: [&str; 4] = [
        "308201a2300d06092a864886f70d01010105000382018f003082018a0282018100",
        "a7a1882a7fb896786034d07fb1b9f6327c27bdd7ce6fe39c285ae3b6c34259adc0dc4f7b9c7dec3ca4a20d3407339eedd7a1\
         2a421da18f5954673cac2ff059156ecc73c6861ec761e6a0f2a5a033a6768c6a42d8b459e1b4932349e84efd92df59b45935\
         f3d0e30817c66201aa99d07ae36c5d74f408d69cc08f044151ff4960e531360cb19077833adf7bce77ecfaa133c0ccc63c93\
         b856814569e0b9884ee554061b9a20ab46c38263c094dae791aa61a17f8d16f0e85b7e5ce3b067ece89e20bc4e8f1ae814b2\
         76d234e04f4e766f501da74ea7e3817c24ea35d016676cece652b823b051625573ca92757fc720d254ecf1dcbbfd21d98307\
         561ecaab545480c7c52ad7e9fa6b597f5fe550559c2fe923205ac1761a99737ca02d7b19822e008a8969349c87fb874c8162\
         0e38f613c8521f0381fe5ba55b74827dad3e1cf2aa29c6933629f2b286ad11be88fa6436e7e3f64a75e3595290dc0d1cd5ee\
         e7aaac54959cc53bd5a934a365e72dd81a2bd4fb9a67821bffedf2ef2bd94913de8b",
        "0203",
        "1415a7",
    ];

    /// NIST CAVP, FIPS 186-3: message and signature, the first of each hash under the key. Of `SigGen15_186-3.txt`, and
    /// of `SigGenPSS_186-3.txt` where the salt is as long as the hash.
    const SIG_GEN: [(SignatureScheme, [&str; 4], &str, &str); 5] = [
        (
            SignatureScheme::RsaPkcs1(HashFunction::Sha256),
            KEY_2048,
            "5af283b1b76ab2a695d794c23b35ca7371fc779e92ebf589e304c7f923d8cf976304c19818fcd89d6f07c8d8e08bf371068b\
             df28ae6ee83b2e02328af8c0e2f96e528e16f852f1fc5455e4772e288a68f159ca6bdcf902b858a1f94789b3163823e2d071\
             7ff56689eec7d0e54d93f520d96e1eb04515abc70ae90578ff38d31b",
            "6b8be97d9e518a2ede746ff4a7d91a84a1fc665b52f154a927650db6e7348c69f8c8881f7bcf9b1a6d3366eed30c3aed4e93\
             c203c43f5528a45de791895747ade9c5fa5eee81427edee02082147aa311712a6ad5fb1732e93b3d6cd23ffd46a0b3caf62a\
             8b69957cc68ae39f9993c1a779599cdda949bdaababb77f248fcfeaa44059be5459fb9b899278e929528ee130facd53372ec\
             bc42f3e8de2998425860406440f248d817432de687112e504d734028e6c5620fa282ca07647006cf0a2ff83e19a916554cc6\
             1810c2e855305db4e5cf893a6a96767365794556ff033359084d7e38a8456e68e21155b76151314a29875feee09557161cbc\
             654541e89e42",
        ),
        (
            SignatureScheme::RsaPkcs1(HashFunction::Sha384),
            KEY_2048,
            "6cd59fdd3efd893d091afdc3155d354f10d6d88167427a2cf7246207e51791a6ca6200a914cd2834a9b3c79fcd59e26e457e\
             0683bc33d49267edbdd6e5d90902696f1e7b1a4affc4ba371339868c28015ebbb73e262669866c35db974ba69e468f2583b9\
             191d15d686cd66fb0b9e0ff0a3b4721a6dc342f14f2446b4e028595b",
            "3974900bec3fcb081f0e5a299adf30d087aabaa633911410e87a4979bbe3fa80c3abcf221686399a49bc2f1e5ac40c35df17\
             00e4b9cb7c805a896646573f4a570a9704d2a2e6baee4b43d916906884ad3cf283529ea265e8fcb5cc1bdf7b7dee85941e4b\
             4fb25c1fc7b951fb129ab393cb069be271c1d954da3c43674309f1d212826fabb8e812de2d53d12597de040d32cb28c9f813\
             159cb18c1b51f7a874cbf229cc222caeb98e35ec5e4bf5c5e22cc8528631f15117e8c2be6eac91f4070eecdd07ecc6db6c46\
             eaa65f472f2006988efef0b51c538c6e04d7519c8e3da4b172b1e2761089ed3ad1197992ef37c168dc881c8b5f8bbfee919f\
             7c7afd25b8fc",
        ),
        (
            SignatureScheme::RsaPkcs1(HashFunction::Sha512),
            KEY_2048,
            "a7c309d44a57188bbd7b726b98b98ce12582228e1415864870a23961d2afb82cd5bc98bec922d5f2ac4168b056da176ef3ba\
             91f6b699ba6acc4144868ff37f26fd06720868d12ad26ecb52572cf10416af68df03ab645a8b704857d2190ffc3f07eabe3a\
             8e2abe34ed6159e884c4fae141d4333d5c3e0db044ff9cccd9cbd67f",
            "148af61ed5ea8a87a08b3f403929bf8031db4fd3999b64409ba489f97a3ee5208ea4202d2ec18734f615003a51f77441085b\
             e6ac0f11810ffa2dad58f0e186d5520ac2b8a5d3966e8d2abb8074e13b50a4e7de83be10a66fdc7ca18118c5774f781212de\
             9efebc6376fcdddc65a3b1b8f1ab31492fe478259ce719b3db587498d879a01dec96e8eabeb07ff7073f3f3eb446084955ca\
             26329a791315a2c259d225e26b2154b2047b21faba68115bfd962e5e24ec52d7c5d231e3044cbcd8c8804855703cbaa622b1\
             5b6ef78c7421a367166f1b02576c87360593da75b7189efafd1082bd59f6857f1701f646c24d70c95273c49d5b11e6afe258\
             821b55c1680c",
        ),
        (
            SignatureScheme::RsaPss(HashFunction::Sha256),
            KEY_3072,
            "c16499110ed577202aed2d3e4d51ded6c66373faef6533a860e1934c63484f87a8d9b92f3ac45197b2909710abba1daf759f\
             e0510e9bd8dd4d73cec961f06ee07acd9d42c6d40dac9f430ef90374a7e944bde5220096737454f96b614d0f6cdd9f08ed52\
             9a4ad0e759cf3a023dc8a30b9a872974af9b2af6dc3d111d0feb7006",
            "4335707da735cfd10411c9c048ca9b60bb46e2fe361e51fbe336f9508dc945afe075503d24f836610f2178996b52c4116930\
             52d5d7aed97654a40074ed20ed6689c0501b7fbac21dc46b665ac079760086414406cd66f8537d1ebf0dce4cf0c98d4c30c7\
             1da359e9cd401ff49718fdd4d0f99efe70ad8dd8ba1304cefb88f24b0eedf70116da15932c76f0069551a245b5fc3b91ec10\
             1f1d63b9853b598c6fa1c1acdbacf9626356c760119be0955644301896d9d0d3ea5e6443cb72ca29f4d45246d16d74d00568\
             c219182feb191179e4593dc152c608fd80536329a533b3a631566814cd654f587c2d8ce696085e6ed1b0b0278e60a049ec7a\
             399f94fccae6462371a69695ef525e00936fa7d9781f9ee289d4105ee827a27996583033cedb2f297e7b4926d906ce0d09d8\
             4128406ab33d7da0f8a1d4d2f666568686c394d139b0e5e99337758de85910a5fa25ca2aa6d8fb1c777244e7d98de4c79bbd\
             426a5e6f657e37477e01247432f83797fbf31b50d02b83f69ded26d4945b2bc3f86e",
        ),
        (
            SignatureScheme::RsaPss(HashFunction::Sha384),
            KEY_3072,
            "9221f0fe9115843554d5685d9fe69dc49e95ceb5793986e428b8a10b894c01d6af8782fd7d952faf74c2b637ca3b19dabc19\
             a7fe259b2b924eb363a908c5b368f8ab1b2333fc67c30b8ea56b2839dc5bdadefb14ada810bc3e92bac54e2ae1ca1594a4b9\
             d8d19337be421f40e0674e0e9fedb43d3ae89e2ca05d90a68203f2c2",
            "9687115be478e4b642cd369392b9dd0f3576e704af7218b1f94d7f8fe7f07073e3e8e1186fa768977d6b514e513459f2373d\
             f6ec52e3de9bd83fcc5cc3e6b97f8b3fb534163c64f5267620700e9d8c52b3df61a7c3748ef159d6b390895afa3af59109a5\
             478d016d96c49f68dfc735ba2aafd5012c13515ed6644f0d4109c45556e14a3821e1aa24beb8a81a48da27f131de84f7ba51\
             581d81b8ff31ba92b8a1fde867f07e32e6c2709253448174dd31324dbc32b05f07587f76a9997decb80f38d8c13d0f6eb3c1\
             0e3d96a2293f7464f1e04602ef6e84c2d0245d7db256a67d132a47cae9abe06b61a8968f50a1749995dc15ef0dcb1d5f5959\
             e4d454c8547bbb4d195698f484617bfd122acaae2d0e8c76d28b24005ab03caa781ea97b1c4d9396a16f7998eee7ddd9de4c\
             abe57032d9438a5d99c6b34a956122350263c7e998bc61dec91381012e686d079e39e96b1ea4bfdb7cdf630ddb422c6b580e\
             5506c9cc3d6c100f2041d17ceaaaa54589249f04a1370ffa3bf3ff1adeb890688698",
        ),
    ];

    #[test]
    fn the_answers_of_nist() {
        let bytes = |text: &str| hex::decode(text).expect("hex");
        for (scheme, key, message, signature) in SIG_GEN {
            let (key, message) = (bytes(&key.concat()), bytes(message));
            assert_eq!(scheme.verify(&key, Signed::Message(&message), &bytes(signature)), Ok(()), "{scheme:?}");
        }
    }

    #[test]
    fn what_was_encrypted_to_a_key_opens_with_it_and_its_label_only() {
        let (pair, other) = (generate(KeySize::Rsa2048).expect("draws"), generate(KeySize::Rsa2048).expect("draws"));
        let sealed = oaep_encrypt(&pair.public, b"label", b"secret").expect("encrypts");
        assert_eq!(sealed.len(), 256);
        assert_eq!(oaep_decrypt(pair.private.expose(), b"label", &sealed).expect("opens").expose(), b"secret");
        assert!(oaep_decrypt(pair.private.expose(), b"", &sealed).is_err());
        assert!(oaep_decrypt(other.private.expose(), b"label", &sealed).is_err());
        assert!(oaep_decrypt(pair.private.expose(), b"label", &sealed[1..]).is_err());
        assert!(oaep_encrypt(&pair.public, b"", &[0; 190]).is_ok());
        assert!(oaep_encrypt(&pair.public, b"", &[0; 191]).is_err(), "66 bytes less than the modulus");
        assert!(oaep_encrypt(b"no key", b"", b"").is_err());
    }

    #[test]
    fn sizes_are_those_asked_for() {
        for (kind, bytes) in [(KeySize::Rsa2048, 256), (KeySize::Rsa3072, 384)] {
            let (n, e) = rsa_numbers(&generate(kind).expect("draws").public).expect("an RSA key");
            assert_eq!((n.len(), e.as_slice(), n[0] >> 7), (bytes, &[1, 0, 1][..], 1));
        }
        assert!(rsa_numbers(&super::super::ed25519::generate().expect("draws").public).is_none());
    }
}
