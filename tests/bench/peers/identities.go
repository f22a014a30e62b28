// Compares Chancery with SPIRE, and measures the time from an entry to its workload through each product's agent.

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

const (
	fetchSVIDMethod = "/SpiffeWorkloadAPI/FetchX509SVID"
	// entryPath is the start of every workload's SPIFFE ID path.
	entryPath = "/ns/default/"
	// generatorAgent is the name under which the load generator enrolls. hostAgent is the product's own agent.
	generatorAgent, hostAgent = "generator", "host"
	generatorID               = "spiffe://example.org" + entryPath + generatorAgent

	// Chancery's agent has this many calls in flight (ISSUANCES_MAX). SPIRE's has one, with up to 500 requests.
	agentCallsInFlight = 16

	deliverySamples = 31
	// A random pause precedes each entry, so that the entries do not keep step with a polling interval.
	deliveryPauseMin, deliveryPauseMax = 100 * time.Millisecond, 400 * time.Millisecond
)

// identityServer is a server that issues SVIDs to agents.
type identityServer interface {
	server
	// enrollGenerator makes the load generator the agent generatorAgent, unless it already is.
	enrollGenerator(work *workspace) error
	// agentCommand returns the program and arguments that run the agent hostAgent, and the path of its socket.
	agentCommand(work *workspace) (command []string, socket string, err error)
	// createEntry has the agent issue an SVID for entryPath+name and dnsName to the processes of this user.
	createEntry(agent, name string) error
}

// delivery is the measurement of one agent.
type delivery struct {
	product
	// latencies has the time from each entry to its SVID, in ascending order.
	latencies []time.Duration
}

func (d delivery) median() time.Duration { return d.latencies[len(d.latencies)/2] }

// runSVIDCase returns the turns of Chancery and of SPIRE.
func runSVIDCase(work *workspace, c benchmarkCase, chancery, spire identityServer) ([]turns, error) {
	for _, s := range []identityServer{chancery, spire} {
		if err := s.enrollGenerator(work); err != nil {
			return nil, fmt.Errorf("%s: %w", s.process().version, err)
		}
	}
	return runCase(work.ctx, c, []server{chancery, spire})
}

// runDeliveryCase creates entries in each server in turn. It does not wait for an SVID before it creates the next
// entry, because SPIRE takes seconds for each.
func runDeliveryCase(work *workspace, servers ...identityServer) ([]delivery, error) {
	ctx, cancel := context.WithTimeout(work.ctx, 2*responseTimeout)
	defer cancel()
	agents, arrivals := make([]*process, len(servers)), make([]func() ([]time.Time, error), len(servers))
	for i, s := range servers {
		var stream grpc.ClientStream
		var err error
		if agents[i], stream, err = startAgent(ctx, work, s); err != nil {
			return nil, err
		}
		arrivals[i] = watchArrivals(stream)
	}
	created := make([][]time.Time, len(servers))
	for sample := range deliverySamples {
		for i, s := range servers {
			time.Sleep(deliveryPauseMin + rand.N(deliveryPauseMax-deliveryPauseMin))
			created[i] = append(created[i], time.Now())
			if err := s.createEntry(hostAgent, sampleName(sample)); err != nil {
				return nil, err
			}
		}
	}
	results := make([]delivery, len(servers))
	for i, agent := range agents {
		arrived, streamErr := arrivals[i]()
		memory, memoryErr := agent.memory()
		if err := errors.Join(streamErr, memoryErr); err != nil {
			return nil, fmt.Errorf("%s: %w", agent.version, err)
		}
		results[i].product = product{agent.version, memory}
		for sample, start := range created[i] {
			results[i].latencies = append(results[i].latencies, arrived[sample].Sub(start))
		}
		slices.Sort(results[i].latencies)
	}
	return results, nil
}

// startAgent returns the agent, and a FetchX509SVID stream that has delivered its first response.
func startAgent(ctx context.Context, work *workspace, s identityServer) (*process, grpc.ClientStream, error) {
	command, socket, err := s.agentCommand(work)
	if err != nil {
		return nil, nil, err
	}
	// An agent ends the stream of a workload that has no entry.
	if err := s.createEntry(hostAgent, "first"); err != nil {
		return nil, nil, err
	}
	ctx = metadata.AppendToOutgoingContext(ctx, "workload.spiffe.io", "true")
	var stream grpc.ClientStream
	agent, err := work.start(s.process().version, work.command(command[0], command[1:]...), func() error {
		conn, err := dialSocket(socket)
		if err != nil {
			return err
		}
		context.AfterFunc(ctx, func() { conn.Close() })
		if stream, err = conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, fetchSVIDMethod); err != nil {
			conn.Close()
			return err
		}
		return errors.Join(stream.SendMsg([]byte{}), stream.RecvMsg(new([]byte)))
	})
	return agent, stream, err
}

// watchArrivals reads the stream. The returned function waits for the SVIDs of all samples, and returns when each came.
func watchArrivals(stream grpc.ClientStream) func() ([]time.Time, error) {
	arrived, result := make([]time.Time, deliverySamples), make(chan error, 1)
	go func() {
		var err error
		for err == nil && slices.ContainsFunc(arrived, time.Time.IsZero) {
			var response []byte
			err = stream.RecvMsg(&response)
			now := time.Now()
			for sample := range arrived {
				if arrived[sample].IsZero() && bytes.Contains(response, []byte(entryPath+sampleName(sample))) {
					arrived[sample] = now
				}
			}
		}
		result <- err
	}()
	return func() ([]time.Time, error) { return arrived, <-result }
}

// sampleName has a fixed length, so that no name contains another.
func sampleName(sample int) string { return fmt.Sprintf("sample-%03d", sample) }
