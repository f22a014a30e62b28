//! Clients for key management and cryptographic operations.

use super::service;

service! {
    /// Client for managing keys, key versions and aliases.
    Keys in kms, from keys;
    /// Creates a key with its first version.
    mutate create(CreateKeyRequest) -> Key;
    /// Lists one page of a namespace's keys, ordered by name.
    read list(ListKeysRequest) -> ListKeysResponse;
    /// Returns a key's metadata.
    read get(GetKeyRequest) -> Key;
    /// Lists one page of a key's versions, newest first.
    read list_versions(ListKeyVersionsRequest) -> ListKeyVersionsResponse;
    /// Updates the key fields listed in the update mask.
    mutate update(UpdateKeyRequest) -> Key;
    /// Adds a version and makes it primary.
    mutate rotate(RotateKeyRequest) -> Key;
    /// Enables a key or one of its versions.
    mutate enable(EnableKeyRequest) -> Key;
    /// Disables a key or one of its versions.
    mutate disable(DisableKeyRequest) -> Key;
    /// Schedules destruction, after the waiting period, of a disabled version or of a key with no enabled version.
    mutate destroy(DestroyKeyRequest) -> Key;
    /// Cancels a scheduled destruction.
    mutate restore(RestoreKeyRequest) -> Key;
    /// Makes a pre-active version the primary version.
    mutate activate(ActivateKeyVersionRequest) -> Key;
    /// Creates a key from imported key material. Wrap the material with [`crate::key_wrap`].
    mutate import(ImportKeyRequest) -> Key;
    /// Imports key material as a new version and makes it primary.
    mutate import_version(ImportKeyVersionRequest) -> Key;
    /// Exports a version of an exportable key, wrapped for a recipient.
    mutate export_version(ExportKeyVersionRequest) -> ExportKeyVersionResponse;
    /// Returns the public key of a key version.
    read get_public_key(GetPublicKeyRequest) -> PublicKey;
    /// Creates an alias for a key.
    mutate create_alias(CreateAliasRequest) -> Alias;
    /// Atomically points an alias at another key.
    mutate update_alias(UpdateAliasRequest) -> Alias;
    /// Deletes an alias.
    mutate delete_alias(DeleteAliasRequest) -> DeleteAliasResponse;
    /// Returns an alias and the key it points to.
    read get_alias(GetAliasRequest) -> Alias;
    /// Lists one page of a namespace's aliases, ordered by name.
    read list_aliases(ListAliasesRequest) -> ListAliasesResponse;
}

service! {
    /// Client for cryptographic operations. Checksums are added to requests and verified on responses automatically.
    /// Plaintext in messages is not zeroized, so drop messages promptly.
    ///
    /// All items of a batch use the same key. Use [`crate::batch::ItemResult`] to convert each item's result to a
    /// `Result`.
    Crypto in kms, from crypto;
    /// Encrypts up to 64 KiB with the key's primary version.
    checksummed encrypt(EncryptRequest) -> EncryptResponse;
    /// Decrypts a ciphertext produced by `encrypt`.
    plaintext decrypt(DecryptRequest) -> DecryptResponse;
    /// Generates a data key.
    plaintext generate_data_key(GenerateDataKeyRequest) -> GenerateDataKeyResponse;
    /// Re-encrypts a ciphertext with a newer key version. The plaintext never leaves the node.
    checksummed re_encrypt(ReEncryptRequest) -> ReEncryptResponse;
    /// Signs a digest or a message of up to 64 KiB. Use [`crate::signing`] for longer messages.
    checksummed sign(SignRequest) -> SignResponse;
    /// Verifies a signature. An invalid signature is reported as an error.
    checksummed verify(VerifyRequest) -> VerifyResponse;
    /// Computes the MAC of a message of up to 64 KiB.
    checksummed generate_mac(GenerateMacRequest) -> GenerateMacResponse;
    /// Verifies a MAC. An invalid MAC is reported as an error.
    checksummed verify_mac(VerifyMacRequest) -> VerifyMacResponse;
    /// Decrypts data that was encrypted with a key version's public key.
    plaintext asymmetric_decrypt(AsymmetricDecryptRequest) -> AsymmetricDecryptResponse;
    /// Encrypts multiple items with the key's primary version.
    batch batch_encrypt(BatchEncryptRequest) -> BatchEncryptResponse;
    /// Decrypts multiple ciphertexts of one key.
    plaintext_batch batch_decrypt(BatchDecryptRequest) -> BatchDecryptResponse;
    /// Generates multiple data keys.
    plaintext_batch batch_generate_data_keys(BatchGenerateDataKeysRequest) -> BatchGenerateDataKeysResponse;
    /// Re-encrypts multiple ciphertexts of one key.
    batch batch_re_encrypt(BatchReEncryptRequest) -> BatchReEncryptResponse;
    /// Signs multiple messages or digests.
    batch batch_sign(BatchSignRequest) -> BatchSignResponse;
    /// Verifies multiple signatures of one key.
    batch batch_verify(BatchVerifyRequest) -> BatchVerifyResponse;
    /// Computes the MACs of multiple messages.
    batch batch_generate_macs(BatchGenerateMacsRequest) -> BatchGenerateMacsResponse;
    /// Verifies multiple MACs of one key.
    batch batch_verify_macs(BatchVerifyMacsRequest) -> BatchVerifyMacsResponse;
    /// Decrypts multiple ciphertexts of one key. Each may have been encrypted with the public key of a different
    /// version.
    plaintext_batch batch_asymmetric_decrypt(BatchAsymmetricDecryptRequest) -> BatchAsymmetricDecryptResponse;
    /// Generates up to 1,024 random bytes.
    checksummed generate_random(GenerateRandomRequest) -> GenerateRandomResponse;
}
