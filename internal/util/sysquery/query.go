// SPDX-License-Identifier: Apache-2.0

// Package sysquery runs system programs to query data that a statically linked binary cannot access
// directly: package databases, and the name service with its NSS modules (SSSD, LDAP, systemd).
// Start reading at [Run].
//
// Run starts each program by its absolute path, with a fixed environment, a timeout and a limit on
// its output. The package never starts a shell or modifies the system. [Getent] rejects names that
// getent would parse as an option.
package sysquery

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"time"

	"funlab.casa/omen/internal/util/termsafe"
)

// Limits for one query. The timeout is long, because the name service waits several seconds for
// each unreachable directory server or name server.
const (
	timeout   = 30 * time.Second
	maxOutput = 64 << 10 // in bytes
)

// Run runs program without a shell and returns its standard output. The program must be given as an
// absolute path.
func Run(ctx context.Context, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = "/"
	cmd.Env = []string{"LC_ALL=C", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"}
	cmd.WaitDelay = time.Second // in case a child process keeps stdout open
	var stdout limitedBuffer
	var stderr truncatingBuffer
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	err := cmd.Run()
	err = termsafe.WithOutput(err, string(stderr))
	if stdout.tooLong {
		err = fmt.Errorf("%s: output exceeds %d KiB", program, maxOutput>>10)
	}
	if err := errors.Join(err, ctx.Err()); err != nil {
		return "", err
	}
	return stdout.String(), nil
}

// limitedBuffer stores up to maxOutput bytes. Further writes fail, which closes the pipe and
// normally terminates the program.
type limitedBuffer struct {
	strings.Builder
	tooLong bool
}

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if b.Len()+len(p) > maxOutput {
		b.tooLong = true
		return 0, errors.New("too long")
	}
	return b.Builder.Write(p)
}

// truncatingBuffer stores the first maxOutput bytes, and discards the rest.
type truncatingBuffer []byte

func (b *truncatingBuffer) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), maxOutput-len(*b))]...)
	return len(p), nil
}

// Output is like [exec.Cmd.Output], but its error includes what the program has printed to standard error.
func Output(cmd *exec.Cmd) ([]byte, error) {
	output, err := cmd.Output()
	if exitErr, ok := errors.AsType[*exec.ExitError](err); ok {
		err = termsafe.WithOutput(err, string(exitErr.Stderr))
	}
	return output, err
}

// getentPaths lists the locations of getent in different distributions.
var getentPaths = []string{"/usr/bin/getent", "/bin/getent", "/run/current-system/sw/bin/getent"}

// Getent looks up name in a database of the system's name service (see nsswitch.conf(5)), and
// returns the lines that getent prints. It returns fs.ErrNotExist if the name is unknown or if
// getent is not installed.
func Getent(ctx context.Context, database, name string) ([]string, error) {
	if name == "" || name[0] == '-' || strings.ContainsFunc(name, func(r rune) bool { return r < ' ' }) {
		return nil, fs.ErrNotExist
	}
	for _, program := range getentPaths {
		if _, err := os.Stat(program); err != nil {
			continue
		}
		output, err := Run(ctx, program, database, name)
		if exitErr, ok := errors.AsType[*exec.ExitError](err); ok && exitErr.ExitCode() == exitNotFound {
			return nil, fs.ErrNotExist
		}
		if err != nil {
			return nil, fmt.Errorf("%s %s %s: %w", program, database, name, err)
		}
		return strings.Split(strings.TrimSpace(output), "\n"), nil
	}
	return nil, fs.ErrNotExist
}

// exitNotFound is the exit code of getent for an unknown name.
const exitNotFound = 2

// LookupHost resolves host with the system's name service, and returns its IP addresses in order of
// preference. Unlike Go's resolver, it supports mDNS, systemd-resolved, winbind and other NSS
// modules. It returns fs.ErrNotExist if the name is unknown.
func LookupHost(ctx context.Context, host string) ([]netip.Addr, error) {
	lines, err := Getent(ctx, "ahosts", host)
	if err != nil {
		return nil, err
	}
	var addrs []netip.Addr
	for _, line := range lines { // for example "127.0.0.1 STREAM localhost"
		address, socketType, _ := strings.Cut(line, " ")
		if ip, err := netip.ParseAddr(address); err == nil && strings.HasPrefix(strings.TrimSpace(socketType), "STREAM") {
			addrs = append(addrs, ip.Unmap())
		}
	}
	if len(addrs) == 0 {
		return nil, fs.ErrNotExist
	}
	return addrs, nil
}
