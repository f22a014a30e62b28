// Encrypts and decrypts one field. To run it, follow docs/start/encrypt.md.
package main

import (
	"context"
	"fmt"
	"log"

	"example.com/chancery"
)

func main() {
	ctx := context.Background()
	client, err := chancery.New(ctx, chancery.Config{})
	check(err)
	defer client.Close()
	tenant := chancery.AssociatedData{Context: map[string]string{"tenant": "acme"}}
	ciphertext, err := client.Encrypt(ctx, "orders", []byte("4111 1111 1111 1111"), tenant)
	check(err)
	plaintext, err := client.Decrypt(ctx, ciphertext, tenant)
	check(err)
	fmt.Println(string(plaintext))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
