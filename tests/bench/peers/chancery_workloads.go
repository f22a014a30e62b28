// The calls that each case makes to Chancery.

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	encryptMethod           = "/chancery.kms.v1.CryptoService/Encrypt"
	decryptMethod           = "/chancery.kms.v1.CryptoService/Decrypt"
	batchEncryptMethod      = "/chancery.kms.v1.CryptoService/BatchEncrypt"
	signMethod              = "/chancery.kms.v1.CryptoService/Sign"
	createKeyMethod         = "/chancery.kms.v1.KeyService/CreateKey"
	getPublicKeyMethod      = "/chancery.kms.v1.KeyService/GetPublicKey"
	createCertificateMethod = "/chancery.ca.v1.PkiService/CreateCertificate"
	issueSVIDMethod         = "/chancery.ca.v1.SvidService/IssueX509Svid"
	createEntryMethod       = "/chancery.ca.v1.EntryService/CreateEntry"
	redeemTokenMethod       = "/chancery.ca.v1.AgentService/RedeemToken"
	createTokenMethod       = "/chancery.access.v1.TokenService/CreateAccessToken"

	namespace  = "namespaces/default"
	aesKey     = namespace + "/keys/gcm"
	signingKey = namespace + "/keys/p256"
)

// chanceryResponse has the fields that this program reads from any response.
type chanceryResponse struct {
	Name, PEM, Token                              string
	Plaintext, Ciphertext, Signature, Certificate []byte
	Chain                                         [][]byte
	Results                                       []struct{ Response struct{ Ciphertext []byte } }
}

func (s *chanceryServer) workload(c benchmarkCase) (workload, error) {
	if c.protocol == vaultAPI {
		// This opens the control connection only now, because the node closes an idle one.
		if err := s.vaultClient.useToken(s.token); err != nil {
			return workload{}, err
		}
		return s.vaultClient.workload(c)
	}
	switch c.operation {
	case encrypt:
		if c.protocol == httpJSON {
			return s.encryptOverHTTP(), nil
		}
		return s.repeated(encryptMethod, object{"name": aesKey, "plaintext": plaintext}, longerThan(len(plaintext)),
			func(r chanceryResponse) (string, error) { return s.verifyCiphertext(r.Ciphertext) }), nil
	case decrypt:
		encrypted, err := s.call(encryptMethod, object{"name": aesKey, "plaintext": plaintext})
		fields := object{"parent": namespace, "ciphertext": encrypted.Ciphertext}
		return s.repeated(decryptMethod, fields, contains(string(plaintext), 1),
			func(r chanceryResponse) (string, error) { return "", verifyPlaintext(r.Plaintext) }), err
	case encryptBatch:
		return s.encryptBatch()
	case sign:
		key, err := s.call(getPublicKeyMethod, object{"name": signingKey})
		return s.repeated(signMethod, object{"name": signingKey, "message": plaintext}, longerThan(64),
			func(r chanceryResponse) (string, error) { return "", verifySignature(key.PEM, r.Signature) }), err
	case issue:
		csr, err := newCertificateRequest()
		fields := object{"profile": namespace + "/certificateProfiles/unstored", "dns_names": []string{dnsName},
			"ttl": "3600s", "csr": csr.der}
		return s.repeated(createCertificateMethod, fields, contains(dnsName, 1),
			func(r chanceryResponse) (string, error) { return csr.verify(r.Certificate, s.rootsPEM) }), err
	case issueSVID:
		csr, err := newCertificateRequest()
		fields := object{"entry": namespace + "/entries/" + generatorAgent, "csr": csr.der}
		return s.repeated(issueSVIDMethod, fields, contains(generatorID, 1), s.verifyChain(csr)), err
	case issueStored:
		csr, err := newCertificateRequest()
		fields := object{"profile": namespace + "/certificateProfiles/stored", "dns_names": []string{dnsName},
			"ttl": "3600s", "csr": csr.der}
		return s.withRequestIDs(s.repeated(createCertificateMethod, fields, contains(dnsName, 1),
			func(r chanceryResponse) (string, error) { return csr.verify(r.Certificate, s.rootsPEM) })), err
	default:
		return s.withRequestIDs(s.createKeys()), nil
	}
}

func (s *chanceryServer) encryptOverHTTP() workload {
	verify := func(response []byte) (string, error) {
		var decoded chanceryResponse
		if err := json.Unmarshal(response, &decoded); err != nil {
			return "", err
		}
		return s.verifyCiphertext(decoded.Ciphertext)
	}
	next := repeat(request{"/v1/" + aesKey + ":encrypt", toJSON(object{"plaintext": plaintext})})
	return workload{next, contains(`"ciphertext":"`, 1), verify}
}

func (s *chanceryServer) encryptBatch() (workload, error) {
	encrypted, err := s.call(encryptMethod, object{"name": aesKey, "plaintext": plaintext})
	if err != nil {
		return workload{}, err
	}
	// The ciphertexts of one key start with the same bytes.
	check := contains(string(encrypted.Ciphertext[:8]), batchItems)
	fields := object{"name": aesKey, "items": slices.Repeat([]object{{"plaintext": plaintext}}, batchItems)}
	return s.repeated(batchEncryptMethod, fields, check, func(r chanceryResponse) (string, error) {
		return s.verifyCiphertext(r.Results[rand.IntN(len(r.Results))].Response.Ciphertext)
	}), nil
}

func (s *chanceryServer) createKeys() workload {
	work := s.repeated(createKeyMethod, object{"parent": namespace}, contains("/keys/k", 1),
		func(r chanceryResponse) (string, error) {
			encrypted, err := s.call(encryptMethod, object{"name": r.Name, "plaintext": plaintext})
			if err == nil {
				_, err = s.verifyCiphertext(encrypted.Ciphertext)
			}
			return r.Name, err
		})
	unnamed, addName := work.next(), s.schema.stringField(createKeyMethod, "key_id")
	work.next = func() request {
		return request{createKeyMethod, addName(unnamed.body, fmt.Sprintf("k%x", rand.Uint64()))}
	}
	return work
}

// withRequestIDs gives each call a UUIDv7 as its idempotency key, as the SDKs do.
func (s *chanceryServer) withRequestIDs(work workload) workload {
	next, addID := work.next, s.schema.stringField(work.next().path, "request_id")
	work.next = func() request {
		r, now := next(), time.Now().UnixMilli()
		id := fmt.Sprintf("%08x-%04x-7000-8000-%012x", now>>16, now&0xffff, rand.Uint64()>>16)
		return request{r.path, addID(r.body, id)}
	}
	return work
}

// repeated returns a workload that sends the same gRPC request every time.
func (s *chanceryServer) repeated(
	method string, fields object, check func([]byte) bool, verify func(chanceryResponse) (string, error),
) workload {
	return workload{repeat(s.schema.request(method, fields)), check, func(response []byte) (string, error) {
		var decoded chanceryResponse
		if err := s.schema.decode(method, response, &decoded); err != nil {
			return "", err
		}
		return verify(decoded)
	}}
}

func (s *chanceryServer) verifyChain(csr certificateRequest) func(chanceryResponse) (string, error) {
	return func(r chanceryResponse) (string, error) {
		if len(r.Chain) == 0 {
			return "", errors.New("the chain is empty")
		}
		return csr.verify(r.Chain[0], s.rootsPEM)
	}
}

func (s *chanceryServer) verifyCiphertext(ciphertext []byte) (string, error) {
	decrypted, err := s.call(decryptMethod, object{"parent": namespace, "ciphertext": ciphertext})
	if err != nil {
		return "", err
	}
	return string(ciphertext), verifyPlaintext(decrypted.Plaintext)
}

// call makes a call that is not measured.
func (s *chanceryServer) call(method string, fields object) (decoded chanceryResponse, err error) {
	response, err := s.control.call(s.schema.request(method, fields))
	if err != nil {
		return decoded, fmt.Errorf("%s: %w", method, err)
	}
	err = s.schema.decode(method, response, &decoded)
	return decoded, err
}
