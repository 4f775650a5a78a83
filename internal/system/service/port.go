// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// listeners returns the processes that listen on a TCP port in this network namespace. It omits
// processes that are exiting, and returns nothing for port 0.
func listeners(port int) ([]process, error) {
	sockets, err := listeningSockets(port)
	if err != nil || len(sockets) == 0 {
		return nil, err
	}
	processes, err := allProcesses()
	return slices.DeleteFunc(processes, func(p process) bool { return p.isExiting() || !p.holdsSocket(sockets) }), err
}

func (p process) holdsSocket(sockets map[string]bool) bool {
	proc, err := procfs.NewProc(p.pid)
	if err != nil {
		return false
	}
	targets, _ := proc.FileDescriptorTargets() //nolint:errcheck // an exited process holds no sockets
	return slices.ContainsFunc(targets, func(target string) bool { return sockets[target] })
}

// listeningSockets returns the sockets that listen on a port, named as in /proc/PID/fd. It takes
// milliseconds, because the kernel walks its entire connection table.
func listeningSockets(port int) (map[string]bool, error) {
	const tcpStateListen = "0A"
	if port == 0 {
		return nil, nil
	}
	sockets := map[string]bool{}
	suffix := fmt.Sprintf(":%04X", port)
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		text, err := os.ReadFile(table)
		if table == "/proc/net/tcp6" && errors.Is(err, fs.ErrNotExist) {
			continue // the kernel has no IPv6 support
		}
		if err != nil {
			return nil, fmt.Errorf("find what listens on port %d: %w", port, err)
		}
		for line := range strings.Lines(string(text)) {
			if f := strings.Fields(line); len(f) > 9 && strings.HasSuffix(f[1], suffix) && f[3] == tcpStateListen {
				sockets["socket:["+f[9]+"]"] = true
			}
		}
	}
	return sockets, nil
}
