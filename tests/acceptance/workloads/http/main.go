// Encrypts and decrypts 100 values with the package `client`, which the `http` suite generates beside a copy of this
// file. Its arguments are a node's URL, the CA file, an access token and a key in the namespace `default`.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"hash/crc32"
	"log"
	"net/http"
	"os"

	"generated/client"
)

func main() {
	url, caFile, token, key := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	pem, err := os.ReadFile(caFile)
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	config := client.NewConfiguration()
	config.Servers = client.ServerConfigurations{{URL: url}}
	config.HTTPClient = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	config.AddDefaultHeader("Authorization", "Bearer "+token)
	api := client.NewAPIClient(config).CryptoServiceAPI

	succeeded := 0
	for number := range 100 {
		if err := roundTrip(api, key, fmt.Appendf(nil, "order %d", number)); err != nil {
			fmt.Println(err)
		} else {
			succeeded++
		}
	}
	fmt.Println(succeeded, "succeeded")
}

func roundTrip(api *client.CryptoServiceAPIService, key string, value []byte) error {
	ctx, plaintext := context.Background(), base64.StdEncoding.EncodeToString(value)
	encrypt := client.CryptoServiceEncryptRequest{Plaintext: &plaintext}
	encrypted, _, err := api.CryptoServiceEncrypt(ctx, "default", key).CryptoServiceEncryptRequest(encrypt).Execute()
	if err != nil {
		return err
	}
	decrypt := client.CryptoServiceDecryptRequest{
		Ciphertext: encrypted.Ciphertext, CiphertextCrc32c: encrypted.CiphertextCrc32c,
	}
	decrypted, _, err := api.CryptoServiceDecrypt(ctx, "default").CryptoServiceDecryptRequest(decrypt).Execute()
	if err != nil {
		return err
	}
	checksum := crc32.Checksum(value, crc32.MakeTable(crc32.Castagnoli))
	if decrypted.GetPlaintext() != plaintext || int64(decrypted.GetPlaintextCrc32c()) != int64(checksum) {
		return fmt.Errorf("%q has the wrong plaintext or checksum", value)
	}
	return nil
}
