// The examples in the package documentation.

package chancery_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"example.com/chancery"
	"example.com/chancery/kmsv1"
)

// Authenticates with a Kubernetes service account token, and caches data keys for a minute.
func ExampleNew() {
	client, err := chancery.New(context.Background(), chancery.Config{
		Addresses: []string{"kms-1.example.org", "kms-2.example.org", "kms-3.example.org"},
		Namespace: "billing",
		TokenFile: "/var/run/secrets/chancery/token",
		CAFile:    "/etc/chancery/ca.pem",
		Cache:     &chancery.CacheLimits{MaxAge: time.Minute},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
}

var client *chancery.Client

func ExampleClient_EncryptStream() {
	writer, err := client.EncryptStream(context.Background(), "backups", os.Stdout, chancery.AssociatedData{})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := io.Copy(writer, os.Stdin); err != nil {
		log.Fatal(err)
	}
	// Not deferred: Close marks the ciphertext as complete.
	if err := writer.Close(); err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_DecryptStream() {
	reader, err := client.DecryptStream(context.Background(), os.Stdin, chancery.AssociatedData{})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := io.Copy(os.Stdout, reader); err != nil {
		log.Fatal("the output is incomplete: ", err)
	}
}

func ExampleClient_Crypto() {
	request := &kmsv1.SignRequest{Name: "namespaces/default/keys/releases", Message: []byte("v1.2.3")}
	response, err := client.Crypto().Sign(context.Background(), request)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("version %d: %x\n", response.Version, response.Signature)
}
