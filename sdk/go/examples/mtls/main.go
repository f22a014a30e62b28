// An HTTPS server and client that authenticate each other with go-spiffe. To run them, follow docs/start/mtls.md.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

const address = "127.0.0.1:8443"

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 || os.Args[1] != "serve" && os.Args[1] != "call" {
		log.Fatalf("usage: %s serve|call", os.Args[0])
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	// The source gets this process's SVID and the bundle from the agent, and keeps both current.
	source, err := workloadapi.NewX509Source(ctx)
	if err != nil {
		log.Fatal("error: no identity; check SPIFFE_ENDPOINT_SOCKET and `chancery entry list`: ", err)
	}
	defer source.Close()
	if os.Args[1] == "serve" {
		err = serve(source)
	} else {
		err = call(source)
	}
	if err != nil {
		log.Fatal("error: ", err)
	}
}

func serve(source *workloadapi.X509Source) error {
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "hello,", r.TLS.PeerCertificates[0].URIs[0])
	})
	web := spiffeid.RequireFromString("spiffe://dev.chancery/ns/default/web")
	config := tlsconfig.MTLSServerConfig(source, source, tlsconfig.AuthorizeID(web))
	server := http.Server{Addr: address, TLSConfig: config}
	return server.ListenAndServeTLS("", "")
}

func call(source *workloadapi.X509Source) error {
	api := spiffeid.RequireFromString("spiffe://dev.chancery/ns/default/api")
	config := tlsconfig.MTLSClientConfig(source, source, tlsconfig.AuthorizeID(api))
	client := http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	response, err := client.Get("https://" + address)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	_, err = io.Copy(os.Stdout, response.Body)
	return err
}
