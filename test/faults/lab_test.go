// SPDX-License-Identifier: Apache-2.0

package faults_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"path"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

// A lab is a world with an OpenBao, whose hosts reach it by a line each.
type lab struct {
	*scenarios.Story
	pair  tls.Certificate // OpenBao's own
	roots *x509.CertPool  // who vouches for it
	hosts int
}

// newLab starts OpenBao, and hosts of these names that have renewed once.
func newLab(t *testing.T, longest time.Duration, names ...string) (context.Context, *lab, []*machine) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), longest)
	l := &lab{Story: &scenarios.Story{}}
	t.Cleanup(func() {
		if t.Failed() && l.World != nil {
			t.Log(l.World.Logs(15))
		}
		cancel()
		must.OK(t, l.Close())
	})
	for _, step := range scenarios.Steps()[:2] {
		if _, err := step.Run(ctx, l.Story); err != nil {
			t.Fatalf("%s: %v", step.Name, err)
		}
	}
	l.knockable(t)
	certificate := must.Get(l.Spire.ReadFile("/etc/openbao/tls.crt"))(t)
	l.pair = must.Get(tls.X509KeyPair(certificate, must.Get(l.Spire.ReadFile("/etc/openbao/tls.key"))(t)))(t)
	l.roots = x509.NewCertPool()
	l.roots.AppendCertsFromPEM(must.Get(l.Spire.ReadFile(testnet.BaoCAFile))(t))
	var all []*machine
	for _, name := range names {
		all = append(all, l.add(ctx, t, name))
	}
	var group errgroup.Group
	group.SetLimit(4)
	for _, m := range all { // a host that comes rewrites what all of them call OpenBao
		m.connect(t)
		group.Go(func() error { _, err := scenarios.Renew(ctx, m.Host, 0); return err })
	}
	must.OK(t, group.Wait())
	return ctx, l, all
}

// knockable is where Keylime's registrar would be: before the agent restarts it is looked
// whether somebody is there, and nothing is said.
func (l *lab) knockable(t *testing.T) {
	t.Helper()
	listener := must.Get((&net.ListenConfig{}).Listen(t.Context(), "tcp", testnet.SpireIP+":8890"))(t)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			_ = connection.Close()
		}
	}()
}

// web is a certificate beside Keylime's: a second signature, and a second set.
const web = `
[[certificate]]
name        = "web"
profile     = "general"
usage       = "server"
common_name = %q
key         = "sealed"
[certificate.files]
folder = "/etc/web/omen"
`

// add makes a host with a TPM of its own, enrolled, with the files of Keylime's agent.
func (l *lab) add(ctx context.Context, t *testing.T, name string) *machine {
	t.Helper()
	l.hosts++
	h := must.Get(l.World.AddHost(ctx, name, fmt.Sprintf("10.10.2.%d", 100+l.hosts)))(t)
	own := name + ".keylime." + testnet.Domain
	c := testnet.AgentCertificate(h.IP)
	c.CommonName = own
	m := &machine{Host: h, lab: l, ttl: "24h", lead: newLead(t, h)}
	m.config = strings.Replace(h.AgentTOML([]testnet.Certificate{c}), h.TPM.Device(), m.lead.device(), 1) + fmt.Sprintf(web, "web."+own)
	m.line = newLine(t, l, fmt.Sprintf("10.10.3.%d", l.hosts))
	must.OK(t, l.World.InstallKeylime(ctx, h, testnet.Agent))
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(m.config), 0o644))
	must.OK(t, l.World.Bao.AllowNames(ctx, testnet.HostNames{Host: name, Server: []string{own, "web." + own}, Address: []string{h.IP}}))
	must.OK(t, l.World.Bao.Enrol(ctx, name, must.Get(h.Identify(ctx))(t)))
	l.World.Watch(h, testnet.RunLog)
	return m
}

// connect gives OpenBao's name the address of this host's line.
func (m *machine) connect(t *testing.T) {
	t.Helper()
	hosts := string(must.Get(m.ReadFile("/etc/hosts"))(t))
	bent := strings.Replace(hosts, testnet.SpireIP+" ", m.line.ip+" ", 1)
	if bent == hosts {
		t.Fatalf("no %s in:\n%s", testnet.SpireIP, hosts)
	}
	must.OK(t, m.WriteFile("/etc/hosts", []byte(bent), 0o644))
}

// keptTokens counts the tokens that OpenBao keeps for the hosts.
func (l *lab) keptTokens(ctx context.Context, t *testing.T) (count int) {
	t.Helper()
	admin := must.Get(l.World.Bao.Admin(ctx))(t)
	list := must.Get(admin.Logical().ListWithContext(ctx, "auth/token/accessors"))(t)
	for _, accessor := range list.Data["keys"].([]any) {
		token := must.Get(admin.Auth().Token().LookupAccessorWithContext(ctx, accessor.(string)))(t)
		if strings.HasPrefix(token.Data["path"].(string), "auth/tpm/") {
			count++
		}
	}
	return count
}

// base is the last part of a path.
func base(name string) string { return path.Base(strings.TrimSpace(name)) }
