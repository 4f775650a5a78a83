// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

func TestFailedRestartNamesRejectedRegistration(t *testing.T) {
	profile, _ := keylime.Find(keylime.Agent)
	svc := &managedService{profile: profile, controller: new(service.Unit)}
	for log, isRejected := range map[string]bool{
		"Registration forbidden":                             true,
		"Registration forbidden\nSUCCESS: Agent a activated": false,
	} {
		dir := t.TempDir()
		must.OK(t, os.WriteFile(dir+"/journalctl", []byte("#!/bin/sh\necho '"+log+"'\n"), 0o700))
		t.Setenv("PATH", dir)
		err := explainKeylimeFailure(t.Context(), svc, service.ErrNotRunning)
		if got := errhint.Of(err); (got == ReregisterHint) != isRejected {
			t.Errorf("after %q, the hint is %q", log, got)
		}
	}
}

// A server that fails while it starts has opened its port, and closes each connection.
func TestOnlyGeneralServiceGetsAdviceOnOtherProtocols(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	current := h.openState().current
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			conn.Close()
		}
	}()
	for name, want := range map[string]string{keylime.Verifier: "does not complete a TLS handshake", General: "another protocol"} {
		profile, _ := profileOf(Item{Name: "web", Profile: name})
		err := checkServed(t.Context(), current, &managedService{profile: profile, certName: "web", address: listener.Addr().String()})
		if !strings.Contains(fmt.Sprint(err), want) || errors.Is(err, probe.ErrNotTLS) != (name == General) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
