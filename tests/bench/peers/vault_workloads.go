// The calls that each case makes to Vault.

package main

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// vaultPrefix starts each ciphertext and signature of a key's first version.
const vaultPrefix = "vault:v1:"

func (s *vaultServer) workload(c benchmarkCase) (workload, error) {
	switch c.operation {
	case encrypt:
		return vaultWorkload("transit/encrypt/aes", object{"plaintext": plaintext}, contains(vaultPrefix, 1),
			func(r vaultResponse) (string, error) { return s.verifyCiphertext("aes", r.Data.Ciphertext) }), nil
	case decrypt:
		encrypted, err := s.call("transit/encrypt/aes", object{"plaintext": plaintext})
		check := contains(base64.StdEncoding.EncodeToString(plaintext), 1)
		return vaultWorkload("transit/decrypt/aes", object{"ciphertext": encrypted.Data.Ciphertext}, check,
			func(r vaultResponse) (string, error) { return "", verifyPlaintext(r.Data.Plaintext) }), err
	case encryptBatch:
		fields := object{"batch_input": slices.Repeat([]object{{"plaintext": plaintext}}, batchItems)}
		return vaultWorkload("transit/encrypt/aes", fields, contains(vaultPrefix, batchItems),
			func(r vaultResponse) (string, error) {
				return s.verifyCiphertext("aes", r.Data.BatchResults[rand.IntN(len(r.Data.BatchResults))].Ciphertext)
			}), nil
	case sign:
		return s.sign()
	case issue:
		return s.issue("unstored")
	case issueStored:
		return s.issue("stored")
	default:
		return s.createKeys(), nil
	}
}

func (s *vaultServer) sign() (workload, error) {
	key, err := s.call("transit/keys/p256", nil)
	if err != nil {
		return workload{}, err
	}
	var version struct {
		PublicKey string `json:"public_key"`
	}
	err = json.Unmarshal(key.Data.Keys["1"], &version)
	return vaultWorkload("transit/sign/p256", object{"input": plaintext}, contains(vaultPrefix, 1),
		func(r vaultResponse) (string, error) {
			signature, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(r.Data.Signature, vaultPrefix))
			if err != nil {
				return "", err
			}
			return "", verifySignature(version.PublicKey, signature)
		}), err
}

func (s *vaultServer) issue(role string) (workload, error) {
	csr, err := newCertificateRequest()
	fields := object{"csr": toPEM("CERTIFICATE REQUEST", csr.der), "common_name": dnsName, "ttl": "1h"}
	return vaultWorkload("pki/sign/"+role, fields, contains(`"certificate":"-----BEGIN`, 1),
		func(r vaultResponse) (string, error) { return csr.verify(fromPEM(r.Data.Certificate), s.rootPEM) }), err
}

func (s *vaultServer) createKeys() workload {
	work := vaultWorkload("transit/keys/", object{"type": "aes256-gcm96"}, contains(`"latest_version":1`, 1),
		func(r vaultResponse) (string, error) {
			encrypted, err := s.call("transit/encrypt/"+r.Data.Name, object{"plaintext": plaintext})
			if err == nil {
				_, err = s.verifyCiphertext(r.Data.Name, encrypted.Data.Ciphertext)
			}
			return r.Data.Name, err
		})
	unnamed := work.next()
	work.next = func() request { return request{fmt.Sprintf("%sk%x", unnamed.path, rand.Uint64()), unnamed.body} }
	return work
}

func (s *vaultServer) verifyCiphertext(key, ciphertext string) (string, error) {
	decrypted, err := s.call("transit/decrypt/"+key, object{"ciphertext": ciphertext})
	if err != nil {
		return "", err
	}
	return ciphertext, verifyPlaintext(decrypted.Data.Plaintext)
}

// vaultWorkload returns a workload that sends the same request every time.
func vaultWorkload(
	path string, fields object, check func([]byte) bool, verify func(vaultResponse) (string, error),
) workload {
	return workload{repeat(vaultRequest(path, fields)), check, func(response []byte) (string, error) {
		var decoded vaultResponse
		if err := json.Unmarshal(response, &decoded); err != nil {
			return "", err
		}
		return verify(decoded)
	}}
}
