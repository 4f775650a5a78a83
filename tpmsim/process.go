// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
)

// A process is a running swtpm process.
type process struct {
	pid     int
	logPath string
	exited  chan struct{} // closed when the process has exited
	err     error         // result of Wait; valid once exited is closed
}

// launch starts swtpm with the state directory and sockets of t. If startup is true, swtpm runs
// TPM2_Startup(CLEAR) by itself.
func launch(t *TPM, startup bool) (*process, error) {
	path, err := findProgram("swtpm")
	if err != nil {
		return nil, err
	}
	flags := "not-need-init"
	if startup {
		flags += ",startup-clear"
	}
	// Use a background context, because swtpm outlives the call that starts it.
	command := exec.CommandContext(context.Background(), path, "socket", "--tpm2",
		"--tpmstate", "dir="+t.state.dir,
		"--server", "type=unixio,mode=0600,path="+t.Socket(),
		"--ctrl", "type=unixio,mode=0600,path="+t.controlSocket(),
		"--log", "file="+t.Log()+",level=1",
		"--flags", flags)
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if !t.options.Detach {
		command.SysProcAttr.Pdeathsig = syscall.SIGKILL
	}
	p := &process{logPath: t.Log(), exited: make(chan struct{})}
	started := make(chan error)
	go p.run(command, started)
	return p, <-started
}

// run starts the command and waits for it on a locked OS thread. The kernel sends Pdeathsig when
// the thread that forked exits, not when the whole process does.
func (p *process) run(command *exec.Cmd, started chan<- error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := command.Start(); err != nil {
		started <- fmt.Errorf("run swtpm: %w", err)
		return
	}
	p.pid = command.Process.Pid
	started <- nil
	p.err = command.Wait()
	close(p.exited)
}

// waitForSocket waits until swtpm accepts connections on socket.
func (p *process) waitForSocket(socket string) error {
	deadline := time.After(startTimeout)
	poll := time.NewTicker(2 * time.Millisecond)
	defer poll.Stop()
	for {
		if connection, err := dial(socket); err == nil {
			return connection.Close()
		}
		select {
		case <-poll.C:
		case <-p.exited:
			return fmt.Errorf("swtpm ended (%w): %s", p.err, p.logTail())
		case <-deadline:
			return fmt.Errorf("swtpm does not listen on %s: %s", socket, p.logTail())
		}
	}
}

// terminate stops swtpm with SIGTERM, or with SIGKILL after five seconds. As in a power failure, no
// TPM2_Shutdown is sent first.
func (p *process) terminate() error {
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		select {
		case <-p.exited:
			return nil
		default:
		}
		if err := syscall.Kill(p.pid, signal); err != nil {
			return fmt.Errorf("end swtpm: %w", err)
		}
		select {
		case <-p.exited:
			return nil
		case <-time.After(5 * time.Second):
		}
	}
	return fmt.Errorf("end swtpm: process %d does not end", p.pid)
}

// logTail returns the last 500 bytes of swtpm's log.
func (p *process) logTail() []byte {
	data, err := os.ReadFile(p.logPath)
	if err != nil {
		return []byte(err.Error())
	}
	return bytes.TrimSpace(data[max(0, len(data)-500):])
}
