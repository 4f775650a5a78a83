// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// A fakeService is a running fake Keylime verifier or registrar.
type fakeService struct {
	pid     int
	address string
}

// fakeServices returns the host's running fake services. It scans /proc, because a killed installer
// may not have written their PID files.
func (h *testHost) fakeServices() ([]fakeService, error) {
	cmdlineFiles, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		return nil, err
	}
	var services []fakeService
	for _, path := range cmdlineFiles {
		cmdline, err := os.ReadFile(path)
		if err != nil || !strings.HasPrefix(string(cmdline), tmpfsDir()+"/bin/keylime_") || !strings.Contains(string(cmdline), h.root+"/") {
			continue // an unrelated process, or one that has exited
		}
		pid, err := strconv.Atoi(filepath.Base(filepath.Dir(path)))
		if err != nil {
			return nil, err
		}
		services = append(services, fakeService{pid: pid, address: strings.Split(string(cmdline), "\x00")[2]})
	}
	return services, nil
}

// stopServices kills the host's fake services.
func (h *testHost) stopServices() error {
	services, err := h.fakeServices()
	for _, s := range services {
		if killErr := syscall.Kill(s.pid, syscall.SIGKILL); !errors.Is(killErr, syscall.ESRCH) {
			err = errors.Join(err, killErr)
		}
	}
	return err
}

// waitForServices waits until every running fake service listens. On a real host, a service that a
// killed installer has just started is up before the installer runs again.
func (h *testHost) waitForServices() error {
	if !h.withServices {
		return nil
	}
	ctx, cancel := context.WithTimeout(h.t.Context(), 2*time.Minute)
	defer cancel()
	return wait.Poll(ctx, func(context.Context) error {
		services, err := h.fakeServices()
		if err != nil {
			return err
		}
		for _, s := range services {
			conn, err := net.DialTimeout("tcp", s.address, time.Second)
			if err != nil {
				return fmt.Errorf("a service does not listen: %w", err)
			}
			conn.Close()
		}
		return nil
	})
}
