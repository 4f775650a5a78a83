// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// The listener has a certificate with the right CA and name, as each of Keylime's servers does,
// but it does not belong to OpenBao's unit.
func TestAutoUnsealSendsNoShareToAnotherService(t *testing.T) {
	m := newSealedMachine(t)
	m.keep()
	m.change(func() { m.received = 0 })
	shares := strings.Join(paperShares, "\n")
	refuses := func(words string) {
		t.Helper()
		must.OK(t, os.WriteFile(m.root+"/open", nil, 0o600))
		m.want(m.piped(), shares, exitOther, words)
		if m.sealed() {
			t.Error("the setup restarted OpenBao before it refused the listener")
		}
		m.seal()
		m.want(autoUnsealCommand{AtStart: true}, "", exitOther, words)
		m.change(func() {
			if m.received > 0 {
				t.Errorf("the listener received %d key shares", m.received)
			}
		})
	}

	openBao := exec.CommandContext(t.Context(), "sleep", "600")
	openBao.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	must.OK(t, openBao.Start())
	t.Cleanup(func() { openBao.Wait() })
	m.placeInUnit("openbao.service", openBao.Process.Pid)
	refuses("does not belong to openbao.service")

	must.OK(t, os.RemoveAll(filepath.Join(m.root, "sys/fs/cgroup/systemd/system.slice/openbao.service")))
	refuses("cannot tell whether the listener")
}

func TestAutoUnsealAcceptsRenewedListenerCertificate(t *testing.T) {
	m := newSealedMachine(t)
	m.keep()
	m.seal()
	m.certify(m.ca, time.Time{})
	m.want(autoUnsealCommand{AtStart: true}, "", 0, "OpenBao is open")
}
