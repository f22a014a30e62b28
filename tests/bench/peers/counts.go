// Counts the instructions and allocations of each kind of call with callgrind. Run it with `make bench-counts`.

package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"log"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	checkMethod = "/envoy.service.auth.v3.Authorization/Check"
	meshPolicy  = `@id("bench") permit (principal == Workload::"spiffe://example.org/ns/default/generator",
		action == Action::"HttpRequest", resource) when { context.method == "GET" && context.path like "/orders/*" };`

	// logReader is not counted. At each heartbeat it verifies the audit log's last block again, so its cost depends on
	// how long the run takes. logBlockReader makes its allocations.
	logReader, logBlockReader = "audit_store::log::Log::read", "audit_store::files::LogReader::segment_block"
	// logProver is not counted either. The periodic check of the log's integrity calls it, in most rounds of a slow run.
	logProver = "audit_store::proofs::<impl audit_store::log::Log>::prove_consistency"

	// countSettleTime follows the calls, so that indexing and detection of their audit records are counted too.
	countSettleTime = 3 * time.Second
	// countIncreaseMax is the ratio to a recorded count above which the run fails.
	countIncreaseMax = 1.05
)

// allocator matches the functions that allocate: mimalloc's for Rust, and the C library's for AWS-LC.
var allocator = regexp.MustCompile(`^(mi_(m|z|re)alloc(_aligned)?|malloc|calloc|realloc)$`)

// callgrind runs a server. It counts nothing until `count` turns it on, so that the setup is fast.
var callgrind = []string{"valgrind", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no",
	"--fair-sched=yes", "--callgrind-out-file=callgrind.%p"}

// cost is the work of a process in user space.
type cost struct{ instructions, allocations float64 }

type countedCase struct {
	benchmarkCase
	// calls is the number of calls in a round, and items the number of items in each.
	calls, items int
}

var countedCases = []countedCase{
	{benchmarkCase{name: "Encrypt", operation: encrypt}, 1000, 1},
	{benchmarkCase{name: "Encrypt over HTTP/JSON", operation: encrypt, protocol: httpJSON}, 1000, 1},
	{benchmarkCase{name: "Encrypt over the Vault API", operation: encrypt, protocol: vaultAPI}, 1000, 1},
	{benchmarkCase{name: "Decrypt", operation: decrypt}, 1000, 1},
	{benchmarkCase{name: "One item of a batch of 100", operation: encryptBatch}, 100, batchItems},
	{benchmarkCase{name: "X.509-SVID", operation: issueSVID}, 300, 1},
	{benchmarkCase{name: "Sign with P-256", operation: sign}, 500, 1},
	{benchmarkCase{name: "Certificate", operation: issue}, 300, 1},
	// These two add to the state, so they come last. A node scans its stored certificates every five seconds, which
	// would add to any later case in proportion to its duration.
	{benchmarkCase{name: "CreateKey", operation: createKey}, 300, 1},
	{benchmarkCase{name: "Stored certificate", operation: issueStored}, 300, 1},
}

var meshCase = countedCase{benchmarkCase{name: "Mesh decision, in the agent"}, 1000, 1}

// runCounts prints the counts, and compares them with those in docs/BENCHMARKS.md or records them there.
func runCounts(work *workspace, descriptorsPath string) error {
	if err := hideAuxiliaryVector(); err != nil {
		return fmt.Errorf("cannot install a seccomp filter: %w", err)
	}
	work.serverPrefix = callgrind
	s, err := startChancery(work, *chanceryPath, descriptorsPath)
	if err != nil {
		return err
	}
	if err := s.enrollGenerator(work); err != nil {
		return err
	}
	docs := filepath.Join(*repository, "docs/BENCHMARKS.md")
	recorded, err := os.ReadFile(docs)
	if err != nil {
		return err
	}
	_, oldTable, _ := strings.Cut(string(recorded), "<!-- begin counts -->")
	table, increased := "| Call | Instructions | Allocations |\n|---|--:|--:|\n", []string{}
	addRow := func(name string, each cost) {
		table += fmt.Sprintf("| %s | %.0f | %.1f |\n", name, each.instructions, each.allocations)
		var old cost
		_, row, _ := strings.Cut(oldTable, "\n| "+name+" | ")
		fmt.Sscanf(row, "%f | %f", &old.instructions, &old.allocations)
		log.Printf("%s: %.0f instructions (recorded: %.0f), %.1f allocations (recorded: %.1f)",
			name, each.instructions, old.instructions, each.allocations, old.allocations)
		if each.instructions > old.instructions*countIncreaseMax || each.allocations > old.allocations*countIncreaseMax {
			increased = append(increased, name)
		}
	}
	measure := func(c countedCase, p *process, conn connection, load workload) error {
		defer conn.Close()
		each, err := count(work, p, c, conn, load)
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		addRow(c.name, each)
		return nil
	}
	for _, c := range countedCases {
		c.callers = 1
		load, err := s.workload(c.benchmarkCase)
		if err != nil {
			return err
		}
		connections, err := s.connect(c.benchmarkCase)
		if err != nil {
			return err
		}
		if err := measure(c, s.node, connections[0], load); err != nil {
			return err
		}
	}
	agent, conn, load, err := s.startMeshAgent(work)
	if err != nil {
		return err
	}
	if err := measure(meshCase, agent, conn, load); err != nil {
		return err
	}
	each, err := countSnapshotLoad(work, descriptorsPath)
	if err != nil {
		return fmt.Errorf("%s: %w", snapshotCaseName, err)
	}
	addRow(snapshotCaseName, each)

	if *record {
		text, err := replaceSection(string(recorded), "counts", table)
		if err != nil {
			return err
		}
		return os.WriteFile(docs, []byte(text), 0o644)
	}
	if len(increased) > 0 {
		return fmt.Errorf("more than 5%% above the recorded counts: %s; find the cause in target/callgrind, or "+
			"accept it with PEERS_ARGS=-record", strings.Join(increased, ", "))
	}
	return nil
}

// hideAuxiliaryVector makes prctl(PR_GET_AUXV) fail in this process and its children. Under Valgrind, that call gives
// rustix the address of a vDSO that is no longer mapped. Without it, rustix reads /proc, which Valgrind corrects.
func hideAuxiliaryVector() error {
	const load, ifEqual = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ
	// The offsets are those of the call's number and first argument in seccomp_data.
	filter := []unix.SockFilter{
		{Code: load, K: 0}, {Code: ifEqual, K: unix.SYS_PRCTL, Jf: 3},
		{Code: load, K: 16}, {Code: ifEqual, K: unix.PR_GET_AUXV, Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EINVAL)},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC,
		uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return errno
	}
	return nil
}

// count returns the cost of one item. The calls are made one at a time, so that none shares a read or a sync with
// another. What the process does while it is idle is subtracted.
func count(work *workspace, p *process, c countedCase, conn connection, load workload) (cost, error) {
	var sample [][]byte
	call := func(calls int) func() error {
		return func() error {
			completed, err := callUntil(conn, load, time.Now().Add(time.Hour), calls, verifiedPerTurn)
			sample = completed.sample
			time.Sleep(countSettleTime)
			return err
		}
	}
	if err := p.control(work, "instrumentation", "on"); err != nil {
		return cost{}, err
	}
	// Fill the caches.
	if err := call(c.calls / 10)(); err != nil {
		return cost{}, err
	}
	file := strings.ToLower(regexp.MustCompile(`\W+`).ReplaceAllString(c.name, "-"))
	type round struct {
		cost
		seconds float64
	}
	var busyRounds, idleRounds []round
	for range *rounds {
		busy, busyTime, err := p.profile(work, file, call(c.calls))
		if err != nil {
			return cost{}, err
		}
		idle, idleTime, err := p.profile(work, file+"-idle", func() error { time.Sleep(countSettleTime); return nil })
		if err != nil {
			return cost{}, err
		}
		busyRounds = append(busyRounds, round{busy, busyTime.Seconds()})
		idleRounds = append(idleRounds, round{idle, idleTime.Seconds()})
	}
	// A periodic task, such as the compliance checks, can only add to a round. One in an idle round would be multiplied.
	byInstructions := func(a, b round) int { return cmp.Compare(a.instructions, b.instructions) }
	busy, idle := slices.MinFunc(busyRounds, byInstructions), slices.MinFunc(idleRounds, byInstructions)
	scale, items := busy.seconds/idle.seconds, float64(c.calls*c.items)
	each := cost{
		instructions: (busy.instructions - idle.instructions*scale) / items,
		allocations:  (busy.allocations - idle.allocations*scale) / items,
	}
	if load.verify == nil {
		return each, nil
	}
	return each, verifySample(load, sample)
}

// profile returns what the process does while `during` runs, and keeps the profile as target/callgrind/NAME.
func (p *process) profile(work *workspace, name string, during func() error) (cost, time.Duration, error) {
	if err := p.control(work, "zero"); err != nil {
		return cost{}, 0, err
	}
	start := time.Now()
	if err := during(); err != nil {
		return cost{}, 0, err
	}
	elapsed := time.Since(start)
	if err := p.control(work, "dump"); err != nil {
		return cost{}, 0, err
	}
	dumps, _ := filepath.Glob(work.path(fmt.Sprintf("callgrind.%d.*", p.pid)))
	if len(dumps) != 1 {
		return cost{}, 0, fmt.Errorf("callgrind wrote %d profiles", len(dumps))
	}
	kept := work.path("../callgrind/" + name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(kept), 0o755), os.Rename(dumps[0], kept)); err != nil {
		return cost{}, 0, err
	}
	total, err := readProfile(kept)
	return total, elapsed, err
}

// control sends a monitor command to callgrind.
func (p *process) control(work *workspace, command ...string) error {
	_, err := work.run("vgdb", append([]string{fmt.Sprint("--pid=", p.pid)}, command...)...)
	return err
}

// readProfile sums a file in the format of https://valgrind.org/docs/manual/cl-format.html.
func readProfile(path string) (total cost, err error) {
	file, err := os.Open(path)
	if err != nil {
		return total, err
	}
	defer file.Close()
	var caller, callee, previous string
	lines := bufio.NewScanner(file)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		if instructions, found := strings.CutPrefix(lines.Text(), "totals: "); found {
			total.instructions += must(strconv.ParseFloat(instructions, 64))
		}
		key, value, _ := strings.Cut(lines.Text(), "=")
		switch {
		case previous == "calls" && (callee == logReader || callee == logProver):
			// This line has the position of the calls, and their inclusive cost.
			total.instructions -= must(strconv.ParseFloat(strings.Fields(key)[1], 64))
		case key == "fn":
			caller = value
		case key == "cfn":
			callee = value
		case key == "calls" && allocator.MatchString(callee) && !allocator.MatchString(caller) && caller != logBlockReader:
			total.allocations += must(strconv.ParseFloat(strings.Fields(value)[0], 64))
		}
		previous = key
	}
	if total.allocations == 0 && !strings.HasSuffix(path, "-idle") {
		return total, errors.New("the profile has no allocations: use a binary whose symbols are not stripped")
	}
	return total, lines.Err()
}

// startMeshAgent starts an agent, and returns the requests of a proxy that asks it about one peer.
func (s *chanceryServer) startMeshAgent(work *workspace) (*process, connection, workload, error) {
	load := workload{check: contains(entryPath+generatorAgent, 1)}
	files := map[string]string{"mesh.cedar": meshPolicy, "agent.toml": "[mesh]\nenabled = true\n"}
	for name, content := range files {
		if err := os.WriteFile(work.path(name), []byte(content), 0o600); err != nil {
			return nil, nil, load, err
		}
	}
	command, socket, err := s.agentCommand(work)
	if err != nil {
		return nil, nil, load, err
	}
	entry := fmt.Sprintf("entry create proxy --parent agents/%s --selector unix:uid:%d --mesh enforce",
		hostAgent, os.Geteuid())
	for _, setup := range []string{entry, "apply mesh.cedar --namespace default"} {
		if _, err := work.run(s.program, append(strings.Fields(setup), "--credentials", "admin")...); err != nil {
			return nil, nil, load, err
		}
	}
	peer, err := s.generatorSVID()
	if err != nil {
		return nil, nil, load, err
	}
	load.next = repeat(s.schema.request(checkMethod, object{"attributes": object{
		"source":      object{"certificate": url.PathEscape(toPEM("CERTIFICATE", peer))},
		"destination": object{"principal": "spiffe://example.org" + entryPath + "proxy"},
		"request":     object{"http": object{"method": "GET", "path": "/orders/1"}},
	}}))
	conn, err := dialSocket(socket)
	if err != nil {
		return nil, nil, load, err
	}
	agent, err := work.start("the agent", work.serverCommand(append(command, "--config", "agent.toml")...), func() error {
		conn.ResetConnectBackoff()
		_, err := callUntil(conn, load, time.Now(), 1, 1)
		return err
	})
	return agent, conn, load, err
}

// generatorSVID returns a new certificate of the load generator.
func (s *chanceryServer) generatorSVID() ([]byte, error) {
	conn, err := dialGRPC(s.address, s.agentIdentity)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	fields := object{"entry": namespace + "/entries/" + generatorAgent, "csr": must(newCertificateRequest()).der}
	response, err := conn.call(s.schema.request(issueSVIDMethod, fields))
	if err != nil {
		return nil, err
	}
	var decoded chanceryResponse
	if err := s.schema.decode(issueSVIDMethod, response, &decoded); err != nil {
		return nil, err
	}
	return decoded.Chain[0], nil
}
