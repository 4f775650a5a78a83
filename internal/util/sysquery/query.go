// SPDX-License-Identifier: Apache-2.0

// Package sysquery asks programs of the system what a static program cannot see by itself:
// package databases, and the name service with its modules (SSSD, LDAP, systemd).
//
// A question has a deadline, its answer a bounded size, and the program a full path and an
// environment of its own. The package never starts a shell, never writes, and never passes
// on a name that would be taken for an option.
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
)

// What one answer may cost. Directory and name servers that are down are waited for, some
// seconds each, before the next one is asked.
const (
	timeout   = 30 * time.Second
	maxOutput = 64 << 10 // bytes
)

// Run starts a program by its full path, without a shell, and returns what it prints.
func Run(ctx context.Context, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env = "/", []string{"LC_ALL=C", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"}
	cmd.WaitDelay = time.Second // for what it has started itself
	var stdout limitedBuffer
	cmd.Stdout = &stdout
	err := cmd.Run()
	if stdout.tooLong {
		err = fmt.Errorf("%s: an answer of more than %d KiB", program, maxOutput>>10)
	}
	if err := errors.Join(err, ctx.Err()); err != nil {
		return "", err
	}
	return stdout.String(), nil
}

// limitedBuffer takes no more than maxOutput, and has the program end that writes more.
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

// getentPaths is where distributions have it.
var getentPaths = []string{"/usr/bin/getent", "/bin/getent", "/run/current-system/sw/bin/getent"}

// Names asks the name service of the system (nsswitch.conf(5)) for one name, and returns the
// lines of its answer. An unknown name is fs.ErrNotExist, as is any without getent.
func Names(ctx context.Context, database, name string) ([]string, error) {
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

// exitNotFound is getent's exit code for a name that is not found.
const exitNotFound = 2

// Addresses asks the name service of the system for the IP addresses of a host, in the order
// in which to try them. It finds what Go's resolver does not: names of mDNS, systemd-resolved,
// winbind and other modules. An unknown name is fs.ErrNotExist.
func Addresses(ctx context.Context, host string) ([]netip.Addr, error) {
	lines, err := Names(ctx, "ahosts", host)
	if err != nil {
		return nil, err
	}
	var addrs []netip.Addr
	for _, line := range lines { // "127.0.0.1       STREAM localhost"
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
