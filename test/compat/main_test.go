// SPDX-License-Identifier: Apache-2.0

package compat_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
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
	w := must.Get(testnet.New())(t)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(w.Logs(15))
		}
		must.OK(t, w.Close())
	})
	server := must.Get(w.AddHost(ctx, testnet.Spire, testnet.SpireIP))(t)
	m := newMachine(ctx, t, w)
	var known expected
	known.read(t)

	t.Run("an upgrade changes nothing by itself", func(t *testing.T) { upgrade(ctx, t, m) })
	dir := t.TempDir()
	unpack(ctx, t, server, "bao", dir)
	must.OK(t, w.ReopenBao(ctx, server, dir))
	upgradeMount(ctx, t, w.Bao)
	t.Run("records", func(t *testing.T) { records(ctx, t, w.Bao, known.Records) })
	for name, host := range known.Hosts {
		t.Run("host "+name, func(t *testing.T) { logIn(ctx, t, m, w.Bao, name, host) })
	}
	t.Run("Keylime host", func(t *testing.T) { settled(ctx, t, m, known) })
	t.Run("Keylime host cut off in an installation", func(t *testing.T) { cutOff(ctx, t, m, known) })
	t.Run("program of another module", func(t *testing.T) { shop(ctx, t, m) })
}
