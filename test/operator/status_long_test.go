// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"testing"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestStatusReportsStoppedMember(t *testing.T) {
	ctx := t.Context()
	plugin, err := baotest.BuildPlugin(ctx, t.TempDir(), "v0.2.0")
	must.OK(t, err)
	c, err := baotest.Start(ctx, baotest.Config{Plugins: []baotest.Plugin{plugin}})
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, c.Close()) })
	leader, err := c.Leader(ctx)
	must.OK(t, err)
	standbys, err := c.Standbys(ctx)
	must.OK(t, err)
	admin, err := leader.AdminClient()
	must.OK(t, err)
	for name, value := range map[string]string{"BAO_ADDR": leader.Address, "BAO_CACERT": c.CAFile, "BAO_TOKEN": admin.Token()} {
		setenv(t, name, value)
	}
	waitForOutput(t, "omen init --yes --address "+leader.Address, "OpenBao is ready")
	runOmenLogged(t, "status").expect(0, "(?m)^note: The plugin binary's checksum was checked on this machine only")
	runOmenLogged(t, "status --quiet").expect(0, "^$")

	must.OK(t, standbys[0].Kill())
	waitForOutput(t, "omen status", "Only 2 of the raft members").expect(10)
	must.OK(t, standbys[0].Start(ctx))
	waitForOutput(t, "omen status", "OpenBao is healthy").expect(0)
}
