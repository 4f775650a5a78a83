// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"crypto/x509"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/testutil/must"
)

func TestNewerCertificateMayExpireFirst(t *testing.T) {
	now := time.Now()
	names := []string{"web.test"}
	role := must.Get(pkirole.ParseRole("pki", "web.nginx", openbao.Fields{"allowed_domains": names, "allow_bare_domains": true}))(t)
	older := &openbao.IssuedCertificate{Mount: "pki", Serial: "older", Names: names, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(9 * time.Hour)}
	newer := &openbao.IssuedCertificate{Mount: "pki", Serial: "newer", Names: names, NotBefore: now, NotAfter: now.Add(time.Hour)}
	for installed, want := range map[*openbao.IssuedCertificate]string{older: "newer", newer: ""} {
		h := &Host{Name: "web", LastSeen: now}
		index := newRoleIndex([]*Host{h}, []*pkirole.Role{role})
		index.assign(*newer)
		index.assign(*older)
		c := h.Certificates[0]
		stored := storedCertificate{cert: &x509.Certificate{DNSNames: names, NotBefore: installed.NotBefore, NotAfter: installed.NotAfter}}
		c.applyStored(new(reportResolver), new(openbao.Report), installed.Serial, stored)
		if c.UninstalledSerial != want {
			t.Errorf("with the %s certificate installed, %q is not installed", installed.Serial, c.UninstalledSerial)
		}
	}
}
