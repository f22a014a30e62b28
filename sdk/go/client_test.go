// Tests the client against scripted nodes on loopback. The `sdk` acceptance suite uses real nodes and agents.

package chancery

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"hash/crc32"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/chancery/kmsv1"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// fakeNode answers each Encrypt call with the next item of its script, and repeats the last item: "ok", "hang",
// "corrupt", "vault" or an error reason.
type fakeNode struct {
	kmsv1.UnimplementedCryptoServiceServer
	script  []string
	calls   atomic.Int64
	dataKey []byte
}

func TestFailover(t *testing.T) {
	for name, test := range map[string]struct {
		scripts []string
		reason  Reason
		calls   []int64
	}{
		"transient refusal":    {[]string{"DRAINING", "ok"}, "", []int64{1, 1}},
		"second round":         {[]string{"NO_QUORUM ok", "SEALED"}, "", []int64{2, 1}},
		"hung node":            {[]string{"hang", "ok"}, "", []int64{1, 1}},
		"corrupt response":     {[]string{"corrupt", "ok"}, "", []int64{1, 1}},
		"rate limit":           {[]string{"RATE_LIMITED RATE_LIMITED ok", "ok"}, "", []int64{3, 0}},
		"permanent refusal":    {[]string{"KEY_DISABLED", "ok"}, ReasonKeyDisabled, []int64{1, 0}},
		"rejected token":       {[]string{"CREDENTIAL_REJECTED", "ok"}, ReasonCredentialRejected, []int64{1, 0}},
		"every node is sealed": {[]string{"SEALED", "SEALED"}, ReasonSealed, []int64{1, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client, nodes := start(t, Config{}, test.scripts...)
			_, err := client.Encrypt(t.Context(), "orders", []byte("x"), AssociatedData{})
			calls := []int64{nodes[0].calls.Load(), nodes[1].calls.Load()}
			if ReasonOf(err) != test.reason || (err == nil) != (test.reason == "") || !slices.Equal(calls, test.calls) {
				t.Errorf("error %v after calls %v", err, calls)
			}
		})
	}
}

func TestTimeoutReportsTheLastRefusal(t *testing.T) {
	client, _ := start(t, Config{Timeout: time.Second}, "NO_QUORUM")
	_, err := client.Encrypt(t.Context(), "orders", nil, AssociatedData{})
	if ReasonOf(err) != "NO_QUORUM" || !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
}

func TestShortDeadlinesLeaveAHungNode(t *testing.T) {
	client, _ := start(t, Config{Timeout: time.Second}, "hang", "ok")
	for _, want := range []error{context.DeadlineExceeded, nil} {
		if _, err := client.Encrypt(t.Context(), "orders", nil, AssociatedData{}); !errors.Is(err, want) {
			t.Error(err)
		}
	}
}

func TestTokenFileIsReadForEveryCall(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	os.WriteFile(file, []byte("initial"), 0o600)
	client, _ := start(t, Config{TokenFile: file}, "ok")
	os.WriteFile(file, []byte("renewed\n"), 0o600)
	echo, err := client.Encrypt(t.Context(), "alias/current", nil, AssociatedData{Namespace: "pay"})
	if string(echo) != "namespaces/pay/aliases/current Bearer renewed" {
		t.Errorf("%s, error %v", echo, err)
	}
}

func TestRejectsKeyFromAnotherNamespace(t *testing.T) {
	client, _ := start(t, Config{Namespace: "pay"}, "ok")
	_, err := client.Encrypt(t.Context(), "namespaces/pays/keys/a", nil, AssociatedData{})
	if ReasonOf(err) != ReasonInvalidArgument {
		t.Error(err)
	}
}

func TestRejectsVaultFormat(t *testing.T) {
	client, _ := start(t, Config{}, "vault")
	_, encryptErr := client.Encrypt(t.Context(), "orders", nil, AssociatedData{})
	_, decryptErr := client.Decrypt(t.Context(), []byte("vault:v1:AAAA"), AssociatedData{})
	_, rewrapErr := client.Rewrap(t.Context(), "", []byte("vault:v1:AAAA"), AssociatedData{})
	for _, err := range []error{encryptErr, decryptErr, rewrapErr} {
		if ReasonOf(err) != "WRONG_PURPOSE" {
			t.Error(err)
		}
	}
}

func TestStreamOutlivesItsConnection(t *testing.T) {
	client, _ := start(t, Config{}, "ok")
	stream, err := client.Crypto().EncryptStream(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	client.Close()
	stream.Send(&kmsv1.EncryptStreamRequest{Plaintext: []byte("x")})
	if response, err := stream.Recv(); string(response.GetCiphertext()) != "x" {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != io.EOF {
		t.Error(err)
	}
}

func TestChecksumsCoverBatchItemsOfACopy(t *testing.T) {
	request := &kmsv1.BatchSignRequest{Items: []*kmsv1.SignItem{{Message: []byte("123456789")}}}
	sent, _ := withChecksums(request)
	item := sent.(*kmsv1.BatchSignRequest).Items[0]
	if item.GetMessageCrc32C() != 0xe3069283 || item.DigestCrc32C != nil || request.Items[0].MessageCrc32C != nil {
		t.Error(item, request)
	}
}

func TestDecryptsChaCha20Vector(t *testing.T) {
	type vector struct {
		Name, Plaintext, Ciphertext string
		DataKey                     string `json:"data_key"`
	}
	var file struct{ Vectors []vector }
	content, _ := os.ReadFile("../../tests/vectors/vectors.json")
	json.Unmarshal(content, &file)
	v := file.Vectors[slices.IndexFunc(file.Vectors, func(v vector) bool { return v.Name == "envelope-standard-chacha20" })]
	client, nodes := start(t, Config{Cache: &CacheLimits{}}, "ok")
	nodes[0].dataKey, _ = hex.DecodeString(v.DataKey)
	encrypted, _ := hex.DecodeString(v.Ciphertext)
	data := AssociatedData{Context: map[string]string{"path": "/etc/motd"}, AAD: []byte("aad")}

	if plaintext, err := client.Decrypt(t.Context(), encrypted, data); hex.EncodeToString(plaintext) != v.Plaintext {
		t.Error(err)
	}
	plaintext, err := client.Decrypt(t.Context(), encrypted[:len(encrypted)-1], data)
	if plaintext != nil || ReasonOf(err) != ReasonInvalidCiphertext || nodes[0].calls.Load() != 1 {
		t.Errorf("error %v after %d calls", err, nodes[0].calls.Load())
	}
}

func TestInvalidConfigurationSaysWhatToChange(t *testing.T) {
	for _, name := range []string{"CHANCERY_ADDR", "CHANCERY_CACERT", "CHANCERY_TOKEN", "CHANCERY_TOKEN_FILE"} {
		t.Setenv(name, "")
	}
	for want, config := range map[string]Config{
		"set CHANCERY_ADDR":   {},
		"use host:port":       {Addresses: []string{"https://kms.example.org"}},
		"set CHANCERY_CACERT": {Token: "t"},
		"remove one":          {Token: "t", TokenFile: "f"},
		"remove CAFile":       {CAFile: "f"},
		"use at most 24h":     {Addresses: []string{"[::1]"}, Cache: &CacheLimits{MaxAge: 25 * time.Hour}},
	} {
		if _, err := New(t.Context(), config); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want %q, got %v", want, err)
		}
	}
}

func (n *fakeNode) Encrypt(ctx context.Context, request *kmsv1.EncryptRequest) (*kmsv1.EncryptResponse, error) {
	if request.PlaintextCrc32C == nil || *request.PlaintextCrc32C != crc32.Checksum(request.Plaintext, castagnoli) {
		return nil, status.Error(codes.InvalidArgument, "no checksum")
	}
	switch step := n.script[min(int(n.calls.Add(1)), len(n.script))-1]; step {
	case "ok":
		echo := request.Name + " " + metadata.ValueFromIncomingContext(ctx, "authorization")[0]
		return &kmsv1.EncryptResponse{Ciphertext: []byte(echo)}, nil
	case "corrupt":
		return &kmsv1.EncryptResponse{Ciphertext: []byte("x"), CiphertextCrc32C: proto.Uint32(1)}, nil
	case "vault":
		return &kmsv1.EncryptResponse{Ciphertext: []byte("vault:v1:AAAA")}, nil
	case "hang":
		<-ctx.Done()
		return nil, status.Error(codes.DeadlineExceeded, "too slow")
	default:
		refusal, _ := status.New(codes.Unavailable, "refused").WithDetails(
			&errdetails.ErrorInfo{Domain: "chancery", Reason: step},
			&errdetails.RetryInfo{RetryDelay: durationpb.New(10 * time.Millisecond)})
		return nil, refusal.Err()
	}
}

func (n *fakeNode) Decrypt(context.Context, *kmsv1.DecryptRequest) (*kmsv1.DecryptResponse, error) {
	n.calls.Add(1)
	return &kmsv1.DecryptResponse{Plaintext: bytes.Clone(n.dataKey)}, nil
}

func (n *fakeNode) EncryptStream(stream kmsv1.CryptoService_EncryptStreamServer) error {
	request, err := stream.Recv()
	if err != nil {
		return err
	}
	return stream.Send(&kmsv1.EncryptStreamResponse{Ciphertext: request.Plaintext})
}

// start runs one node for each script, and returns a client with a token.
func start(t *testing.T, config Config, scripts ...string) (*Client, []*fakeNode) {
	// httptest has a certificate for 127.0.0.1.
	web := httptest.NewTLSServer(nil)
	web.Close()
	config.CAFile = filepath.Join(t.TempDir(), "ca.pem")
	root := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw})
	os.WriteFile(config.CAFile, root, 0o600)
	if config.TokenFile == "" {
		config.Token = "token"
	}
	var nodes []*fakeNode
	for _, script := range scripts {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		node := &fakeNode{script: strings.Fields(script)}
		server := grpc.NewServer(grpc.Creds(credentials.NewTLS(&tls.Config{Certificates: web.TLS.Certificates})))
		kmsv1.RegisterCryptoServiceServer(server, node)
		go server.Serve(listener)
		t.Cleanup(server.Stop)
		nodes, config.Addresses = append(nodes, node), append(config.Addresses, listener.Addr().String())
	}
	client, err := New(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client, nodes
}
