package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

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

// fill ends early on SIGUSR1, so that a slow run can still be measured.
func fill(count int, duration time.Duration) {
	var started atomic.Int64
	var workers sync.WaitGroup
	deadline := time.Now().Add(duration)
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGUSR1)
	defer stop()
	for range min(fillConnections, count/pageItems) {
		client := dial()
		workers.Go(func() {
			for time.Now().Before(deadline) && running.Err() == nil {
				number := int(started.Add(1)) - 1
				if number >= count {
					return
				}
				createKey(client, keyName(number))
			}
		})
	}
	workers.Wait()
	fmt.Println(min(int(started.Load()), count))
}

// createKey retries, because a call to a busy machine can time out, with or without effect.
func createKey(client *kmipclient.Client, name string) {
	create := client.Create().AES(256, usage).WithName(name).WithAttribute(kmip.AttributeNameObjectGroup, group)
	for deadline := time.Now().Add(5 * time.Minute); ; time.Sleep(time.Second) {
		_, err := create.Exec()
		if err == nil || strings.Contains(err.Error(), "already has the name") {
			return
		}
		if time.Now().After(deadline) {
			panic(err)
		}
	}
}

// measure makes one call at a time on one connection. It chooses among all keys at random.
func measure(count, calls, serverPID int) {
	client, results := dial(), map[string]map[string]float64{}
	repeat := func(operation string, call func(number int)) {
		start, before := time.Now(), cpuSeconds(serverPID)
		for number := range calls {
			call(number)
		}
		results[operation] = map[string]float64{
			"rate": float64(calls) / time.Since(start).Seconds(),
			"cpu":  (cpuSeconds(serverPID) - before) / float64(calls),
		}
	}
	var located []string
	repeat("Locate by name", func(int) {
		located = append(located, locate(client.Locate().WithName(keyName(rand.IntN(count))), 1)...)
	})
	repeat("Locate by group, 16 items", func(int) {
		locate(client.Locate().WithMaxItems(pageItems).WithAttribute(kmip.AttributeNameObjectGroup, group), pageItems)
	})
	repeat("Get", func(number int) { material(client, located[number]) })
	os.Stdout.Write(must(json.Marshal(results)))
}

func locate(request kmipclient.ExecLocate, expected int) []string {
	found := request.MustExec().UniqueIdentifier
	expect("the number of located keys", len(found), expected)
	return found
}

// cpuSeconds returns the user and system time of all threads of a process. /proc has it only in hundredths.
func cpuSeconds(pid int) float64 {
	var used syscall.Timespec
	// The result of clock_getcpuclockid(3) on Linux.
	clock := ^pid<<3 | 2
	_, _, errno := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(clock), uintptr(unsafe.Pointer(&used)), 0)
	expect("the error of clock_gettime", errno, syscall.Errno(0))
	return time.Duration(used.Nano()).Seconds()
}
