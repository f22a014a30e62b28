// Calls a KMIP server with kmip-go. Usage: kmip ADDRESS DIRECTORY COMMAND ARGUMENT...
//
// DIRECTORY has the files of `chancery auth kmip enroll`. The commands are:
//
//	store                    creates a key, and prints its identifier and material
//	load IDENTIFIER          prints a key's material
//	lifecycle MINOR          calls every operation that KMIP 1.MINOR has, and checks the results
//	fill COUNT DURATION      creates the benchmark's keys until there are COUNT or the time is up, and prints how many
//	measure COUNT CALLS PID  prints each operation's calls per second, and CPU seconds of PID for each call, as JSON
package main

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"time"

	"github.com/ovh/kmip-go"
	"github.com/ovh/kmip-go/kmipclient"
)

const usage = kmip.CryptographicUsageEncrypt | kmip.CryptographicUsageDecrypt

func main() {
	switch arguments := os.Args[4:]; os.Args[3] {
	case "store":
		client := dial()
		id := client.Create().AES(256, usage).MustExec().UniqueIdentifier
		client.Activate(id).MustExec()
		fmt.Printf("%s %x\n", id, material(client, id))
	case "load":
		fmt.Printf("%x\n", material(dial(), arguments[0]))
	case "lifecycle":
		minor := int32(must(strconv.Atoi(arguments[0])))
		lifecycle(dial(kmipclient.EnforceVersion(kmip.ProtocolVersion{ProtocolVersionMajor: 1, ProtocolVersionMinor: minor})))
	case "fill":
		fill(must(strconv.Atoi(arguments[0])), must(time.ParseDuration(arguments[1])))
	case "measure":
		measure(must(strconv.Atoi(arguments[0])), must(strconv.Atoi(arguments[1])), must(strconv.Atoi(arguments[2])))
	default:
		panic("unknown command")
	}
}

// dial connects. Unless an option sets the version, the client negotiates it with Discover Versions.
func dial(options ...kmipclient.Option) *kmipclient.Client {
	file := func(name string) string { return filepath.Join(os.Args[2], name) }
	certificate := kmipclient.WithClientCertFiles(file("client.crt"), file("client.key"))
	return must(kmipclient.Dial(os.Args[1], append(options, certificate, kmipclient.WithRootCAFile(file("ca.crt")))...))
}

func material(client *kmipclient.Client, id string) []byte {
	return must(client.Get(id).MustExec().SymmetricKey())
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func expect(what string, actual, expected any) {
	if !reflect.DeepEqual(actual, expected) {
		panic(fmt.Sprintf("%s: expected %v, got %v", what, expected, actual))
	}
}
