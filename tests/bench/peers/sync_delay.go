// Delays the syncs of a process with seccomp_unotify(2), which needs no privileges and affects no other system call.
//
// The fault tests use strace instead. Even with --seccomp-bpf, it stops a thread at every system call until the thread
// has synced once, which would distort a benchmark.

package main

import (
	"fmt"
	"os/exec"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// seccompNotification and seccompResponse are the kernel's seccomp_notif and seccomp_notif_resp.
type seccompNotification struct {
	id uint64
	_  [72]byte
}

type seccompResponse struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// startWithSyncDelay starts a command in which every fsync and fdatasync first waits for delay.
func startWithSyncDelay(command *exec.Cmd, delay time.Duration) error {
	started := make(chan error)
	go func() {
		// The process inherits the filter from this thread, which ends with the goroutine because it stays locked.
		runtime.LockOSThread()
		listener, err := interceptSyncs()
		if err != nil {
			started <- fmt.Errorf("cannot intercept syncs with seccomp: %w", err)
			return
		}
		go delaySyncs(listener, delay)
		started <- command.Start()
	}()
	return <-started
}

// interceptSyncs makes this thread's syncs wait for a response on the returned file descriptor.
func interceptSyncs() (uintptr, error) {
	filter := []unix.SockFilter{
		// The first word is the number of the system call.
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jt: 1},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_NEW_LISTENER|unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return listener, nil
}

// delaySyncs lets each sync continue after delay. It returns when the process has exited.
func delaySyncs(listener uintptr, delay time.Duration) {
	defer unix.Close(int(listener))
	for {
		events := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		if _, err := unix.Poll(events, -1); err != nil {
			continue
		}
		if events[0].Revents&unix.POLLIN == 0 {
			return
		}
		// Either call fails if a signal has interrupted the sync, which the kernel then restarts.
		var sync seccompNotification
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&sync)))
		if errno != 0 {
			continue
		}
		go func() {
			// time.Sleep can take up to a millisecond too long.
			for left := unix.NsecToTimespec(delay.Nanoseconds()); unix.Nanosleep(&left, &left) == unix.EINTR; {
			}
			response := seccompResponse{id: sync.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&response)))
		}()
	}
}
