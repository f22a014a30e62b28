// Drives the servers in turns and measures them.

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

const (
	// verifiedPerTurn is the number of responses that are decrypted or verified after a turn.
	verifiedPerTurn = 32
	// settleTime follows a turn, so that work that a server does after responding counts as its CPU time.
	settleTime = 100 * time.Millisecond
	// responseTimeout is how long a turn waits for its last responses.
	responseTimeout = time.Minute
)

// turn is the measurement of one server under one load.
type turn struct {
	// rate is in calls per second.
	rate float64
	// p99, serverCPU and generatorCPU are in seconds per call.
	p99, serverCPU, generatorCPU float64
	// otherLoad is the number of cores that were used by neither the server nor the load generator.
	otherLoad   float64
	residentMiB float64
	// otherTenant has the latency of each call of the other tenant.
	otherTenant []time.Duration
}

// turns is all turns of one server in one case.
type turns []turn

// runCase returns the turns of each server. The order of the servers changes with each round.
func runCase(ctx context.Context, c benchmarkCase, servers []server) ([]turns, error) {
	results := make([]turns, len(servers))
	for round := range *rounds {
		for offset := range servers {
			i := (round + offset) % len(servers)
			measured, err := runTurn(ctx, c, servers[i])
			if err != nil {
				return nil, fmt.Errorf("%s: %w", servers[i].process().version, err)
			}
			results[i] = append(results[i], measured)
		}
	}
	return results, nil
}

func runTurn(ctx context.Context, c benchmarkCase, s server) (turn, error) {
	work, err := s.workload(c)
	if err != nil {
		return turn{}, err
	}
	connections, err := s.connect(c)
	if err != nil {
		return turn{}, err
	}
	length, callsPerCaller := *turnLength, math.MaxInt
	if c.otherTenant {
		length *= otherTenantTurnFactor
	}
	if c.callsMax > 0 {
		// The warm-up adds a tenth.
		callsPerCaller = c.callsMax / *rounds / c.callers * 10 / 11
	}
	// Closing the connections also ends calls that get no response.
	ctx, cancel := context.WithTimeout(ctx, length+responseTimeout)
	defer cancel()
	context.AfterFunc(ctx, func() {
		for _, conn := range connections {
			conn.Close()
		}
	})

	// Complete the handshakes and fill the caches.
	if _, err := drive(connections, work, length/10, callsPerCaller/10); err != nil {
		return turn{}, err
	}
	if c.otherTenant {
		// Its connection has been idle, and may need a new handshake.
		conn, first := s.otherTenant()
		if _, err := conn.call(first); err != nil {
			return turn{}, err
		}
	}
	before, beforeErr := s.process().cpuTimes()
	start, stopOtherTenant := time.Now(), func() ([]time.Duration, error) { return nil, nil }
	if c.otherTenant {
		stopOtherTenant = startOtherTenant(s.otherTenant())
	}
	calls, callErr := drive(connections, work, length, callsPerCaller)
	elapsed := time.Since(start)
	otherTenant, otherTenantErr := stopOtherTenant()
	time.Sleep(settleTime)
	after, afterErr := s.process().cpuTimes()
	total := time.Since(start)
	memory, memoryErr := s.process().memory()
	if err := errors.Join(callErr, otherTenantErr, beforeErr, afterErr, memoryErr); err != nil {
		return turn{}, err
	}

	count := float64(len(calls.latencies))
	if batching, ok := s.(batchingServer); ok {
		count *= float64(batching.itemsPerCall(c))
	}
	serverCPU, generatorCPU := after.server-before.server, after.generator-before.generator
	return turn{
		rate:         count / elapsed.Seconds(),
		p99:          p99(calls.latencies).Seconds(),
		serverCPU:    serverCPU.Seconds() / count,
		generatorCPU: generatorCPU.Seconds() / count,
		otherLoad:    max(0, (after.machine-before.machine-serverCPU-generatorCPU).Seconds()/total.Seconds()),
		residentMiB:  memory.resident,
		otherTenant:  otherTenant,
	}, errors.Join(verifySample(work, calls.sample), s.finishTurn())
}

// completedCalls has the latency of every call, and a random sample of the responses.
type completedCalls struct {
	latencies []time.Duration
	sample    [][]byte
}

// drive runs one caller per connection for the given time.
func drive(connections []connection, work workload, length time.Duration, callsMax int) (completedCalls, error) {
	results, errs := make([]completedCalls, len(connections)), make([]error, len(connections))
	deadline, sampleSize := time.Now().Add(length), max(1, verifiedPerTurn/len(connections))
	var callers sync.WaitGroup
	for i, conn := range connections {
		callers.Add(1)
		go func() {
			defer callers.Done()
			results[i], errs[i] = callUntil(conn, work, deadline, callsMax, sampleSize)
		}()
	}
	callers.Wait()
	var all completedCalls
	for i, result := range results {
		if errs[i] != nil {
			return all, errs[i]
		}
		all.latencies, all.sample = append(all.latencies, result.latencies...), append(all.sample, result.sample...)
	}
	return all, nil
}

// callUntil makes at least one call.
func callUntil(conn connection, work workload, deadline time.Time, callsMax, sampleSize int) (completedCalls, error) {
	var calls completedCalls
	for {
		next := work.next()
		start := time.Now()
		response, err := conn.call(next)
		end := time.Now()
		if err != nil {
			return calls, err
		}
		if !work.check(response) {
			return calls, fmt.Errorf("unexpected response %.200q", response)
		}
		calls.latencies = append(calls.latencies, end.Sub(start))
		if len(calls.sample) < sampleSize {
			calls.sample = append(calls.sample, response)
		} else if i := rand.IntN(len(calls.latencies)); i < sampleSize {
			calls.sample[i] = response
		}
		if end.After(deadline) || len(calls.latencies) >= callsMax {
			return calls, nil
		}
	}
}

// startOtherTenant sends r at a fixed interval. The returned function stops it and returns the latencies.
func startOtherTenant(conn connection, r request) func() ([]time.Duration, error) {
	var latencies []time.Duration
	stop, result := make(chan struct{}), make(chan error, 1)
	go func() {
		ticker := time.NewTicker(otherTenantInterval)
		defer ticker.Stop()
		for {
			start := time.Now()
			if _, err := conn.call(r); err != nil {
				result <- fmt.Errorf("the other tenant: %w", err)
				return
			}
			latencies = append(latencies, time.Since(start))
			select {
			case <-stop:
				result <- nil
				return
			case <-ticker.C:
			}
		}
	}()
	return func() ([]time.Duration, error) {
		close(stop)
		err := <-result
		return latencies, err
	}
}

func verifySample(work workload, sample [][]byte) error {
	seen := map[string]bool{}
	for _, response := range sample {
		unique, err := work.verify(response)
		if err != nil {
			return fmt.Errorf("wrong response: %w", err)
		}
		if unique != "" && seen[unique] {
			return errors.New("two calls got the same response")
		}
		seen[unique] = true
	}
	return nil
}

// sorted returns one figure of each turn, in ascending order.
func (t turns) sorted(figure func(turn) float64) []float64 {
	values := make([]float64, len(t))
	for i := range t {
		values[i] = figure(t[i])
	}
	slices.Sort(values)
	return values
}

func (t turns) median(figure func(turn) float64) float64 {
	return t.sorted(figure)[(len(t)-1)/2]
}

func (t turns) rate() float64 {
	return t.median(func(t turn) float64 { return t.rate })
}

func (t turns) serverCPU() float64 {
	return t.median(func(t turn) float64 { return t.serverCPU })
}

// otherTenantP99 covers the calls of all turns.
func (t turns) otherTenantP99() time.Duration {
	var latencies []time.Duration
	for _, turn := range t {
		latencies = append(latencies, turn.otherTenant...)
	}
	return p99(latencies)
}

func p99(latencies []time.Duration) time.Duration {
	slices.Sort(latencies)
	return latencies[len(latencies)*99/100]
}
