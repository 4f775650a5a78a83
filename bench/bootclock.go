// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A bootClock is a CLOCK_BOOTTIME that the benchmark can advance for its own child processes. The
// daemon waits one minute on that clock between renewals. Advancing the clock lets the unmodified
// binary renew a hundred times within seconds.
//
// The clock intercepts the children's clock_gettime calls with seccomp_unotify(2). A time namespace
// would not work, because its offsets are fixed once it contains a process.
//
// Process start times do not advance with the clock. The agent therefore mistakes a service that it
// has just restarted for an old process, which causes a warning and one extra renewal.
type bootClock struct {
	listener int          // seccomp notification descriptor
	offset   atomic.Int64 // nanoseconds ahead of the real clock
}

// seccompNotif is struct seccomp_notif.
type seccompNotif struct {
	id   uint64
	pid  uint32
	_    uint32 // flags
	_    uint32 // nr
	_    uint32 // arch
	_    uint64 // ip
	args [6]uint64
}

// seccompNotifResp is struct seccomp_notif_resp.
type seccompNotifResp struct {
	id uint64
	_  int64  // val
	_  int32  // errno
	_  uint32 // flags
}

// startWithBootClock calls start, and returns a clock that controls CLOCK_BOOTTIME for the
// processes that start creates. Their reads of the clock block until the caller runs serve.
func startWithBootClock(start func() error) (*bootClock, error) {
	clock := &bootClock{}
	done := make(chan error)
	go func() {
		// The filter applies to this thread and its children. The thread stays locked, so the
		// runtime discards it when the goroutine exits.
		runtime.LockOSThread()
		if err := clock.installFilter(); err != nil {
			done <- err
			return
		}
		err := start()
		if err != nil {
			_ = unix.Close(clock.listener)
		}
		done <- err
	}()
	return clock, <-done
}

// installFilter diverts clock_gettime(CLOCK_BOOTTIME) to c.listener.
func (c *bootClock) installFilter() error {
	const (
		opLoad        = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		opJumpIfEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		opReturn      = unix.BPF_RET | unix.BPF_K

		// Offsets in struct seccomp_data, on a little-endian machine.
		syscallNumber, firstArgument = 0, 16
	)
	filter := []unix.SockFilter{
		{Code: opLoad, K: syscallNumber},
		{Code: opJumpIfEqual, K: unix.SYS_CLOCK_GETTIME, Jf: 3},
		{Code: opLoad, K: firstArgument},
		{Code: opJumpIfEqual, K: unix.CLOCK_BOOTTIME, Jf: 1},
		{Code: opReturn, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: opReturn, K: unix.SECCOMP_RET_ALLOW},
	}
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER,
		uintptr(unsafe.Pointer(program))) //nolint:gosec // x/sys/unix has no wrapper for seccomp(2)
	if errno != 0 {
		return fmt.Errorf("install a seccomp filter: %w", errno)
	}
	c.listener = int(fd)
	return nil
}

// advance moves the clock forward by d.
func (c *bootClock) advance(d time.Duration) { c.offset.Add(int64(d)) }

// serve handles clock_gettime calls until ctx is done or all processes have exited. Calls that
// arrive after serve has returned fail.
func (c *bootClock) serve(ctx context.Context) error {
	defer unix.Close(c.listener) //nolint:errcheck // nothing was written to it
	for ctx.Err() == nil {
		fds := []unix.PollFd{{Fd: int32(c.listener), Events: unix.POLLIN}}
		_, err := unix.Poll(fds, 100)
		if fds[0].Revents&unix.POLLHUP != 0 {
			return nil
		}
		if fds[0].Revents&unix.POLLIN != 0 {
			err = c.handleCall()
		}
		// ENOENT and ESRCH mean that the calling process has exited, or was interrupted by a signal
		// and will repeat the call.
		if err != nil && !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("answer clock_gettime: %w", err)
		}
	}
	return nil
}

// handleCall completes one pending clock_gettime call by writing the shifted time into the caller's
// memory.
func (c *bootClock) handleCall() error {
	var call seccompNotif
	if err := ioctl(c.listener, unix.SECCOMP_IOCTL_NOTIF_RECV, &call); err != nil {
		return err
	}
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return err
	}
	now = unix.NsecToTimespec(now.Nano() + c.offset.Load())
	const size = unsafe.Sizeof(now)
	local := unix.Iovec{Base: (*byte)(unsafe.Pointer(&now))} //nolint:gosec // the caller expects these bytes
	local.SetLen(int(size))
	remote := unix.RemoteIovec{Base: uintptr(call.args[1]), Len: int(size)}
	if _, err := unix.ProcessVMWritev(int(call.pid), []unix.Iovec{local}, []unix.RemoteIovec{remote}, 0); err != nil {
		return err
	}
	return ioctl(c.listener, unix.SECCOMP_IOCTL_NOTIF_SEND, &seccompNotifResp{id: call.id})
}

func ioctl[T any](fd int, request uintptr, argument *T) error {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(argument))) //nolint:gosec // x/sys/unix has no wrapper for these requests
	if errno != 0 {
		return errno
	}
	return nil
}
