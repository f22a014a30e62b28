// Starts processes in a temporary directory, and reads their CPU time and memory from /proc.

package main

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// clockTick is the unit of CPU time in /proc.
const clockTick = 10 * time.Millisecond

// workspace is a temporary directory and the servers that run in it.
type workspace struct {
	ctx     context.Context
	dir     string
	servers []*exec.Cmd
	// serverPrefix is a program and its arguments, under which Chancery's nodes and agents run.
	serverPrefix []string
	// syncDelay is added to each sync of a server.
	syncDelay time.Duration
}

func newWorkspace(ctx context.Context, parent string) (*workspace, error) {
	parent, err := filepath.Abs(parent)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(parent, 0o755); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(parent, "peers-")
	return &workspace{ctx: ctx, dir: dir}, err
}

// close stops the servers and deletes their data.
func (w *workspace) close() {
	for _, server := range w.servers {
		server.Process.Kill()
		server.Wait()
	}
	os.RemoveAll(w.dir)
}

func (w *workspace) path(name string) string {
	return filepath.Join(w.dir, name)
}

// command isolates the program from the user's environment, which could point it at a real cluster.
func (w *workspace) command(program string, arguments ...string) *exec.Cmd {
	command := exec.CommandContext(w.ctx, program, arguments...)
	command.Dir = w.dir
	// Without the D-Bus address, Vault starts a session bus.
	command.Env = []string{"HOME=" + w.dir, "PATH=" + os.Getenv("PATH"), "DBUS_SESSION_BUS_ADDRESS=/dev/null"}
	return command
}

// serverCommand is like command, with serverPrefix.
func (w *workspace) serverCommand(words ...string) *exec.Cmd {
	words = slices.Concat(w.serverPrefix, words)
	return w.command(words[0], words[1:]...)
}

// run runs a program to its end, and returns its standard output without surrounding spaces.
func (w *workspace) run(program string, arguments ...string) (string, error) {
	command, stderr := w.command(program, arguments...), &bytes.Buffer{}
	command.Stderr = stderr
	output, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s%s", command, err, output, stderr)
	}
	return strings.TrimSpace(string(output)), nil
}

// start starts a server, and waits until isReady succeeds.
func (w *workspace) start(version string, command *exec.Cmd, isReady func() error) (*process, error) {
	output, err := os.CreateTemp(w.dir, "*.log")
	if err != nil {
		return nil, err
	}
	defer output.Close()
	command.Stdout, command.Stderr = output, output
	if w.syncDelay > 0 {
		err = startWithSyncDelay(command, w.syncDelay)
	} else {
		err = command.Start()
	}
	if err != nil {
		return nil, err
	}
	w.servers = append(w.servers, command)
	if err := w.retry(isReady); err != nil {
		logged, _ := os.ReadFile(output.Name())
		return nil, fmt.Errorf("%s did not start: %w\n%s", version, err, logged)
	}
	return &process{version: version, pid: command.Process.Pid}, nil
}

// retry calls attempt until it succeeds, for up to a minute.
func (w *workspace) retry(attempt func() error) error {
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
		if err := attempt(); err == nil || time.Now().After(deadline) || w.ctx.Err() != nil {
			return err
		}
	}
}

// freeAddresses returns loopback addresses with distinct ports that are currently unused.
func freeAddresses(count int) ([]string, error) {
	var addresses []string
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}

type process struct {
	// version is the product's name and version.
	version string
	pid     int
}

// memory is resident memory in MiB. The part that is not anonymous is mostly the program's file.
type memory struct{ resident, anonymous float64 }

func (p *process) memory() (memory, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.pid))
	var m memory
	for line := range strings.Lines(string(status)) {
		fmt.Sscanf(line, "VmRSS: %f", &m.resident)
		fmt.Sscanf(line, "RssAnon: %f", &m.anonymous)
	}
	return memory{m.resident / 1024, m.anonymous / 1024}, err
}

// cpuTimes is the user and kernel time used so far.
type cpuTimes struct{ server, generator, machine time.Duration }

func (p *process) cpuTimes() (times cpuTimes, err error) {
	// The columns are in proc_pid_stat(5) and proc_stat(5). The machine's include interrupts and stolen time.
	if times.server, err = sumTicks(fmt.Sprintf("/proc/%d/stat", p.pid), 13, 14); err != nil {
		return times, err
	}
	if times.generator, err = sumTicks("/proc/self/stat", 13, 14); err != nil {
		return times, err
	}
	times.machine, err = sumTicks("/proc/stat", 1, 2, 3, 6, 7, 8)
	return times, err
}

func sumTicks(path string, columns ...int) (total time.Duration, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(text))
	for _, column := range columns {
		ticks, err := strconv.Atoi(fields[column])
		if err != nil {
			return 0, fmt.Errorf("%s: %w", path, err)
		}
		total += time.Duration(ticks) * clockTick
	}
	return total, nil
}
