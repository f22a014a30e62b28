// Verifies certificates and CRLs with crypto/x509. The directories are those of check_company_pki.py.
//
// usage: go run verify_chain.go UNIX_TIME DIRECTORY...
package main

import (
	"crypto/x509"
	"encoding/pem"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"
)

func main() {
	now := time.Unix(must(strconv.ParseInt(os.Args[1], 10, 64)), 0)
	for _, dir := range os.Args[2:] {
		chain := must(x509.ParseCertificates(read(dir, "chain.pem")))
		options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now}
		options.Roots.AddCert(chain[len(chain)-1])
		for _, certificate := range chain[:len(chain)-1] {
			options.Intermediates.AddCert(certificate)
		}
		crl := must(x509.ParseRevocationList(read(dir, "full.crl")))
		must(crl, crl.CheckSignatureFrom(chain[0]))
		for _, name := range []string{"valid.pem", "revoked.pem"} {
			leaf := must(x509.ParseCertificate(read(dir, name)))
			options.KeyUsages = leaf.ExtKeyUsage
			must(leaf.Verify(options))
			listed := slices.ContainsFunc(crl.RevokedCertificateEntries, func(entry x509.RevocationListEntry) bool {
				return entry.SerialNumber.Cmp(leaf.SerialNumber) == 0
			})
			if listed != (name == "revoked.pem") {
				log.Fatalf("%s/%s: listed in the CRL: %t", dir, name, listed)
			}
		}
	}
}

// read returns the concatenated contents of a file's PEM blocks.
func read(dir, name string) (der []byte) {
	text := must(os.ReadFile(filepath.Join(dir, name)))
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		der = append(der, block.Bytes...)
	}
	return der
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}
