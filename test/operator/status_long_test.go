// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"testing"

	"funlab.casa/omen/internal/testutil/baotest"
)

func TestStatusReportsStoppedMember(t *testing.T) {
	ctx := t.Context()
	plugin, err := baotest.BuildPlugin(ctx, t.TempDir(), "v0.2.0")
	check(t, err)
	c, err := baotest.Start(ctx, baotest.Config{Plugins: []baotest.Plugin{plugin}})
	check(t, err)
	t.Cleanup(func() { check(t, c.Close()) })
	leader, err := c.Leader(ctx)
	check(t, err)
	standbys, err := c.Standbys(ctx)
	check(t, err)
	admin, err := leader.Admin()
	check(t, err)
	for name, value := range map[string]string{"BAO_ADDR": leader.Address, "BAO_CACERT": c.CAFile, "BAO_TOKEN": admin.Token()} {
		t.Setenv(name, value)
	}
	eventually(t, "omen init --yes --address "+leader.Address, "OpenBao is ready")
	typed(t, "status").ends(0, "not checked +The plugin binary's checksum was checked on this machine only")
	typed(t, "status --quiet").ends(0, "^$")

	check(t, standbys[0].Kill())
	eventually(t, "omen status", "Only 2 of the raft members").ends(10)
	check(t, standbys[0].Start(ctx))
	eventually(t, "omen status", "OpenBao is healthy").ends(0)
}
