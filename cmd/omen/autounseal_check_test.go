// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/x509"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/pemutil"
)

// The check that omen status uses predicts whether auto-unseal survives a change of the listener's CA.
func TestAutoUnsealIsCheckedAgainstListenerCAs(t *testing.T) {
	m := newSealedMachine(t)
	m.keep()
	next := testca.New(t, "next")
	bothPEM := append(m.ca.RootPEM, next.RootPEM...)
	both, err := pemutil.Certificates(bothPEM)
	must.OK(t, err)
	want := func(published []*x509.Certificate, text string) {
		t.Helper()
		err := autounseal.Machine{Root: m.root}.CheckListener(t.Context(), published)
		if text == "" {
			must.OK(t, err)
		} else if err == nil || !strings.Contains(err.Error(), text) || !strings.Contains(errhint.Of(err), "omen auto-unseal") {
			t.Fatalf("got %v, want %q and a remedy", err, text)
		}
	}
	want(both[:1], "")
	want(both, `does not trust the published listener CA "next root"`)
	m.certify(next, time.Time{})
	want(both[:1], "unknown authority")

	must.OK(t, os.WriteFile(m.root+"/ca.pem", bothPEM, 0o600))
	m.certify(m.ca, time.Time{})
	m.keep()
	want(both, "")
	m.certify(next, time.Time{})
	m.seal()
	m.want(autoUnsealCommand{AtStart: true}, "", 0, "OpenBao is open")
}
