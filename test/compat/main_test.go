// SPDX-License-Identifier: Apache-2.0

package compat_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/testnet"
)

// TestMain makes the test binary a service when it is started under the name of one.
func TestMain(m *testing.M) {
	if service, known := services[filepath.Base(os.Args[0])]; known {
		fmt.Fprintln(os.Stderr, service.serve())
		os.Exit(1)
	}
	testnet.Main(m.Run)
}

// TestRelease opens what the release stored, and runs what was written for it.
func TestRelease(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	w := check(testnet.New())(t)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(w.Logs(15))
		}
		must(t, w.Close())
	})
	server := check(w.AddHost(ctx, testnet.Spire, testnet.SpireIP))(t)
	m := newMachine(ctx, t, w)
	var known expected
	known.read(t)

	t.Run("an upgrade changes nothing by itself", func(t *testing.T) { upgrade(ctx, t, m) })
	dir := t.TempDir()
	unpack(ctx, t, server, "bao", dir)
	must(t, w.ReopenBao(ctx, server, dir))
	upgradeMount(ctx, t, w.Bao)
	t.Run("records", func(t *testing.T) { records(ctx, t, w.Bao, known.Records) })
	for name, host := range known.Hosts {
		t.Run("host "+name, func(t *testing.T) { logIn(ctx, t, m, w.Bao, name, host) })
	}
	t.Run("Keylime host", func(t *testing.T) { settled(ctx, t, m, known) })
	t.Run("Keylime host cut off in an installation", func(t *testing.T) { cutOff(ctx, t, m, known) })
	t.Run("program of another module", func(t *testing.T) { shop(ctx, t, m) })
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// check is must for a call with a result: check(h.ReadFile(path))(t).
func check[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		must(t, err)
		return value
	}
}
