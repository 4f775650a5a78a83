// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/tpmsim"
)

// TestCopiedDisk: the disk of a machine, keys in files and all, beside the TPM of another
// one. omen-agent run says so, and has it renewed at once as the machine that it is.
func TestCopiedDisk(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	m, other := l.add(ctx, t, "original", testnet.Agent), l.add(ctx, t, "copy", testnet.Agent)
	for i := range m.certificates {
		m.certificates[i].Key = "file"
	}
	must.OK(t, m.WriteAgentConfig(m.certificates))
	renew(ctx, t, m.Host, 0)
	other.names.Server, other.names.Client, other.names.Address = m.names.Server, m.names.Client, m.names.Address
	must.OK(t, l.World.Bao.AllowNames(ctx, other.names))

	socket := filepath.Dir(m.TPM.Socket())
	must.OK(t, m.TPM.Stop())
	must.OK(t, other.TPM.Stop())
	m.TPM = must.Get(other.TPM.State().Start(tpmsim.Options{Dir: socket}))(t)

	d := startRun(ctx, t, m.Host)
	awaitLog(ctx, t, m.Host, `cause="the certificates were renewed with another TPM`)
	awaitLog(ctx, t, m.Host, "msg=renewed host=copy generation=2")
	if code := d.terminate(ctx, t); code != 0 {
		t.Errorf("after TERM the exit code is %d", code)
	}
	m.wantServed(ctx, t)
	d = startRun(ctx, t, m.Host)
	awaitLog(ctx, t, m.Host, `msg="certificates valid until `)
	d.terminate(ctx, t)
	if err := m.Said("renewing early"); err == nil {
		t.Error("it renews again")
	}
}
