// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/tpmsim"
)

// A Host is one simulated machine, with its own files, users, processes, hostname and TPM. Hosts
// share one network namespace, unless they were created by [Network.AddRemoteHost].
type Host struct {
	Name string // short hostname, for example "spire"
	IP   string
	TPM  *tpmsim.TPM // already running; programs on the host use [Host.TPMDevice]

	pid    int // PID of the host's init, in the sandbox's PID namespace
	stdin  io.Closer
	root   *os.File
	exited chan struct{}

	resourceManager *resourceManager // nil unless the host has a [KeylimeAgent]
}

// FQDN returns the host's fully qualified name, for example spire.funlab.casa.
func (h *Host) FQDN() string { return h.Name + "." + Domain }

// startHost starts the host's init process in new namespaces, and waits until its mounts are ready.
// cloneFlags holds additional flags for clone(2).
func startHost(dir, name, ip string, cloneFlags uintptr) (*Host, error) {
	cmd := reexecCommand(stageHost, dir)
	cmd.Env = append(cmd.Env, hostEnv+"="+name)
	cmd.Stdin = nil
	cmd.Stdout = nil
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWUTS | cloneFlags,
		Setpgid:    true, // shields the process from Ctrl-C in the terminal
	}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start host %s: %w", name, err)
	}
	h := &Host{Name: name, IP: ip, pid: cmd.Process.Pid, stdin: stdin, exited: make(chan struct{})}
	line, readErr := bufio.NewReader(stdout).ReadString('\n')
	go func() {
		defer close(h.exited)
		_ = cmd.Wait()
	}()
	if readErr != nil || line != "ready\n" {
		cleanupErr := h.close()
		return nil, errors.Join(fmt.Errorf("host %s did not come up", name), cleanupErr)
	}
	h.root, err = os.Open(fmt.Sprintf("/proc/%d/root", h.pid))
	if err != nil {
		return nil, errors.Join(err, h.close())
	}
	return h, nil
}

// close kills all of the host's processes and stops its TPM.
func (h *Host) close() error {
	err := h.stdin.Close()
	<-h.exited
	if h.root != nil {
		err = errors.Join(err, h.root.Close())
	}
	if h.resourceManager != nil {
		err = errors.Join(err, h.resourceManager.listener.Close())
	}
	if h.TPM != nil {
		err = errors.Join(err, h.TPM.Stop())
	}
	return err
}

// writeHostFiles writes the host's /etc/hostname and /etc/hosts.
func (h *Host) writeHostFiles(hosts string) error {
	if err := h.WriteFile("/etc/hostname", []byte(h.Name+"\n"), 0o644); err != nil {
		return err
	}
	return h.WriteFile("/etc/hosts", []byte(hosts), 0o644)
}

// ShellCommand returns a command that opens a shell on h when run outside the sandbox.
func (n *Network) ShellCommand(h *Host) string {
	return fmt.Sprintf("nsenter -t %d -a nsenter -t %d -m -u -p -n bash", n.sandbox.outerPID, h.pid)
}
