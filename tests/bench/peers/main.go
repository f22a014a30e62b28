// Command peers compares Chancery with Vault and SPIRE on this machine. Run it with `make bench-peers`.
//
// It starts one node of each server on loopback, drives them in turns with the same load generator, and prints a
// Markdown report. It fails if any call fails or any response is wrong.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"syscall"
	"time"
)

const (
	defaultRounds     = 3
	defaultTurnLength = 1500 * time.Millisecond
	defaultIdleTime   = 20 * time.Second
)

var (
	chanceryPath = flag.String("chancery", "", "path of the chancery binary")
	vaultPath    = flag.String("vault", "", "path of the vault binary")
	spirePath    = flag.String("spire-server", "", "path of a spire-server binary, to compare with SPIRE too")
	spireAgent   = flag.String("spire-agent", "", "path of a spire-agent binary, to compare the agents too")
	repository   = flag.String("repository", "../../..", "path of the Chancery repository")
	rounds       = flag.Int("rounds", defaultRounds, "number of turns that each server gets in each case")
	turnLength   = flag.Duration("turn", defaultTurnLength, "length of a turn")
	idleTime     = flag.Duration("idle", defaultIdleTime, "how long the servers are idle before their memory is read")
	only         = flag.String("only", "", "run only the cases that match this regular expression, and change no files")
	counts       = flag.Bool("counts", false, "count Chancery's instructions and allocations instead")
	record       = flag.Bool("record", false, "with -counts, record the counts instead of comparing them")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	// The load generator shares the cores with the servers, so it trades memory for CPU time.
	debug.SetGCPercent(800)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	if *chanceryPath == "" || *vaultPath == "" && !*counts || *rounds < 1 {
		return errors.New("-chancery and -vault are required, and -rounds must be positive")
	}
	if *record && !*counts || *counts && *only != "" {
		return errors.New("-record requires -counts, and -only does not apply to it")
	}
	if *record && !isFullRun() {
		return errors.New("-record does not accept a run that is shorter than the default")
	}
	if *spireAgent != "" && *spirePath == "" {
		return errors.New("-spire-agent (SPIRE_AGENT_BIN) requires -spire-server (SPIRE_SERVER_BIN)")
	}
	cases, err := selectCases(*only)
	if err != nil {
		return err
	}
	// The data is under target/ because /tmp is often in memory, where a sync costs nothing.
	work, err := newWorkspace(ctx, filepath.Join(*repository, "target"))
	if err != nil {
		return err
	}
	defer work.close()

	descriptors := filepath.Join(*repository, "proto/src/gen/descriptors.bin")
	if *counts {
		return runCounts(work, descriptors)
	}
	log.Print("starting the servers")
	chancery, err := startChancery(work, *chanceryPath, descriptors)
	if err != nil {
		return err
	}
	vault, err := startVault(work, *vaultPath, true)
	if err != nil {
		return err
	}
	unaudited, err := startVault(work, *vaultPath, false)
	if err != nil {
		return err
	}
	processes := []*process{chancery.process(), vault.process()}
	var spire *spireServer
	if *spirePath != "" {
		if spire, err = startSpire(work, *spirePath, *spireAgent); err != nil {
			return err
		}
		processes = append(processes, spire.process())
	}

	report := report{date: time.Now().UTC()}
	time.Sleep(*idleTime)
	for _, process := range processes {
		memory, err := process.memory()
		if err != nil {
			return err
		}
		report.products = append(report.products, product{process.version, memory})
	}
	for _, c := range cases {
		log.Print(c.name)
		var results []turns
		switch c.operation {
		case issueSVID:
			results, err = runSVIDCase(work, c, chancery, spire)
		case deliverSVID:
			report.deliveryName = c.name
			report.deliveries, err = runDeliveryCase(work, chancery, spire)
		case compareSyncs:
			report.disks, err = runDiskCase(work, descriptors)
		default:
			results, err = runCase(ctx, c, []server{chancery, vault, unaudited})
		}
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		if results != nil {
			report.rows = append(report.rows, row{c, results})
		}
	}

	fmt.Printf("%s\n%s", report.summary(), report.details())
	if !isFullRun() {
		log.Print("this run was shorter than the default, so no files were changed")
		return nil
	}
	if report.otherLoad() > otherLoadMax {
		return errors.New("other processes disturbed the results, so no files were changed: use an idle machine")
	}
	return report.write(filepath.Join(*repository, "docs"))
}

// isFullRun reports whether the results may replace the published ones.
func isFullRun() bool {
	return *only == "" && *rounds >= defaultRounds && *turnLength >= defaultTurnLength && *idleTime >= defaultIdleTime
}

func selectCases(pattern string) ([]benchmarkCase, error) {
	filter, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("-only: %w", err)
	}
	var selected []benchmarkCase
	for _, c := range allCases {
		lacksBinary := c.operation == issueSVID && *spirePath == "" || c.operation == deliverSVID && *spireAgent == ""
		if filter.MatchString(c.name) && !lacksBinary {
			selected = append(selected, c)
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("-only: no case that these binaries can run matches %q", pattern)
	}
	return selected, nil
}
