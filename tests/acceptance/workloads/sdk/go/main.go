// The Go SDK's driver for the `sdk` acceptance suite. harness/driver.py describes the protocol.
package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"

	"example.com/chancery"
)

type request struct {
	Op, Key   string
	Context   map[string]string
	AAD, Data []byte
}

func main() {
	ctx := context.Background()
	client, err := chancery.New(ctx, chancery.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for input.More() {
		var next request
		if err := input.Decode(&next); err != nil {
			log.Fatal(err)
		}
		if data, err := execute(ctx, client, next); err != nil {
			output.Encode(map[string]string{"error": err.Error()})
		} else {
			output.Encode(map[string]string{"data": base64.StdEncoding.EncodeToString(data)})
		}
	}
}

func execute(ctx context.Context, client *chancery.Client, r request) ([]byte, error) {
	associated := chancery.AssociatedData{Context: r.Context, AAD: r.AAD}
	switch r.Op {
	case "encrypt_value":
		return client.Encrypt(ctx, r.Key, r.Data, associated)
	case "decrypt_value":
		return client.Decrypt(ctx, r.Data, associated)
	case "rewrap":
		return client.Rewrap(ctx, r.Key, r.Data, associated)
	case "encrypt_stream":
		var encrypted bytes.Buffer
		writer, err := client.EncryptStream(ctx, r.Key, &encrypted, associated)
		if err != nil {
			return nil, err
		}
		if _, err := writer.Write(r.Data); err != nil {
			return nil, err
		}
		err = writer.Close()
		return encrypted.Bytes(), err
	case "decrypt_stream":
		reader, err := client.DecryptStream(ctx, bytes.NewReader(r.Data), associated)
		if err != nil {
			return nil, err
		}
		return io.ReadAll(reader)
	}
	return nil, fmt.Errorf("unknown operation %q", r.Op)
}
