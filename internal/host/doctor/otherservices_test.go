// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net/http/httptest"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOtherServiceWithOutdatedCertificateIsFound(t *testing.T) {
	h := newHostWithoutTPM(t)
	h.writeFile("etc/systemd/system/dovecot.service", "[Service]\n", 0o644)
	services := config.InstalledServices(h.root)
	unit := services["dovecot"].Unit
	if len(services) != 1 || unit != "dovecot.service" {
		t.Fatalf("installed services: %v", services)
	}
	ca := newCA(t)
	key := newKey(t)
	issue := func(ca *testCA, name string, age time.Duration) tls.Certificate {
		leaf := ca.issueLeaf(key, name, x509.ExtKeyUsageServerAuth, func(c *x509.Certificate) { c.NotBefore = time.Now().Add(-age) })
		return must.Get(tls.X509KeyPair([]byte(leaf), []byte(keyPEM(t, key))))(t)
	}
	current := issue(ca, "mail", time.Minute)
	old := issue(ca, "mail", time.Hour)
	installed := agent.Certificate{
		Certificate: install.Certificate{CommonName: "mail", NotBefore: current.Leaf.NotBefore},
		Config:      &config.Certificate{},
		Leaf:        &install.Inspected{Presented: []*x509.Certificate{current.Leaf, ca.cert}},
	}
	env := h.newDoctor().newCheckEnv()
	env.state = func() *agent.State {
		return &agent.State{Status: &agent.Status{Certificates: []agent.Certificate{installed}}}
	}
	for name, tc := range map[string]struct {
		presented       tls.Certificate
		active, profile string
	}{
		"outdated":   {old, "active", "postfix"},
		"stopped":    {old, "inactive", "postfix"},
		"configured": {old, "active", "dovecot"},
		"current":    {current, "active", "postfix"},
		"newer":      {issue(ca, "mail", 0), "active", "postfix"},
		"other name": {issue(ca, "web", time.Hour), "active", "postfix"},
		"other CA":   {issue(newCA(t), "mail", time.Hour), "active", "postfix"},
	} {
		server := httptest.NewUnstartedServer(nil)
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		server.TLS = &tls.Config{Certificates: []tls.Certificate{tc.presented}}
		server.StartTLS()
		h.units = []service.State{{Name: unit, Active: tc.active}}
		env.config.Certificates = []config.Certificate{{Profile: tc.profile}}
		results := env.checkOtherServices(t.Context(), map[string]config.Service{"dovecot": {Unit: unit, Probe: server.Listener.Addr().String()}})
		server.Close()
		if (len(results) > 0) != (name == "outdated") {
			t.Errorf("%s: %+v", name, results)
		}
	}
}
