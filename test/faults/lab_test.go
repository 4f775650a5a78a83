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

// A testEnv is a world with an OpenBao, whose hosts reach it by a line each.
type testEnv struct {
	*scenarios.Story
	baoKeyPair tls.Certificate // OpenBao's own
	baoRoots   *x509.CertPool  // who vouches for it
	hostCount  int
}

// newTestEnv starts OpenBao, and hosts of these names that have renewed once.
func newTestEnv(t *testing.T, timeout time.Duration, names ...string) (context.Context, *testEnv, []*testHost) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), timeout)
	env := &testEnv{Story: &scenarios.Story{}}
	t.Cleanup(func() {
		if t.Failed() && env.World != nil {
			t.Log(env.World.Logs(15))
		}
		cancel()
		must.OK(t, env.Close())
	})
	for _, step := range scenarios.Steps()[:2] {
		if _, err := step.Run(ctx, env.Story); err != nil {
			t.Fatalf("%s: %v", step.Name, err)
		}
	}
	env.startFakeRegistrar(t)
	certificate := must.Get(env.Spire.ReadFile("/etc/openbao/tls.crt"))(t)
	env.baoKeyPair = must.Get(tls.X509KeyPair(certificate, must.Get(env.Spire.ReadFile("/etc/openbao/tls.key"))(t)))(t)
	env.baoRoots = x509.NewCertPool()
	env.baoRoots.AppendCertsFromPEM(must.Get(env.Spire.ReadFile(testnet.BaoCAFile))(t))
	var hosts []*testHost
	for _, name := range names {
		hosts = append(hosts, env.addHost(ctx, t, name))
	}
	var group errgroup.Group
	group.SetLimit(4)
	for _, h := range hosts { // a host that comes rewrites what all of them call OpenBao
		h.routeThroughProxy(t)
		group.Go(func() error { _, err := scenarios.Renew(ctx, h.Host, 0); return err })
	}
	must.OK(t, group.Wait())
	return ctx, env, hosts
}

// startFakeRegistrar is where Keylime's registrar would be: before the agent restarts it is looked
// whether somebody is there, and nothing is said.
func (env *testEnv) startFakeRegistrar(t *testing.T) {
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

// webCertificateTOML is a certificate beside Keylime's: a second signature, and a second set.
const webCertificateTOML = `
[[certificate]]
name        = "web"
profile     = "general"
usage       = "server"
common_name = %q
key         = "sealed"
[certificate.files]
folder = "/etc/web/omen"
`

// addHost makes a host with a TPM of its own, enrolled, with the files of Keylime's agent.
func (env *testEnv) addHost(ctx context.Context, t *testing.T, name string) *testHost {
	t.Helper()
	env.hostCount++
	base := must.Get(env.World.AddHost(ctx, name, fmt.Sprintf("10.10.2.%d", 100+env.hostCount)))(t)
	dnsName := name + ".keylime." + testnet.Domain
	c := testnet.AgentCertificate(base.IP)
	c.CommonName = dnsName
	h := &testHost{Host: base, env: env, ttl: "24h", tpmProxy: newTPMProxy(t, base)}
	h.config = strings.Replace(base.AgentTOML([]testnet.Certificate{c}), base.TPM.Device(), h.tpmProxy.device(), 1) + fmt.Sprintf(webCertificateTOML, "web."+dnsName)
	h.networkProxy = newNetworkProxy(t, env, fmt.Sprintf("10.10.3.%d", env.hostCount))
	must.OK(t, env.World.InstallKeylime(ctx, base, testnet.Agent))
	must.OK(t, base.WriteFile(testnet.AgentConfig, []byte(h.config), 0o644))
	must.OK(t, env.World.Bao.AllowNames(ctx, testnet.HostNames{Host: name, Server: []string{dnsName, "web." + dnsName}, Address: []string{base.IP}}))
	must.OK(t, env.World.Bao.Enrol(ctx, name, must.Get(base.Identify(ctx))(t)))
	env.World.Watch(base, testnet.RunLog)
	return h
}

// routeThroughProxy gives OpenBao's name the address of this host's line.
func (h *testHost) routeThroughProxy(t *testing.T) {
	t.Helper()
	hosts := string(must.Get(h.ReadFile("/etc/hosts"))(t))
	modified := strings.Replace(hosts, testnet.SpireIP+" ", h.networkProxy.ip+" ", 1)
	if modified == hosts {
		t.Fatalf("no %s in:\n%s", testnet.SpireIP, hosts)
	}
	must.OK(t, h.WriteFile("/etc/hosts", []byte(modified), 0o644))
}

// countStoredTokens counts the tokens that OpenBao keeps for the hosts.
func (env *testEnv) countStoredTokens(ctx context.Context, t *testing.T) (count int) {
	t.Helper()
	admin := must.Get(env.World.Bao.Admin(ctx))(t)
	list := must.Get(admin.Logical().ListWithContext(ctx, "auth/token/accessors"))(t)
	for _, accessor := range list.Data["keys"].([]any) {
		token := must.Get(admin.Auth().Token().LookupAccessorWithContext(ctx, accessor.(string)))(t)
		if strings.HasPrefix(token.Data["path"].(string), "auth/tpm/") {
			count++
		}
	}
	return count
}

// baseName is the last part of a path.
func baseName(name string) string { return path.Base(strings.TrimSpace(name)) }
