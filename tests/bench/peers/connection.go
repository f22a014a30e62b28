// Connections that carry encoded requests over gRPC or HTTP/1.1.

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// windowBytes is the Go SDK's flow control window.
const windowBytes = 4 << 20

type connection interface {
	call(r request) ([]byte, error)
	Close() error
}

// dialEach opens count connections.
func dialEach(count int, dial func() (connection, error)) ([]connection, error) {
	connections := make([]connection, count)
	for i := range connections {
		var err error
		if connections[i], err = dial(); err != nil {
			return nil, err
		}
	}
	return connections, nil
}

// grpcConnection can be shared by callers.
type grpcConnection struct{ *grpc.ClientConn }

func dialGRPC(address string, config *tls.Config) (connection, error) {
	client, err := grpc.NewClient("passthrough:///"+address, grpc.WithNoProxy(),
		grpc.WithStaticStreamWindowSize(windowBytes), grpc.WithStaticConnWindowSize(windowBytes),
		grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(bytesCodec{})))
	return grpcConnection{client}, err
}

// dialSocket connects to a Unix socket, without TLS.
func dialSocket(path string) (grpcConnection, error) {
	client, err := grpc.NewClient("unix://"+path, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(bytesCodec{})))
	return grpcConnection{client}, err
}

func (c grpcConnection) call(r request) (response []byte, err error) {
	err = c.Invoke(context.Background(), r.path, r.body, &response)
	return response, err
}

// bytesCodec passes encoded messages through unchanged.
type bytesCodec struct{}

func (bytesCodec) Name() string { return "proto" }

func (bytesCodec) Marshal(message any) ([]byte, error) { return message.([]byte), nil }

func (bytesCodec) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = bytes.Clone(data)
	return nil
}

// httpConnection serves one caller. It does not use http.Client, whose goroutines would take CPU time from the server.
type httpConnection struct {
	*tls.Conn
	reader  *bufio.Reader
	headers string
	buffer  []byte
}

// dialHTTP opens a connection whose requests all have the header line credential.
func dialHTTP(address string, config *tls.Config, credential string) (connection, error) {
	conn, err := tls.Dial("tcp", address, config)
	if err != nil {
		return nil, err
	}
	headers := fmt.Sprintf("Host: %s\r\nContent-Type: application/json\r\n%s\r\n", address, credential)
	return &httpConnection{Conn: conn, reader: bufio.NewReader(conn), headers: headers}, nil
}

// call sends a POST request, or a GET request if there is no body.
func (c *httpConnection) call(r request) ([]byte, error) {
	method := http.MethodPost
	if r.body == nil {
		method = http.MethodGet
	}
	c.buffer = fmt.Appendf(c.buffer[:0], "%s %s HTTP/1.1\r\n%sContent-Length: %d\r\n\r\n%s",
		method, r.path, c.headers, len(r.body), r.body)
	if _, err := c.Write(c.buffer); err != nil {
		return nil, err
	}
	response, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= 300 {
		err = fmt.Errorf("%s: %s: %.300s", r.path, response.Status, body)
	}
	return body, err
}
