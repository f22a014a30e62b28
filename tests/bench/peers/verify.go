// Checks responses, and generates the keys and certificates that the load generator needs.

package main

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"time"
)

// contains returns a check that a response has at least count copies of part.
func contains(part string, count int) func([]byte) bool {
	partBytes := []byte(part)
	return func(response []byte) bool { return bytes.Count(response, partBytes) >= count }
}

func longerThan(length int) func([]byte) bool {
	return func(response []byte) bool { return len(response) > length }
}

func verifyPlaintext(decrypted []byte) error {
	if !bytes.Equal(decrypted, plaintext) {
		return errors.New("the plaintext differs")
	}
	return nil
}

func verifySignature(publicKeyPEM string, signature []byte) error {
	key, err := x509.ParsePKIXPublicKey(fromPEM(publicKeyPEM))
	if err != nil {
		return err
	}
	digest := sha256.Sum256(plaintext)
	if key, ok := key.(*ecdsa.PublicKey); !ok || !ecdsa.VerifyASN1(key, digest[:], signature) {
		return errors.New("the signature is invalid")
	}
	return nil
}

// certificateRequest is a PKCS#10 request for dnsName.
type certificateRequest struct {
	der []byte
	key *ecdsa.PrivateKey
}

func newCertificateRequest() (certificateRequest, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return certificateRequest{}, err
	}
	template := &x509.CertificateRequest{Subject: pkix.Name{CommonName: dnsName}}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	return certificateRequest{der, key}, err
}

// verify checks that the certificate answers the request, and returns its serial number.
func (r certificateRequest) verify(der []byte, rootsPEM string) (string, error) {
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return "", err
	}
	if certificate.SignatureAlgorithm != x509.ECDSAWithSHA256 || !r.key.PublicKey.Equal(certificate.PublicKey) {
		return "", errors.New("the certificate has another key or signature algorithm")
	}
	_, err = certificate.Verify(x509.VerifyOptions{Roots: certificatePool(rootsPEM), DNSName: dnsName})
	return certificate.SerialNumber.String(), err
}

// selfSign returns a DER certificate for 127.0.0.1.
func selfSign(key crypto.Signer) ([]byte, error) {
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "bench"},
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(24 * time.Hour),
		BasicConstraintsValid: true,
	}
	return x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
}

func certificatePool(certificatesPEM string) *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM([]byte(certificatesPEM))
	return pool
}

func toPEM(label string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}))
}

// fromPEM returns the contents of the first block, or nil if there is none.
func fromPEM(text string) []byte {
	if block, _ := pem.Decode([]byte(text)); block != nil {
		return block.Bytes
	}
	return nil
}
