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

// TestMain runs a fake service instead of the tests if the binary is started under a name in
// fakeServices.
func TestMain(m *testing.M) {
	if service, ok := fakeServices[filepath.Base(os.Args[0])]; ok {
		fmt.Fprintln(os.Stderr, service.serve())
		os.Exit(1)
	}
	testnet.Main(m.Run)
}

// TestFirstReleaseStateStillWorks runs the current programs on the state that v0.1
// stored. It also runs a program that was written for that release.
func TestFirstReleaseStateStillWorks(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	network := must.Get(testnet.New())(t)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(network.TailLogs(15))
		}
		must.OK(t, network.Close())
	})
	server := must.Get(network.AddHost(ctx, testnet.Spire, testnet.SpireIP))(t)
	h := newTestHost(ctx, t, network)
	var want expectedState
	want.load(t)

	t.Run("upgrade changes nothing", func(t *testing.T) { testUpgradeChangesNothing(ctx, t, h) })
	dir := t.TempDir()
	unpack(ctx, t, server, "bao", dir)
	must.OK(t, network.RestoreOpenBao(ctx, server, dir))
	upgradeMount(ctx, t, network.Bao)
	t.Run("records", func(t *testing.T) { testRecords(ctx, t, network.Bao, want.Records) })
	for name, host := range want.Hosts {
		t.Run("host "+name, func(t *testing.T) { testLogin(ctx, t, h, network.Bao, name, host) })
	}
	t.Run("Keylime host", func(t *testing.T) { testKeylimeHost(ctx, t, h, want) })
	t.Run("Keylime host with an interrupted installation", func(t *testing.T) { testInterruptedInstallation(ctx, t, h, want) })
	t.Run("program of another module", func(t *testing.T) { testExternalProgram(ctx, t, h) })
}
