// Command fleet is a go-spiffe service that calls its peers all the time, for the suite `spire_migration`.
//
//	fleet serve SPIFFE_ID ADDRESS STATUS_ADDRESS PEER_ADDRESS...
//	fleet call METHOD HEX_REQUEST [METADATA_KEY VALUE]...
//
// Each call of `serve` makes a new mutual TLS connection and presents a JWT-SVID. `call` sends one encoded request to
// the agent, and prints the first reply or the error. SPIFFE_ENDPOINT_SOCKET selects the agent.
package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

const timeout = 30 * time.Second

// report is what the status address returns. A POST to it starts the calls.
type report struct {
	Calls    int
	Failures []string
	// Certificate and Token are the credentials of the last call.
	Certificate []byte
	Token       string
}

func main() {
	if os.Args[1] == "call" {
		call(os.Args[2], must(hex.DecodeString(os.Args[3])), os.Args[4:])
	} else {
		serve(spiffeid.RequireFromString(os.Args[2]), os.Args[3], os.Args[4], os.Args[5:])
	}
}

func serve(id spiffeid.ID, address, statusAddress string, peers []string) {
	ctx := context.Background()
	pick := func(svids []*x509svid.SVID) *x509svid.SVID {
		return svids[slices.IndexFunc(svids, func(svid *x509svid.SVID) bool { return svid.ID == id })]
	}
	certificates := must(workloadapi.NewX509Source(ctx, workloadapi.WithDefaultX509SVIDPicker(pick)))
	tokens := must(workloadapi.NewJWTSource(ctx))
	anyPeer := tlsconfig.AuthorizeMemberOf(id.TrustDomain())

	server := http.Server{Addr: address, TLSConfig: tlsconfig.MTLSServerConfig(certificates, certificates, anyPeer)}
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := jwtsvid.ParseAndValidate(r.Header.Get("Token"), tokens, []string{"fleet"}); err != nil {
			http.Error(w, err.Error(), http.StatusUnauthorized)
		}
	})
	go func() { log.Fatal(server.ListenAndServeTLS("", "")) }()

	var mutex sync.Mutex
	state, started := report{Failures: []string{}}, make(chan struct{})
	go func() {
		log.Fatal(http.ListenAndServe(statusAddress, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost {
				close(started)
			}
			mutex.Lock()
			defer mutex.Unlock()
			json.NewEncoder(w).Encode(state)
		})))
	}()
	<-started

	config := tlsconfig.MTLSClientConfig(certificates, certificates, anyPeer)
	client := http.Client{Timeout: timeout, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	token := ""
	for round := 0; ; round++ {
		// The extra audience avoids the agent's cache. While the agent restarts, the last token stays in use.
		params := jwtsvid.Params{Audience: "fleet", ExtraAudiences: []string{fmt.Sprint(round / 10)}, Subject: id}
		if svid, err := tokens.FetchJWTSVID(ctx, params); err == nil {
			token = svid.Marshal()
		} else {
			log.Print(err)
		}
		for _, peer := range peers {
			err := get(client, peer, token)
			mutex.Lock()
			state.Calls, state.Token = state.Calls+1, token
			state.Certificate = must(certificates.GetX509SVID()).Certificates[0].Raw
			if err != nil {
				state.Failures = append(state.Failures, fmt.Sprintf("%s %s: %s", time.Now().Format(time.TimeOnly), peer, err))
			}
			mutex.Unlock()
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func get(client http.Client, address, token string) error {
	request := must(http.NewRequest(http.MethodGet, "https://"+address, nil))
	request.Header.Set("Token", token)
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if body, err := io.ReadAll(response.Body); err != nil || response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s: %v", response.Status, body, err)
	}
	return nil
}

// call carries both messages as the unknown fields of an empty one, so that no field is lost.
func call(method string, encoded []byte, pairs []string) {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(context.Background(), pairs...), timeout)
	defer cancel()
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	connection := must(grpc.NewClient(os.Getenv("SPIFFE_ENDPOINT_SOCKET"), plain))
	var request, reply emptypb.Empty
	request.ProtoReflect().SetUnknown(encoded)
	isDuplex := method == "/envoy.service.secret.v3.SecretDiscoveryService/StreamSecrets"
	stream := must(connection.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: isDuplex}, method))
	stream.SendMsg(&request)
	result := status.Convert(stream.RecvMsg(&reply))
	replyHex := hex.EncodeToString(must(proto.Marshal(&reply)))
	json.NewEncoder(os.Stdout).Encode([]string{result.Code().String(), result.Message(), replyHex})
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
