package main

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"slices"

	"github.com/ovh/kmip-go"
	"github.com/ovh/kmip-go/kmipclient"
)

func lifecycle(client *kmipclient.Client) {
	minor, name, password := client.Version().ProtocolVersionMinor, rand.Text(), rand.Text()
	expect("Query", slices.Contains(client.Query().Operations().Objects().MustExec().Operations, kmip.OperationGet), true)

	secret := client.Register().SecretString(kmip.SecretDataTypePassword, password).MustExec().UniqueIdentifier
	expect("the secret", must(client.Get(secret).MustExec().SecretString()), password)
	client.Destroy(secret).MustExec()

	key := []byte(rand.Text()[:24])
	register := client.Register().SymmetricKey(kmip.CryptographicAlgorithmAES, usage, key)
	id := register.WithName(name).MustExec().UniqueIdentifier
	expect("the key", material(client, id), key)
	expect("Locate", client.Locate().WithName(name).MustExec().UniqueIdentifier, []string{id})
	client.Activate(id).MustExec()
	expect("the state", attribute(client, id, kmip.AttributeNameState), kmip.StateActive)
	if minor >= 2 {
		checkCBC(client, id, key)
	}
	if minor >= 4 {
		checkGCM(client, id, key)
	}
	digest := sha256.Sum256(key)
	expect("the digest", attribute(client, id, kmip.AttributeNameDigest).(kmip.Digest).DigestValue, digest[:])

	client.AddAttribute(id, kmip.AttributeNameContactInformation, "alice").MustExec()
	client.ModifyAttribute(id, kmip.AttributeNameContactInformation, "bob").MustExec()
	expect("the contact", attribute(client, id, kmip.AttributeNameContactInformation), "bob")
	client.DeleteAttribute(id, kmip.AttributeNameContactInformation).MustExec()
	expect("the contact", attribute(client, id, kmip.AttributeNameContactInformation), nil)

	next := client.Rekey(id).MustExec().UniqueIdentifier
	expect("Locate after Re-key", client.Locate().WithName(name).MustExec().UniqueIdentifier, []string{next})
	expect("the new key's length", len(material(client, next)), len(key))
	expect("whether the new key is the old", bytes.Equal(material(client, next), key), false)
	expect("the old key", material(client, id), key)
	expect("the link", attribute(client, id, kmip.AttributeNameLink).(kmip.Link).LinkedObjectIdentifier, next)

	for _, id := range []string{id, next} {
		client.Revoke(id).WithRevocationReasonCode(kmip.RevocationReasonCodeKeyCompromise).MustExec()
		// The client must be able to parse every attribute.
		names := client.GetAttributeList(id).MustExec().AttributeName
		expect("the number of attributes", len(client.GetAttributes(id, names...).MustExec().Attribute), len(names))
		client.Destroy(id).MustExec()
		_, err := client.Get(id).Exec()
		expect("whether Get fails after Destroy", err != nil, true)
	}
}

// checkCBC compares the server's encryption with Go's.
func checkCBC(client *kmipclient.Client, id string, key []byte) {
	parameters := kmip.CryptographicParameters{
		BlockCipherMode:        kmip.BlockCipherModeCBC,
		PaddingMethod:          kmip.PaddingMethodPKCS5,
		CryptographicAlgorithm: kmip.CryptographicAlgorithmAES,
	}
	plaintext, expected := []byte("thirteen byte"), make([]byte, aes.BlockSize)
	result := client.Encrypt(id).WithCryptographicParameters(parameters).Data(plaintext).MustExec()
	encrypter := cipher.NewCBCEncrypter(must(aes.NewCipher(key)), result.IVCounterNonce)
	encrypter.CryptBlocks(expected, append(plaintext, 3, 3, 3))
	expect("CBC's ciphertext", result.Data, expected)
	decrypt := client.Decrypt(id).WithCryptographicParameters(parameters).WithIvCounterNonce(result.IVCounterNonce)
	expect("CBC's plaintext", decrypt.Data(expected).MustExec().Data, plaintext)
}

// checkGCM compares the server's encryption with Go's, and checks that it rejects other associated data.
func checkGCM(client *kmipclient.Client, id string, key []byte) {
	parameters := kmip.CryptographicParameters{
		BlockCipherMode:        kmip.BlockCipherModeGCM,
		CryptographicAlgorithm: kmip.CryptographicAlgorithmAES,
		IVLength:               96,
		TagLength:              16,
	}
	plaintext, associated := []byte("plaintext"), []byte("associated")
	result := client.Encrypt(id).WithCryptographicParameters(parameters).WithAAD(associated).Data(plaintext).MustExec()
	expected := must(cipher.NewGCM(must(aes.NewCipher(key)))).Seal(nil, result.IVCounterNonce, plaintext, associated)
	expect("GCM's ciphertext", slices.Concat(result.Data, result.AuthenticatedEncryptionTag), expected)
	decrypt := func(associated []byte) kmipclient.ExecDecrypt {
		call := client.Decrypt(id).WithCryptographicParameters(parameters).WithIvCounterNonce(result.IVCounterNonce)
		return call.WithAuthTag(result.AuthenticatedEncryptionTag).WithAAD(associated).Data(result.Data)
	}
	expect("GCM's plaintext", decrypt(associated).MustExec().Data, plaintext)
	_, err := decrypt([]byte("other")).Exec()
	expect("whether other associated data fails", err != nil, true)
}

// attribute returns the value of an object's attribute, or nil.
func attribute(client *kmipclient.Client, id string, name kmip.AttributeName) any {
	if found := client.GetAttributes(id, name).MustExec().Attribute; len(found) > 0 {
		return found[0].AttributeValue
	}
	return nil
}
