// SPDX-License-Identifier: Apache-2.0

package testnet_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

// newTestNetwork returns a network with the hosts spire and auth. The network is closed when the
// test ends.
func newTestNetwork(t *testing.T) (context.Context, *testnet.Network) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	n, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() {
		cancel()
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	for _, host := range [][2]string{{testnet.Spire, testnet.SpireIP}, {testnet.Auth, testnet.AuthIP}} {
		must.Get(n.AddHost(ctx, host[0], host[1]))(t)
	}
	return ctx, n
}

func TestHostsAreIsolated(t *testing.T) {
	ctx, n := newTestNetwork(t)
	spire, auth := n.Host(testnet.Spire), n.Host(testnet.Auth)
	for _, path := range []string{"/etc/omen-probe", "/var/lib/omen-probe", "/var/log/omen-probe", "/usr/bin/omen-probe", "/run/omen-probe"} {
		must.OK(t, spire.WriteFile(path, []byte("spire"), 0o600))
		if auth.Exists(path) {
			t.Errorf("auth sees spire's %s", path)
		}
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the machine has %s: %v", path, err)
		}
	}
	if spire.TPM.Device() == auth.TPM.Device() {
		t.Error("two hosts share a TPM")
	}
	for _, h := range n.Hosts() {
		name, err := h.MustRun(ctx, "hostname")
		must.OK(t, err)
		if got := strings.TrimSpace(name.Stdout); got != h.Name {
			t.Errorf("%s calls itself %s", h.Name, got)
		}
		groups, err := h.MustRun(ctx, "id", "-Gn", "keylime")
		must.OK(t, err)
		if got := strings.TrimSpace(groups.Stdout); got != "keylime tss" {
			t.Errorf("%s: keylime is in %q", h.Name, got)
		}
	}
}

// TestAbsoluteSymlinksResolveInsideHost checks that an absolute symlink on a host never leads to
// the test machine's file of the same name.
func TestAbsoluteSymlinksResolveInsideHost(t *testing.T) {
	ctx, n := newTestNetwork(t)
	spire := n.Host(testnet.Spire)
	must.OK(t, spire.WriteFile("/var/lib/omen-target/file", []byte("inside"), 0o644))
	must.Get(spire.MustRun(ctx, "ln", "-s", "/var/lib/omen-target", "/etc/omen-link"))(t)
	got, err := spire.ReadFile("/etc/omen-link/file")
	if err != nil || string(got) != "inside" {
		t.Errorf("read %q, %v", got, err)
	}
	if target, err := spire.Readlink("/etc/omen-link"); err != nil || target != "/var/lib/omen-target" {
		t.Errorf("the symlink points to %q, %v", target, err)
	}
}

func TestCommandIsKilledWhenContextExpires(t *testing.T) {
	ctx, n := newTestNetwork(t)
	spire := n.Host(testnet.Spire)
	shortCtx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	if _, err := spire.Run(shortCtx, "sleep", "1000"); err == nil {
		t.Error("a command outlived its context without an error")
	}
	err := wait.Poll(ctx, func(ctx context.Context) error {
		pgrep, err := spire.Run(ctx, "pgrep", "-x", "sleep")
		if err == nil && pgrep.Code == 0 {
			err = errors.New("sleep is still running: " + pgrep.Stdout)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
