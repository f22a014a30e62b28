package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovh/kmip-go"
	"github.com/ovh/kmip-go/kmipclient"
)

const (
	// Every key is in this group, so the search by group matches all of them.
	group           = "benchmark"
	pageItems       = 16
	fillConnections = 16
)

func keyName(number int) string {
	return fmt.Sprintf("key-%d", number)
}

func fill(count int, duration time.Duration) {
	var started atomic.Int64
	var workers sync.WaitGroup
	deadline := time.Now().Add(duration)
	for range min(fillConnections, count/pageItems) {
		workers.Go(func() {
			client := dial()
			for time.Now().Before(deadline) {
				number := int(started.Add(1)) - 1
				if number >= count {
					return
				}
				create := client.Create().AES(256, usage).WithName(keyName(number))
				create.WithAttribute(kmip.AttributeNameObjectGroup, group).MustExec()
			}
		})
	}
	workers.Wait()
	fmt.Println(min(int(started.Load()), count))
}

// measure makes one call at a time on one connection. It chooses among all keys at random.
func measure(count int, duration time.Duration) {
	client, rates := dial(), map[string]float64{}
	var located []string
	rates["Locate by name"] = rate(duration, func() {
		located = append(located, locate(client.Locate().WithName(keyName(rand.IntN(count))), 1)...)
	})
	rates["Locate by group, 16 items"] = rate(duration, func() {
		locate(client.Locate().WithMaxItems(pageItems).WithAttribute(kmip.AttributeNameObjectGroup, group), pageItems)
	})
	rates["Get"] = rate(duration, func() { material(client, located[rand.IntN(len(located))]) })
	os.Stdout.Write(must(json.Marshal(rates)))
}

func locate(request kmipclient.ExecLocate, expected int) []string {
	found := request.MustExec().UniqueIdentifier
	expect("the number of located keys", len(found), expected)
	return found
}

func rate(duration time.Duration, call func()) float64 {
	calls, start := 0, time.Now()
	for ; time.Since(start) < duration; calls++ {
		call()
	}
	return float64(calls) / time.Since(start).Seconds()
}
