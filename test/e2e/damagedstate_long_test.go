// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"errors"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/matrix"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestRenewalSurvivesAllDamagedState applies each kind of damage to each entry of the state
// directory. Afterwards, "omen-agent status" may report OK only if the host is really healthy. The
// service must present the certificates of subsequent renewals, and "omen-agent uninstall" must
// restore the original files.
func TestRenewalSurvivesAllDamagedState(t *testing.T) {
	for name, newHost := range map[string]func(*testing.T) *snapshotHost{
		"file": func(t *testing.T) *snapshotHost {
			ctx, env := sharedEnv(t)
			return newWebSnapshotHost(ctx, t, env, "damaged-file")
		},
		"sealed":      newSealedSnapshotHost,
		"interrupted": newInterruptedSnapshotHost,
		"keylime":     newKeylimeSnapshotHost,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHost(t)
			h.runDamageCases(t, matrix.Sample(h.allDamageCases(t, stateDir), 7))
		})
	}
}

// aclReadableByUID1 is the ACL user::rw-,user:1:r--,group::---,mask::r--,other::--- in the binary
// format of the extended attribute system.posix_acl_access.
const aclReadableByUID1 = "\x02\x00\x00\x00" + "\x01\x00\x06\x00\xff\xff\xff\xff" + "\x02\x00\x04\x00\x01\x00\x00\x00" +
	"\x04\x00\x00\x00\xff\xff\xff\xff" + "\x10\x00\x04\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff"

// newSealedSnapshotHost returns a host that has a secret, and a sealed key with an ACL.
func newSealedSnapshotHost(t *testing.T) *snapshotHost {
	t.Helper()
	base := newSecretHost(t, "damaged-sealed", false).testHost
	h := setUpWebServerHost(t, base, "sealed", "\n[[secret]]\nname = \"wifi\"\n")
	h.unsealedPaths = []string{webKey, "/etc/web/tls/web.pem", secretsDir + "/wifi/psk"}
	renew(t.Context(), t, h.Host, 0)
	must.OK(t, unix.Setxattr(h.RootDir()+must.Get(h.Readlink(webKey))(t), "system.posix_acl_access", []byte(aclReadableByUID1), 0))
	renew(t.Context(), t, h.Host, 0)
	return h
}

// newInterruptedSnapshotHost returns a host whose first renewal was not verified, and whose second
// renewal was killed during the reload. Its state directory contains an install journal and a list
// of unverified certificates.
func newInterruptedSnapshotHost(t *testing.T) *snapshotHost {
	t.Helper()
	ctx, env := sharedEnv(t)
	h := setUpWebServerHost(t, env.addHost(ctx, t, "damaged-interrupted", testnet.Tenant), "file", "")
	h.renewWithoutReload(t)
	must.Get(h.Run(ctx, "sh", "-c", "echo $$ >"+killOnReloadFile+"; exec omen-agent renew"))(t)
	for _, name := range []string{"journal", "doubts"} {
		must.Get(h.Stat(stateDir + "/web/" + name))(t)
	}
	return h
}

// newKeylimeSnapshotHost returns a host that runs a Keylime agent with a sealed key.
func newKeylimeSnapshotHost(t *testing.T) *snapshotHost {
	t.Helper()
	ctx, env := sharedEnv(t)
	base := env.addHost(ctx, t, "damaged-keylime", testnet.Agent)
	h := &snapshotHost{testHost: base, setName: "keylime", certPath: testnet.CertsDir + "/agent.crt", unsealedPaths: []string{testnet.CertsDir + "/agent.key"}}
	pidFile := base.certificates[0].Service.PIDFile
	h.stopServer = func(t *testing.T) {
		h.shell(t, `[ ! -e "$1" ] || kill -9 "$(cat "$1")" || true`, pidFile)
		h.waitForPortState(t, false)
	}
	h.startServer = func(t *testing.T) {
		h.shell(t, `setsid /usr/bin/keylime_agent >/dev/null 2>&1 & echo $! >"$1"`, pidFile)
		h.waitForPortState(t, true)
	}
	renew(ctx, t, h.Host, 0)
	renew(ctx, t, h.Host, 0)
	return h
}

func (h *snapshotHost) waitForPortState(t *testing.T, wantOpen bool) {
	t.Helper()
	wait.ForSuccess(t, testTimeout, func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", h.address)
		if err == nil {
			_ = conn.Close()
		}
		switch {
		case wantOpen:
			return err
		case err == nil:
			return errors.New("the port is still open")
		}
		return nil
	})
}
