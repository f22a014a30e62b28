// The cases that are compared, and the interface that a server implements to run them.

package main

import "time"

// benchmarkCase is one kind of load. Each caller sends its next call when it has the previous response.
type benchmarkCase struct {
	name      string
	operation operation
	callers   int
	// protocol applies to Chancery. Vault always gets one HTTP/1.1 connection per caller.
	protocol protocol
	// target is the rate that Chancery should reach, as a multiple of SPIRE's or audited Vault's. cpuTarget is the
	// same for the peer's CPU time for each call, as a multiple of Chancery's. Zero means no target.
	target, cpuTarget float64
	// renewsLikeAgent makes each caller a connection that requests SVIDs as the product's own agent does.
	renewsLikeAgent bool
	// otherTenant adds a caller that encrypts in another namespace, and measures its latency.
	otherTenant bool
	// callsMax limits the calls of all turns together. Zero means no limit.
	callsMax int
}

var allCases = []benchmarkCase{
	{name: "Encrypt, one call at a time", operation: encrypt, callers: 1, target: 1.3},
	{name: "Encrypt, 16 in flight on one connection", operation: encrypt, callers: 16, protocol: sharedGRPC, target: 6},
	{name: "Encrypt, 16 connections", operation: encrypt, callers: 16, target: 5, cpuTarget: 10},
	{name: "Encrypt over HTTP/JSON, 16 connections", operation: encrypt, callers: 16, protocol: httpJSON, target: 4},
	{name: "Encrypt over the Vault API, 16 connections", operation: encrypt, callers: 16, protocol: vaultAPI, target: 4},
	{name: "Decrypt", operation: decrypt, callers: 16, protocol: sharedGRPC},
	{name: "Batch of 100 encryptions", operation: encryptBatch, callers: 16, protocol: sharedGRPC, target: 10},
	{name: "Sign with P-256", operation: sign, callers: 16, protocol: sharedGRPC, target: 4, cpuTarget: 7},
	{name: "Certificates, beside 20 encryptions a second", operation: issue, callers: 16, protocol: sharedGRPC,
		target: 5, cpuTarget: 7, otherTenant: true},
	// One requester may have half of the 20,000 certificates in a namespace's inventory.
	{name: "Stored certificates", operation: issueStored, callers: 16, protocol: sharedGRPC, target: 3, cpuTarget: 4,
		callsMax: 9_900},
	{name: "Create keys, one at a time", operation: createKey, callers: 1},
	{name: "X.509-SVIDs, 16 connections, against SPIRE", operation: issueSVID, callers: 16, target: 4, cpuTarget: 6},
	{name: "X.509-SVIDs in batches, against SPIRE", operation: issueSVID, callers: 4, renewsLikeAgent: true,
		target: 4, cpuTarget: 6},
	{name: "From an entry to its workload, against SPIRE", operation: deliverSVID},
	{name: "Slow disks and deferred audit sync", operation: compareSyncs},
}

const (
	batchItems = 100
	dnsSuffix  = "bench.example.org"
	dnsName    = "db." + dnsSuffix

	otherTenantInterval = 50 * time.Millisecond
	// A case with another tenant has longer turns, to collect enough of its calls for a 99th percentile.
	otherTenantTurnFactor = 4
	otherTenantP99Target  = 10 * time.Millisecond
	idleMemoryTargetMiB   = 50
)

var plaintext = []byte("0123456789abcdef0123456789abcdef")

type operation int

const (
	encrypt operation = iota
	decrypt
	encryptBatch
	sign
	// issue signs a certificate request and does not store the certificate.
	issue
	issueStored
	createKey
	// issueSVID needs SPIRE's server. deliverSVID also needs its agent, and is not a load.
	issueSVID
	deliverSVID
	// compareSyncs runs several loads on servers of its own.
	compareSyncs
)

type protocol int

const (
	// separateGRPC gives each caller its own gRPC connection.
	separateGRPC protocol = iota
	// sharedGRPC gives all callers one gRPC connection, as Chancery's SDKs do.
	sharedGRPC
	// httpJSON gives each caller its own HTTP/1.1 connection and a bearer token, as for Vault.
	httpJSON
	// vaultAPI sends Chancery's Vault listener the same requests as Vault, with the same client.
	vaultAPI
)

// server is a running server that has the keys, roles and credentials that the cases need.
type server interface {
	process() *process
	// connect returns one connection per caller, which may all be the same.
	connect(c benchmarkCase) ([]connection, error)
	workload(c benchmarkCase) (workload, error)
	// otherTenant returns an open connection and a request that encrypts with another tenant's key.
	otherTenant() (connection, request)
	// finishTurn completes the work that would otherwise run during the next server's turn.
	finishTurn() error
}

// batchingServer is a server whose calls can each count as several in the results.
type batchingServer interface {
	itemsPerCall(c benchmarkCase) int
}

// request is an encoded call. Encoding is not timed, because it would cost the load generator more for JSON.
type request struct {
	path string
	body []byte
}

// workload generates the calls of one case and checks their responses.
type workload struct {
	next func() request
	// check is a cheap test that every response must pass.
	check func(response []byte) bool
	// verify decrypts or verifies a sampled response after the turn. It returns a value that no other response may
	// have, or "" if responses can repeat.
	verify func(response []byte) (string, error)
}

func repeat(r request) func() request {
	return func() request { return r }
}
