// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"errors"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestRenewalSurvivesAllDamagedState damages each entry of the state directory in each way. Status
// may say OK only if that is true, the next renewals must be served, and uninstall must restore the
// original files.
func TestRenewalSurvivesAllDamagedState(t *testing.T) {
	for name, newHost := range map[string]func(*testing.T) *damageHost{
		"file": func(t *testing.T) *damageHost {
			ctx, l := shared(t)
			return newWebDamageHost(ctx, t, l, "damaged-file")
		},
		"sealed":      newSealedDamageHost,
		"interrupted": newInterruptedDamageHost,
		"keylime":     newKeylimeDamageHost,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHost(t)
			h.runRows(t, h.allDamageRows(t, stateDir))
		})
	}
}

// readableByUser1 is the ACL user::rw-,user:1:r--,group::---,mask::r--,other::--- as Linux stores it.
const readableByUser1 = "\x02\x00\x00\x00" + "\x01\x00\x06\x00\xff\xff\xff\xff" + "\x02\x00\x04\x00\x01\x00\x00\x00" +
	"\x04\x00\x00\x00\xff\xff\xff\xff" + "\x10\x00\x04\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff"

// newSealedDamageHost returns a host with a sealed key that has an ACL, and with a secret.
func newSealedDamageHost(t *testing.T) *damageHost {
	t.Helper()
	m := newSecretHost(t, "damaged-sealed", false).machine
	h := serveWeb(t, m, "sealed", "\n[[secret]]\nname = \"wifi\"\n")
	h.unsealed = []string{webKey, "/etc/web/tls/web.pem", secretsDir + "/wifi/psk"}
	renew(t.Context(), t, h.Host, 0)
	must.OK(t, unix.Setxattr(h.Root()+must.Get(h.Readlink(webKey))(t), "system.posix_acl_access", []byte(readableByUser1), 0))
	renew(t.Context(), t, h.Host, 0)
	return h
}

// newInterruptedDamageHost returns a host whose first renewal was not verified, and whose second
// was killed during the reload. Its state has a journal and a list of unverified certificates.
func newInterruptedDamageHost(t *testing.T) *damageHost {
	t.Helper()
	ctx, l := shared(t)
	h := serveWeb(t, l.add(ctx, t, "damaged-interrupted", testnet.Tenant), "file", "")
	h.renewUnnoticed(t)
	must.Get(h.Run(ctx, "sh", "-c", "echo $$ >"+reloadKills+"; exec omen-agent renew"))(t)
	for _, name := range []string{"journal", "doubts"} {
		must.Get(h.Stat(stateDir + "/web/" + name))(t)
	}
	return h
}

// newKeylimeDamageHost returns a host with a Keylime agent, whose key is sealed.
func newKeylimeDamageHost(t *testing.T) *damageHost {
	t.Helper()
	ctx, l := shared(t)
	m := l.add(ctx, t, "damaged-keylime", testnet.Agent)
	h := &damageHost{machine: m, set: "keylime", certificate: testnet.CertsDir + "/agent.crt", unsealed: []string{testnet.CertsDir + "/agent.key"}}
	pidFile := m.certificates[0].Service.PIDFile
	h.stop = func(t *testing.T) {
		h.shell(t, `[ ! -e "$1" ] || kill -9 "$(cat "$1")" || true`, pidFile)
		h.awaitPort(t, false)
	}
	h.start = func(t *testing.T) {
		h.shell(t, `setsid /usr/bin/keylime_agent >/dev/null 2>&1 & echo $! >"$1"`, pidFile)
		h.awaitPort(t, true)
	}
	renew(ctx, t, h.Host, 0)
	renew(ctx, t, h.Host, 0)
	return h
}

func (h *damageHost) awaitPort(t *testing.T, open bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", h.address)
		if err == nil {
			_ = conn.Close()
		}
		switch {
		case open:
			return err
		case err == nil:
			return errors.New("the port is still open")
		}
		return nil
	}))
}
