// Command aws uses the AWS SDK for Go with its default configuration.
//
// Usage: aws encrypt|decrypt KEY. It converts standard input to standard output.
package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/kms"
	"github.com/aws/aws-sdk-go-v2/service/kms/types"
)

func main() {
	ctx, pairs := context.Background(), map[string]string{"client": "go"}
	client, input := kms.NewFromConfig(must(config.LoadDefaultConfig(ctx))), must(io.ReadAll(os.Stdin))
	key := must(client.DescribeKey(ctx, &kms.DescribeKeyInput{KeyId: &os.Args[2]})).KeyMetadata.Arn
	if os.Args[1] == "encrypt" {
		request := &kms.EncryptInput{KeyId: key, Plaintext: input, EncryptionContext: pairs}
		fmt.Printf("%x", must(client.Encrypt(ctx, request)).CiphertextBlob)
		return
	}
	request := &kms.DecryptInput{CiphertextBlob: must(hex.DecodeString(string(input)))}
	var invalid *types.InvalidCiphertextException
	if _, err := client.Decrypt(ctx, request); !errors.As(err, &invalid) {
		log.Fatalf("decrypting without the encryption context gave: %v", err)
	}
	request.EncryptionContext = pairs
	fmt.Printf("%s", must(client.Decrypt(ctx, request)).Plaintext)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
