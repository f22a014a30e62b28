// Command workload is a go-spiffe workload for the acceptance suites.
//
// It reads one command per line from standard input and prints one line in reply, "ok RESULT" or "error MESSAGE".
// The commands are listed in harness/workload.py. Its argument is a descriptor set of the Chancery API.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

const timeout = 30 * time.Second

type workload struct {
	x509 *workloadapi.X509Source
	jwt  *workloadapi.JWTSource
	api  *protoregistry.Files
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var descriptors descriptorpb.FileDescriptorSet
	if err := proto.Unmarshal(must(os.ReadFile(os.Args[1])), &descriptors); err != nil {
		log.Fatal(err)
	}
	w := workload{
		x509: must(workloadapi.NewX509Source(ctx)),
		jwt:  must(workloadapi.NewJWTSource(ctx)),
		api:  must(protodesc.NewFiles(&descriptors)),
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if result, err := w.execute(strings.Fields(lines.Text())); err != nil {
			fmt.Printf("error %q\n", err)
		} else {
			fmt.Println("ok", result)
		}
	}
}

func (w workload) execute(command []string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	switch command[0] {
	case "certificate":
		svid, err := w.x509.GetX509SVID()
		if err != nil {
			return "", err
		}
		return base64.StdEncoding.EncodeToString(svid.Certificates[0].Raw), nil
	case "fetch-jwt":
		svid, err := w.jwt.FetchJWTSVID(ctx, jwtsvid.Params{Audience: command[1]})
		if err != nil {
			return "", err
		}
		return svid.Marshal(), nil
	case "validate-jwt":
		svid, err := jwtsvid.ParseAndValidate(command[2], w.jwt, command[1:2])
		if err != nil {
			return "", err
		}
		return svid.ID.String(), nil
	case "listen":
		return w.listen(command[1])
	case "dial":
		return w.dial(w.x509, command[1], command[2])
	case "dial-trusting":
		trustDomain := spiffeid.RequireFromString(command[3]).TrustDomain()
		return w.dial(must(x509bundle.Load(trustDomain, command[1])), command[2], command[3])
	case "encrypt":
		request := fmt.Sprintf(`{"name": %q, "plaintext": %q}`, command[3], command[4])
		return w.call(ctx, command[1], command[2], "Encrypt", request, "ciphertext")
	case "decrypt":
		request := fmt.Sprintf(`{"parent": %q, "ciphertext": %q}`, command[3], command[4])
		return w.call(ctx, command[1], command[2], "Decrypt", request, "plaintext")
	}
	return "", fmt.Errorf("unknown command %s", command[0])
}

func (w workload) listen(clientID string) (string, error) {
	config := tlsconfig.MTLSServerConfig(w.x509, w.x509, authorize(clientID))
	listener, err := tls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		return "", err
	}
	go func() {
		for {
			connection := must(listener.Accept())
			if _, err := io.WriteString(connection, "hello"); err != nil {
				log.Print(err)
			}
			connection.Close()
		}
	}()
	return listener.Addr().String(), nil
}

func (w workload) dial(roots x509bundle.Source, address, serverID string) (string, error) {
	config := tlsconfig.MTLSClientConfig(w.x509, roots, authorize(serverID))
	connection, err := tls.DialWithDialer(&net.Dialer{Timeout: timeout}, "tcp", address, config)
	if err != nil {
		return "", err
	}
	defer connection.Close()
	greeting, err := io.ReadAll(connection)
	return string(greeting), err
}

// call invokes a method of CryptoService on a new connection and returns one bytes field of the response.
func (w workload) call(ctx context.Context, address, serverID, name, json, field string) (string, error) {
	config := tlsconfig.MTLSClientConfig(w.x509, w.x509, authorize(serverID))
	config.ServerName = "spiffe.chancery.internal"
	connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	if err != nil {
		return "", err
	}
	defer connection.Close()

	const service = "chancery.kms.v1.CryptoService"
	method := must(w.api.FindDescriptorByName(protoreflect.FullName(service + "." + name))).(protoreflect.MethodDescriptor)
	request, response := dynamicpb.NewMessage(method.Input()), dynamicpb.NewMessage(method.Output())
	if err := protojson.Unmarshal([]byte(json), request); err != nil {
		return "", err
	}
	if err := connection.Invoke(ctx, "/"+service+"/"+name, request, response); err != nil {
		return "", err
	}
	value := response.Get(method.Output().Fields().ByName(protoreflect.Name(field)))
	return base64.StdEncoding.EncodeToString(value.Bytes()), nil
}

func authorize(id string) tlsconfig.Authorizer {
	return tlsconfig.AuthorizeID(spiffeid.RequireFromString(id))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
