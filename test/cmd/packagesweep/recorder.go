// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A container has no IMA of its own. A seccomp filter therefore pauses its processes where Omen's IMA policy
// measures a file, until the recorder has read that file. The recorder is a separate process, because a paused
// fork would keep this process's garbage collector from finishing.

// recordArgument makes this program the recorder. Its standard input is a socket, which delivers the filter's listener.
const recordArgument = "@record"

// withRecorder logs the programs of the processes that run starts. The caller must own its thread for ever.
func withRecorder(logFile string, run func() error) error {
	sockets, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(sockets[0])
	input := os.NewFile(uintptr(sockets[1]), "socket")
	defer input.Close()
	recorder := exec.Command("/proc/self/exe", recordArgument, logFile)
	recorder.Stdin = input
	recorder.Stderr = os.Stderr
	recorder.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := recorder.Start(); err != nil {
		return err
	}
	err = sendListener(sockets[0])
	if err == nil {
		err = run()
	}
	_ = recorder.Process.Kill() // Wait shows whether it was still running
	_ = recorder.Wait()
	if recorder.ProcessState.Exited() {
		return errors.New("the recorder has failed")
	}
	return err
}

// sendListener installs the filter in this thread. Without a listener, the filtered calls fail.
func sendListener(socket int) error {
	const (
		load    = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		ifEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		ifSet   = unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K
		// Offsets in struct seccomp_data, on a little-endian machine.
		number, protection, flags = 0, 32, 40
	)
	filter := []unix.SockFilter{
		{Code: load, K: number},
		{Code: ifEqual, K: unix.SYS_EXECVE, Jt: 6},
		{Code: ifEqual, K: unix.SYS_EXECVEAT, Jt: 5},
		{Code: ifEqual, K: unix.SYS_MMAP, Jf: 5},
		{Code: load, K: protection},
		{Code: ifSet, K: unix.PROT_EXEC, Jf: 3},
		{Code: load, K: flags},
		{Code: ifSet, K: unix.MAP_ANONYMOUS, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_NEW_LISTENER|unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("install the seccomp filter: %w", errno)
	}
	defer unix.Close(int(listener))
	return unix.Sendmsg(socket, []byte{0}, unix.UnixRights(int(listener)), nil, 0)
}

func receiveListener() (int, error) {
	control := make([]byte, unix.CmsgSpace(4))
	if _, _, _, _, err := unix.Recvmsg(0, make([]byte, 1), control, 0); err != nil {
		return 0, err
	}
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil {
		return 0, err
	}
	descriptors, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return 0, err
	}
	return descriptors[0], nil
}

// A call is a paused system call, as struct seccomp_notif describes it.
type call struct {
	id     uint64
	pid    uint32
	_      uint32
	number int32
	_      [3]uint32
	args   [6]uint64
}

// A response is struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     [3]uint32
	flags uint32
}

// record logs the file of each paused call, and lets the call continue. It runs until it is killed.
func record(logFile string) error {
	listener, err := receiveListener()
	if err != nil {
		return err
	}
	m := newMeasurer(logFile)
	for {
		var c call
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&c)))
		if errno == unix.EINTR || errno == unix.ENOENT { // the second means that the process is gone
			continue
		}
		if errno != 0 {
			return errno
		}
		if err := m.measureCall(c); err != nil {
			return err
		}
		r := response{id: c.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		_, _, _ = unix.Syscall(unix.SYS_IOCTL, uintptr(listener), unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&r))) // fails if the process is gone
	}
}
